"""`zoo-server backup extract`: a subtree comes back while clients work, and no other znode changes."""

import pytest

from tests.backup.helpers import wait_archived
from tests.faults.helpers import Bystander
from tests.lib.client import OK, Client
from tests.lib.commands import zoo_server
from tests.lib.frames import ALL, OPEN, READ, Op, auth_body, create_body, create_ttl_body, digest_id, set_acl_body
from tests.restore.archives import archiving, fails, succeeds, znodes

EPHEMERAL, SEQUENTIAL, CONTAINER, TTL = 1, 2, 4, 5
SUPER = ("--auth", "digest:super:secret")


@pytest.fixture
def site(start_server, tmp_path):
    """A server with an archive, a client that is the super user, and the first words of the command."""
    keys = {"extendedTypesEnabled": "true", "DigestAuthenticationProvider.superDigest": digest_id("super:secret")}
    server = start_server(archiving(tmp_path) | keys)
    client = Client(server)
    assert client.ask(Op.AUTH, auth_body("digest", b"super:secret"), xid=-4).err == OK
    wait_archived(server, client.last_zxid)

    def command(path, *options, into=server.address):
        return "backup", "extract", str(tmp_path), path, "--into", into, *options
    return server, client, command


def mark(server, client):
    """The options that select the present state."""
    wait_archived(server, client.last_zxid)
    return "--to-zxid", hex(client.last_zxid)


def delete_all(client, top):
    for path in sorted((path for path in znodes(client) if (path + "/").startswith(top + "/")), reverse=True):
        assert client.delete(path) == OK


def contents(tree):
    return {path: (data, acl) for path, (data, acl, _) in tree.items()}


def test_deleted_subtree(site):
    server, client, command = site
    for path in "/other", "/up", "/up/sibling", "/up/app", "/up/app/queue", "/up/app/many":
        assert client.create(path, path.encode()).err == OK
    for number in range(30):
        job = client.create("/up/app/queue/job-", flags=SEQUENTIAL).path
        assert number >= 27 or client.delete(job) == OK
    bodies = [create_body(f"/up/app/many/{number}", bytes(number), OPEN, 0) for number in range(500)]
    bodies += [create_body("/up/app/null", None, OPEN, 0), create_body("/up/app/large", bytes(1_000_000), OPEN, 0),
               create_body("/up/app/lock", b"", OPEN, EPHEMERAL), create_body("/up/app/read", b"", [(READ, "world", "anyone")], 0)]
    assert {response.err for response in client.ask_all(Op.CREATE, bodies)} == {OK}
    assert client.ask(Op.CREATE_CONTAINER, create_body("/up/app/box", b"", OPEN, CONTAINER)).err == OK
    assert client.ask(Op.CREATE_TTL, create_ttl_body("/up/app/ttl", b"", OPEN, TTL, 10**9)).err == OK
    then, point = znodes(client), mark(server, client)
    delete_all(client, "/up")
    assert client.set("/other", b"later").err == OK
    before = znodes(client)

    planned = succeeds(*command("/up/app", *point, "--dry-run"))
    assert "create /up (3 bytes)\ncreate /up/app (7 bytes)\n" in planned and "would create 512 znodes" in planned, planned
    assert "1 ephemeral" in planned and znodes(client) == before
    bystander = Bystander(server)
    succeeds(*command("/up/app", *point))
    bystander.done()
    assert client.delete("/bystander") == OK
    after = znodes(client)
    assert after.pop("/other") == before["/other"]
    assert contents(after) == {path: it for path, it in contents(then).items() if path not in ("/other", "/up/sibling", "/up/app/lock")}
    assert "would create 0 znodes, set the data of 0 and the ACL of 0" in succeeds(*command("/up/app", *point, "--dry-run"))
    assert client.create("/up/app/queue/job-", flags=SEQUENTIAL).path == "/up/app/queue/job-0000000030"
    log = succeeds("log", "dump", server.data_folder).lower()
    assert sum("createcontainer" in line or "createttl" in line for line in log.splitlines()) == 4, "the kinds are kept"


def test_changed_subtree(site):
    server, client, command = site
    for path in "/app", "/app/data", "/app/acl", "/app/same", "/app/gone":
        assert client.create(path, b"then").err == OK
    then, point = znodes(client), mark(server, client)
    assert client.set("/app/data", b"now").err == client.delete("/app/gone") == client.create("/app/new").err == OK
    assert client.ask(Op.SET_ACL, set_acl_body("/app/acl", [*OPEN, (READ, "ip", "10.0.0.1")], -1)).err == OK
    now = znodes(client)
    succeeds(*command("/app", *point, "--only-missing"))
    assert contents(znodes(client)) == contents(then) | contents(now)
    assert "set the data of 1 and the ACL of 1. 0 ephemeral znodes are left out, and 1 later" in succeeds(*command("/", *point))
    after = znodes(client)
    assert contents(after) == contents(now) | contents(then)
    assert all(after[path] == now[path] for path in ("/app/same", "/app/new"))

    assert client.create("/copy").err == OK
    succeeds(*command("/app/data", *point, into=server.address + "/copy"))
    assert client.get("/copy/app/data").data == b"then"


def test_refusals(site):
    server, client, command = site
    private = [(READ, "world", "anyone"), (ALL, "digest", digest_id("app:pw"))]
    for path, acls in ("/app", OPEN), ("/app/private", private), ("/app/private/child", OPEN), ("/app/rest", OPEN):
        assert client.create(path, acls=acls).err == OK
    then, point = znodes(client), mark(server, client)
    delete_all(client, "/app")
    mark(server, client)
    fails(1, "backup history", *command("/app"))
    fails(2, "must start with /", *command("app"))
    fails(2, "belong to the servers", *command("/zookeeper/quota"))
    assert zoo_server(*command("/app", *point, into=server.address + "/none")).returncode == 1
    assert znodes(client) == {}
    fails(1, "1 of 4 changes were refused", *command("/app", *point))
    assert znodes(client).keys() == then.keys() - {"/app/private/child"}
    succeeds(*command("/app", *point, *SUPER))
    assert contents(znodes(client)) == contents(then)


def test_history_names_the_state_before_a_recursive_delete(site, tmp_path):
    server, client, command = site
    other = Client(server)
    for path in "/app", "/app/a", "/app/b", "/apple":
        assert client.create(path).err == OK
    # The longest data that `setData` takes. A `create` with it would be too long.
    assert client.set("/app/a", bytes(0xfffff - 30)).err == OK
    then, before = znodes(client), client.last_zxid
    for path in "/app/b", "/app/a", "/app":
        assert client.delete(path) == OK and other.set("/apple", b"").err == OK
    wait_archived(server, other.last_zxid)
    *lines, end = succeeds("backup", "history", tmp_path, "/app").splitlines()
    assert [line.split()[3] for line in lines] == ["create", "set", "delete"] and "no other change" in end
    assert "delete /app/b ... /app (3 changes" in lines[-1] and lines[-1].endswith(f"--to-zxid {before:#x}")
    succeeds(*command("/app", *lines[-1].split()[-2:]))
    assert contents(znodes(client)) == contents(then)
    assert succeeds("backup", "history", tmp_path, "/app", "--since", "2999-01-01T00:00:00Z").startswith("no change")
