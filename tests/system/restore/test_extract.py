"""`zoo-server backup extract`: a subtree comes back while clients work, and no other znode changes."""

import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.system.backup.helpers import wait_archived
from tests.system.ensemble.writes import QUICK
from tests.system.faults.helpers import Bystander
from tests.system.lib.client import NO_AUTH, NO_NODE, OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import ALL, OPEN, READ, Op, auth_body, create_body, create_ttl_body, digest_id, set_acl_body, string
from tests.system.lib.servers import zoo_binary
from tests.system.lib.wait import wait_for
from tests.system.restore.archives import archiving, fails, put_snapshot, succeeds, znodes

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
        return "backup", "extract", str(tmp_path), path, "--server", into, *options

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


@pytest.mark.system
def test_deleted_subtree(site):
    server, client, command = site
    for path in "/other", "/up", "/up/sibling", "/up/app", "/up/app/queue", "/up/app/many":
        assert client.create(path, path.encode()).err == OK
    for number in range(30):
        job = client.create("/up/app/queue/job-", flags=SEQUENTIAL).path
        assert number >= 27 or client.delete(job) == OK
    bodies = [create_body(f"/up/app/many/{number}", bytes(number), OPEN, 0) for number in range(500)]
    bodies += [
        create_body("/up/app/null", None, OPEN, 0),
        create_body("/up/app/large", bytes(1_000_000), OPEN, 0),
        create_body("/up/app/lock", b"", OPEN, EPHEMERAL),
        create_body("/up/app/read", b"", [(READ, "world", "anyone")], 0),
    ]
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
    assert client.ask(Op.SET_ACL, set_acl_body("/app/acl", [*OPEN, (READ, "ip", "10.0.0.1")], -1)).err == OK
    assert client.set("/app/data", b"now").err == client.delete("/app/gone") == client.create("/app/new").err == OK
    now = znodes(client)
    succeeds(*command("/app", *point, "--only-missing"))
    assert contents(znodes(client)) == contents(then) | contents(now)
    summary = succeeds(*command("/", *point))
    assert "set the data of 1 and the ACL of 1," in summary and "0 ephemeral znodes, and keeps 1 later znode and" in summary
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
    assert client.create("/app").err == client.create("/app/private", acls=private).err == OK
    fails(1, "1 of 2 changes were refused", *command("/app", *point))
    assert znodes(client).keys() == then.keys() - {"/app/private/child"}
    succeeds(*command("/app", *point, *SUPER))
    assert contents(znodes(client)) == contents(then)


def test_history_names_the_state_before_a_recursive_delete(site, tmp_path):
    server, client, command = site
    other = Client(server)
    for path in "/app", "/app/a", "/app/b", "/apple":
        assert client.create(path).err == OK
    # The longest data that `setData` takes. A `create` with it would be too long.
    assert client.set("/app/a", bytes(0xFFFFF - 30)).err == OK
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


def draw(client, parent):
    """Takes the next number of `parent`, and leaves no child."""
    err, path = client.create(f"{parent}/n-", flags=SEQUENTIAL)
    assert err == OK and client.delete(path) == OK
    return int(path[-10:])


def counters(tree):
    return {path: (stat["cversion"] + stat["numChildren"]) % 2**32 // 2 for path, (_, _, stat) in tree.items()}


@pytest.fixture
def archive_of(new_server, tmp_path):
    """Makes an archive with these znodes, as `put_snapshot` takes them. Returns the first words of the command."""

    def make(content):
        source = new_server({"preAllocSize": 64})
        put_snapshot(source, content)
        source.start()
        assert Client(source).sync() == OK
        source.stop()
        succeeds("backup", "create", source.config_file, "--to", tmp_path / "archive")
        return lambda path, server: ("backup", "extract", str(tmp_path / "archive"), path, "--server", server.address)

    return make


def test_no_number_is_given_out_twice(site):
    """Also those of ancestors, of znodes that were created again, and from between the target and the deletion"""
    server, client, command = site
    parents = "/up", "/up/app", "/up/app/blocks", "/up/app/again"
    assert {client.create(path).err for path in parents} == {OK}
    for path in parents * 20:
        draw(client, path)
    point = mark(server, client)
    last = {path: draw(client, path) for path in parents}
    delete_all(client, "/up")
    mark(server, client)
    succeeds(*command("/up/app/blocks", *point))
    assert client.create("/up/app/again").err == OK and draw(client, "/up/app/again") == 0
    assert "sequence /up/app/again (the next sequential child gets 21" in succeeds(*command("/up/app", *point, "--dry-run"))
    succeeds(*command("/up/app", *point))
    assert draw(client, "/up/app/blocks") == 21 and all(draw(client, path) > last[path] for path in parents)
    before = znodes(client)
    succeeds(*command("/up/app", *point))
    assert znodes(client) == before, "no counter is lowered"


@pytest.mark.system
def test_high_counters_beside_a_producer(archive_of, server):
    """The cost does not depend on the counter. A znode's own ACL is no obstacle"""
    high, secret = 2**31 - 10_000, [(ALL, "digest", digest_id("app:pw"))]
    content = {"/a": {}, "/a/secret": {"counter": 7, "acl": secret}, "/a/queue": {"counter": high}}
    command = archive_of(content | {f"/a/queue/n-{number:010}": {"data": b"old"} for number in range(3000)})

    def produce():
        producer = Client(server)
        return wait_for("the queue is back", lambda: producer.create("/a/queue/n-", flags=SEQUENTIAL).path, every=0)

    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(produce)
        succeeds(*command("/a/secret", server))
        fails(1, "1 conflict could not", *command("/a", server))
        assert int(first.result()[-10:]) >= high
    client = Client(server)
    assert client.ask(Op.AUTH, auth_body("digest", b"app:pw"), xid=-4).err == OK
    assert draw(client, "/a/secret") == 7 and client.exists("/a/queue")["numChildren"] == 3001


@pytest.mark.apache
def test_counters_on_apache(archive_of, start_server):
    count = 5000
    content = {
        "/a": {"counter": count},
        "/a/endless": {"counter": 2**31 - 1},
        "/a/read": {"counter": 3, "acl": [(READ, "world", "anyone")]},
    }
    command, apache = archive_of(content | {"/a/z": {}}), start_server(kind="apache")
    done = zoo_server(*command("/a", apache))
    assert done.returncode == 1 and "/a/endless is too low by more" in done.stderr and "/a/read" not in done.stderr, done
    client = Client(apache)
    assert count <= draw(client, "/a") <= count + 3 and sorted(client.children("/a")) == ["endless", "read", "z"]
    assert counters(znodes(client))["/a/read"] == 3


@pytest.mark.apache
@pytest.mark.full
def test_apache_members_take_the_counter(archive_of, new_ensemble):
    """The request goes through Apache's follower to our leader"""
    command = archive_of({"/a": {"counter": 2_000_000_000}})
    ensemble = new_ensemble(["apache", "zoo", "zoo"], config=QUICK)
    ensemble.start([2, 3])
    ensemble.start([1])
    succeeds(*command("/a", ensemble[1]))
    assert draw(Client(ensemble[1]), "/a") == 2_000_000_000
    trees = [znodes(Client(member)) for member in ensemble.members.values()]
    assert trees[0] == trees[1] == trees[2] and ensemble[1].mntr()["zk_digest_mismatches_count"] == "0"


def test_newer_data_stays(site):
    server, client, command = site
    for name in "", "/again", "/acl", "/equal", "/gone", "/lock", "/updated":
        assert client.create(f"/app{name}", b"then").err == OK
    then, point = contents(znodes(client)), mark(server, client)
    assert {client.delete(f"/app/{name}") for name in ("again", "acl", "equal", "gone", "lock")} == {OK}
    assert client.create("/app/again", b"now").err == client.create("/app/equal", b"then").err == OK
    assert client.create("/app/acl", b"then", acls=[(READ, "world", "anyone")]).err == OK
    assert client.create("/app/lock", b"mine", flags=EPHEMERAL).err == client.set("/app/updated", b"now").err == OK
    now = contents(znodes(client))
    mark(server, client)
    for options, code in (("--dry-run",), 1), ((), 1), ((), 1):
        done = zoo_server(*command("/app", *point, *options))
        conflicts = [line.split()[1] for line in done.stdout.splitlines() if line.startswith("conflict")]
        assert (done.returncode, conflicts) == (code, ["/app/acl:", "/app/again:", "/app/lock:", "/app/updated:"]), done
    assert contents(znodes(client)) == then | now and "--overwrite" in done.stderr
    succeeds(*command("/app", *point, "--only-missing"))
    fails(1, "1 conflict could not", *command("/app", *point, "--overwrite", *SUPER))
    assert contents(znodes(client)) == then | {"/app/lock": now["/app/lock"]}


def test_changes_from_after_a_deletion_stay_despite_earlier_ones(site):
    """Each znode has its data, its ACL or neither changed before the deletion, and again after it"""
    server, client, command = site
    changes = {
        "data": lambda path, step: client.set(path, bytes([step])).err,
        "acl": lambda path, step: client.ask(Op.SET_ACL, set_acl_body(path, [*OPEN, (READ, "ip", f"10.0.0.{step}")], -1)).err,
        "none": lambda path, step: OK,
    }
    cases = {f"/app/{before}-{after}": (changes[before], changes[after]) for before in changes for after in changes}
    assert {client.create(path, b"then").err for path in ("/app", "/app/gone", *cases)} == {OK}
    then, point = contents(znodes(client)), mark(server, client)
    assert {before(path, 1) for path, (before, _) in cases.items()} == {OK}
    assert client.delete("/app/gone") == OK
    assert {after(path, 2) for path, (_, after) in cases.items()} == {OK}
    newer = {path: it for path, it in contents(znodes(client)).items() if path in cases and not path.endswith("-none")}
    mark(server, client)
    for _ in range(2):
        fails(1, "6 conflicts could not", *command("/app", *point))
        assert contents(znodes(client)) == then | newer


def test_a_wrong_set_is_undone(site):
    server, client, command = site
    assert client.create("/app", b"good").err == OK
    point = mark(server, client)
    assert client.set("/app", b"bad").err == OK
    mark(server, client)
    succeeds(*command("/app", *point))
    assert client.get("/app").data == b"good"


def test_odd_znodes_do_not_stop_the_others(archive_of, start_server):
    odd = {"/a/auth": {"acl": [(ALL, "auth", "")]}, "/a/both": {"acl": [(ALL, "world", "me"), *OPEN, *OPEN]}, "/a/odd\x7f": {}}
    command = archive_of({"/a": {}, "/a/large": {"data": bytes(20_000)}, "/a/z": {}} | odd)
    server = start_server({"jute.maxbuffer": 10_000})
    fails(1, "2 of 6 changes were refused", *command("/a", server))
    client = Client(server)
    assert [client.get(f"/a/{name}").err for name in ("auth", "both", "large", "z")] == [NO_AUTH, OK, NO_NODE, OK]


@pytest.mark.system
def test_a_killed_run_is_repeated(archive_of, server):
    """Each attempt dies after a further write, and the result is that of an undisturbed run, including the counters"""
    masked = [(READ | 4, "world", "anyone"), (ALL, "digest", digest_id("app:pw"))]
    content = {"/a": {"counter": 40}}
    for parent in range(4):
        content[f"/a/{parent}"] = {"counter": 1000 * parent, "acl": masked}
        content |= {f"/a/{parent}/n-{number:010}": {"data": bytes(3000), "acl": masked} for number in range(50)}
    command, client = archive_of(content), Client(server)
    assert client.create("/calm").err == OK
    *words, address = command("/a", server)
    succeeds(*words, address + "/calm")

    def extract_with_kills():
        """Returns the new subtree, unless the command was quicker than the first kill."""
        top = client.create("/killed-", flags=SEQUENTIAL).path
        count, kills = lambda: client.ask(Op.GET_ALL_CHILDREN_NUMBER, string(top)).body, 0
        while True:
            before = count()
            with subprocess.Popen([zoo_binary(), *words, address + top], stdout=subprocess.DEVNULL) as run:
                wait_for("the command writes or ends", lambda: count() != before or run.poll() is not None, every=0)
                run.kill()
            if run.returncode == 0:
                return kills > 0 and top
            assert run.returncode == -signal.SIGKILL
            kills += 1

    interrupted = wait_for("a kill interrupts the command", extract_with_kills)
    tree = znodes(client)
    calm, killed = ({path.removeprefix(top): it for path, it in tree.items() if path.startswith(top)} for top in ("/calm", interrupted))
    assert contents(calm) == contents(killed) and counters(calm) == counters(killed) and len(calm) == len(content) + 1


def test_from_the_servers_own_files_until_a_purge(start_server, tmp_path):
    """Later snapshots do no harm, as long as one from before the mistake is left."""
    server = start_server({"dataLogDir": tmp_path / "log", "snapCount": 20, "autopurge.purgeInterval": 0, "preAllocSize": 64})
    client = Client(server)

    def newest_snapshot():
        return max((int(path.suffix[1:], 16) for path in Path(server.data_folder).glob("zoo-1/snapshot.*[0-9a-f]")), default=0)

    def take_snapshots(count):
        for _ in range(count):
            before = max(newest_snapshot(), client.last_zxid)
            wait_for("a snapshot", lambda: client.set("/", os.urandom(500_000)).err == OK and newest_snapshot() > before)

    take_snapshots(4)
    succeeds("purge", server.config_file, "-n", "3")
    for path, flags in [("/app", 0), ("/app/config", 0), ("/app/job-", SEQUENTIAL), ("/app/owner", EPHEMERAL)]:
        assert client.create(path, path.encode(), flags=flags).err == OK
    wanted = {path: value for path, value in contents(znodes(client)).items() if path.startswith("/app") and path != "/app/owner"}
    delete_all(client, "/app")
    take_snapshots(2)
    (line,) = (line for line in zoo_server("backup", "history", server.config_file, "/app").stdout.splitlines() if " delete " in line)
    command = "backup", "extract", server.config_file, "/app", "--server", server.address
    assert "needs --to-zxid" in zoo_server(*command).stderr
    succeeds(*command, *line.split()[-2:])
    assert {path: value for path, value in contents(znodes(client)).items() if path.startswith("/app")} == wanted
    assert int(client.create("/app/job-", flags=SEQUENTIAL).path[-10:]) > 1

    take_snapshots(8)
    succeeds("purge", server.config_file, "-n", "3")
    done = zoo_server(*command, *line.split()[-2:])
    assert done.returncode == 1 and "If a purge has removed that state" in done.stderr, done
