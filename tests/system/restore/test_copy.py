"""One table of cases for the two commands that write a saved subtree: `backup extract`, and the shell's `loadtree`."""

from typing import NamedTuple

import pytest

from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import ALL, OPEN, READ, Op, auth_body, digest_id
from tests.system.restore.archives import DAY_MS, succeeds, znodes

ADMIN, EPHEMERAL = 16, 1
BOB, AS_BOB = ("digest", digest_id("bob:secret")), ("--auth", "digest:bob:secret")
FROZEN, PUBLIC, MARK = [(READ | ADMIN, *BOB)], [(READ, "world", "anyone")], (0, "ip", "192.0.2.1")
BY_ADDRESS = (ALL, "ip", "127.0.0.1")
# This fits into a `setData`, but not into a `create`.
LARGEST = b"x" * (0xFFFFF - 35)


class Znode(NamedTuple):
    data: bytes | None = b"saved"
    acl: list = OPEN
    drawn: int = 0
    flags: int = 0


class Case(NamedTuple):
    saved: dict
    live: dict = {}
    options: tuple = ()
    login: tuple = ()
    # A text of the failure, and the paths that do not end as they were saved.
    problem: str = ""
    differing: set = set()


FAMILY = {"/p": Znode(acl=PUBLIC), "/p/child": Znode()}
ONE, OTHER = {"/p": Znode()}, {"/p": Znode(b"newer")}
CASES = {
    "frozen": Case({"/p": Znode(acl=FROZEN), "/p/child": Znode()}, login=AS_BOB),
    "foreign": Case({path: Znode(acl=FROZEN) for path in ("/p", "/p/q", "/p/q/r")}),
    "counter": Case({"/p": Znode(acl=PUBLIC, drawn=5), "/q": Znode(drawn=3)}, {"/q": Znode()}),
    "largest": Case({"/p": Znode(LARGEST, PUBLIC)}),
    "no_data": Case({"/p": Znode(LARGEST)}, {"/p": Znode(None)}),
    "killed": Case(FAMILY, {"/p": Znode(acl=[*PUBLIC, BY_ADDRESS, MARK])}),
    "bobs": Case(FAMILY, {"/p": Znode(acl=[*PUBLIC, (ALL, *BOB), MARK])}, ("--only-missing",), AS_BOB),
    "used": Case(FAMILY, {"/p": Znode(b"newer", [*PUBLIC, BY_ADDRESS, MARK])}, ("--only-missing",), differing={"/p"}),
    "no_mark": Case(FAMILY, {"/p": Znode(acl=[BY_ADDRESS])}, ("--only-missing",), differing={"/p"}),
    "conflict": Case(ONE, OTHER, problem="1 conflict ", differing={"/p"}),
    "dry": Case(ONE, OTHER, ("--dry-run",), problem="1 conflict ", differing={"/p"}),
    "secret": Case({"/p": Znode(acl=FROZEN)}, OTHER, ("--overwrite",), AS_BOB),
    "session": Case(ONE, {"/p": Znode(b"", flags=EPHEMERAL)}, ("--overwrite",), problem="ephemeral znode of", differing={"/p"}),
    "hidden": Case(ONE, {"/p": Znode(acl=FROZEN)}, problem="does not let this client", differing={"/p"}),
    "refused": Case(FAMILY | {"/z": Znode()}, {"/p": FAMILY["/p"]}, problem="1 of 2 changes were refused", differing={"/p/child"}),
}


def put(client, top, tree):
    assert client.create(top).err == OK
    for path, znode in tree.items():
        is_large = znode.data == LARGEST
        assert client.create(top + path, b"" if is_large else znode.data, acls=znode.acl, flags=znode.flags).err == OK
        assert not is_large or client.set(top + path, LARGEST).err == OK
        for _ in range(znode.drawn):
            assert client.create(f"{top}{path}/n").err == client.delete(f"{top}{path}/n") == OK


def below(tree, top):
    return {path.removeprefix(top): (data, acl) for path, (data, acl, _) in tree.items() if path.startswith(top + "/")}


@pytest.fixture
def start(start_server):
    """Starts a server, and logs in as its super user."""

    def start(kind):
        keys = {"DigestAuthenticationProvider.superDigest": digest_id("super:secret"), "enforceQuota": "true", "preAllocSize": 64}
        server = start_server(keys | {"minSessionTimeout": DAY_MS, "maxSessionTimeout": DAY_MS}, kind)
        client = Client(server)
        assert client.ask(Op.AUTH, auth_body("digest", b"super:secret"), xid=-4).err == OK
        return server, client

    return start


@pytest.mark.parametrize("command", ["extract", "loadtree"])
@pytest.mark.parametrize("kind", ["zoo", pytest.param("apache", marks=[pytest.mark.apache, pytest.mark.full])])
def test_cases(start, kind, command, tmp_path):
    (source, saver), (target, client) = start("zoo"), start(kind)
    for name, case in CASES.items():
        put(saver, f"/{name}", case.saved)
        put(client, f"/{name}", case.live)
    succeeds("backup", "create", source.config_file, "--to", tmp_path / "archive")
    for name, case in CASES.items():
        top, file, connect = f"/{name}", tmp_path / name, ("--server", target.address, *case.login)
        if command == "extract":
            done = zoo_server("backup", "extract", tmp_path / "archive", top, *connect, *case.options)
        else:
            succeeds("shell", "--server", source.address, "--auth", "digest:super:secret", "savetree", top, file)
            done = zoo_server("shell", *connect, "loadtree", *case.options, file, top)
        assert done.returncode == bool(case.problem) and case.problem in done.stdout + done.stderr, done

    saved, live = znodes(saver), znodes(client)
    for name, case in CASES.items():
        copy = below(live, f"/{name}")
        assert {path for path, it in below(saved, f"/{name}").items() if copy.get(path) != it} == case.differing, name
    assert not any(MARK[2].encode() in acl for _, acl, _ in live.values())
    assert live["/secret/p"][2]["aversion"] == 2, "neither ACL has shown the other one's data"
    assert [int(client.create(f"/counter/{name}/", flags=2).path[-10:]) for name in "pq"] == [5, 3]


def test_a_refusal_locks_nobody_out(start, tmp_path):
    """A new frozen parent waits for its child, and a znode that refuses its new data keeps its old ACL."""
    server, client = start("zoo")
    put(client, "/saved", {"/p": Znode(b"", PUBLIC), "/p/child": Znode(bytes(100)), "/z": Znode(bytes(100), PUBLIC)})
    put(client, "/copy", {"/z": Znode()})
    shell, before = ("shell", "--server", server.address), below(znodes(client), "/copy")
    succeeds(*shell, input=f"savetree /saved {tmp_path}/file\nsetquota -B 50 /copy")
    done = zoo_server(*shell, "loadtree", "--overwrite", tmp_path / "file", "/copy")
    assert done.returncode == 1 and "for this client:\n    /copy/p\n" in done.stderr, done
    assert below(znodes(client), "/copy")["/z"] == before["/z"]
    succeeds(*shell, input=f"delquota /copy\nloadtree --overwrite {tmp_path}/file /copy\ndifftree /saved /copy")
