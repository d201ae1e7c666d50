"""`zoo-server top` and `limit`, the fair share, and the warnings about long lists and large values."""

import json
import os
import pty
import select
import signal
import termios

import pytest

from tests.system.lib.client import OK, Client
from tests.system.lib.commands import client_port_status, zoo_server
from tests.system.lib.frames import (
    ALL,
    CLOSED,
    OPEN,
    Op,
    auth_body,
    create_body,
    digest_id,
    i32,
    multi_body,
    path_version,
    path_watch,
    set_data_body,
    string,
)
from tests.system.lib.servers import spawn_child, zoo_binary
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for
from tests.system.lib.web import admin_address, admin_keys, command, fetch

KEYS = {
    "DigestAuthenticationProvider.superDigest": digest_id("super:secret"),
    "maxSessionTimeout": 600_000,
    "fsync.warningthresholdms": 600_000,
}
SUPER = ("--auth", "digest:super:secret")
PRIVATE = [(ALL, "digest", digest_id("bob:pw"))]


def connect(server, source="127.0.0.1", login=None):
    client = Client(server, timeout_ms=600_000, source=source)
    assert not login or client.ask(Op.AUTH, auth_body("digest", login)).err == OK
    return client


def run(name, *words, code=0):
    done = zoo_server(name, "--timeout", "30s", *words)
    assert done.returncode == code, done
    return done.stdout + done.stderr


def top(server, *words, code=0):
    return json.loads(run("top", "--server", admin_address(server), "--json", "--last", "1m", *words, code=code))


def limits(server):
    return [(limit["client"], limit["requests"], limit["bytes"]) for limit in fetch(server, "/health/ready").json()["limits"]]


@pytest.mark.system
def test_top_names_clients_paths_and_subtrees(start_admin):
    server = start_admin(KEYS | {"zoo.shards": 2})
    reader, writer, watcher = connect(server, "127.0.0.2"), connect(server, "127.0.0.3", b"bob:pw"), connect(server, "127.0.0.4")
    for path in ["/app", "/app/queue", "/app/blob", *(f"/app/queue/{key}" for key in range(300))]:
        assert writer.create(path).err == OK
    watcher.ask(Op.ADD_WATCH, string("/app") + i32(1))
    writer.ask_all(Op.SET_DATA, [set_data_body("/app/blob", bytes(100_000), -1)] * 50, window=5)
    reader.ask_all(Op.GET_DATA, [path_watch(f"/app/queue/{key % 300}", False) for key in range(20_000)])
    for sort, expected in [("requests", ("ip:127.0.0.2", "getData", "/app/queue/*")), ("bytes", ("digest:bob", "setData", "/app/blob"))]:
        found = top(server, "--sort", sort)
        assert tuple(found["details"][0][key] for key in ("client", "operation", "path")) == expected, found
        assert (found["clients"][0]["client"], found["operations"][0]["operation"], found["paths"][0]["path"]) == expected, found
    assert found["addresses"][0]["client"] == "ip:127.0.0.3" and found["subtrees"][0] == {
        "path": "/app/blob",
        "znodes": 1,
        "bytes": 100_000,
        "memory": 100_169,
    }
    assert 14_000 < found["total"]["requests"] * found["seconds"] < 28_000, found
    assert top(server)["subtrees"][1] == {"path": "/app/queue/*", "znodes": 300, "bytes": 0, "memory": 52_090}
    # These events outweigh the earlier requests, so the sample cannot miss them.
    writer.ask_all(Op.SET_DATA, [set_data_body("/app/blob", b"", -1)] * 5000)
    assert top(server, "--sort", "events")["clients"][0]["client"] == "ip:127.0.0.4"

    def measured():
        # With two cores, the replica shares the thread of shard 0.
        return {one["thread"].removeprefix("replica+") for one in top(server)["threads"]}

    wait_for("both shards have measured their work", lambda: {"shard-0", "shard-1"} <= measured())
    table = run("top", "--server", admin_address(server), "--last", "1m").splitlines()
    assert table[3].split()[0] == "CLIENT" and table[4].split()[0] == "ip:127.0.0.2", table
    assert table[1].startswith("Busiest threads: ") and "shard-1" in table[1], table
    assert command(server, "top?seconds=0").status == 400


def test_top_ranks_whole_subtrees_by_what_the_quota_counts(start_admin):
    server = start_admin(KEYS)
    client = connect(server)
    assert all(client.create(path).err == OK for path in ("/jobs", "/blobs")) and client.create("/config", bytes(1000)).err == OK
    client.ask_all(Op.CREATE, [create_body(f"/jobs/{key:034}", b"", OPEN, 0) for key in range(3000)])
    client.ask_all(Op.CREATE, [create_body(f"/blobs/{key:03}", bytes(20_000), OPEN, 0) for key in range(20)])
    for sort in "requests", "bytes":
        rows = top(server, "--sort", sort)["subtrees"]
        assert [tuple(row[key] for key in ("path", "znodes", "bytes", "memory")) for row in rows[:3]] == [
            ("/jobs/*", 3000, 0, 600_000),
            ("/blobs/*", 20, 400_000, 403_400),
            ("/config", 1, 1000, 1167),
        ]

    def unexplained():
        return fetch(server, "/health/ready").json()["memory_quota"]["used"] - sum(row["memory"] for row in rows)

    wait_for("the rows add up to what the quota counts", lambda: abs(unexplained()) < 1000)


@pytest.mark.parametrize("limit", [0xF_FFFF, 40_000])
def test_a_value_is_named_before_and_when_it_outgrows_the_limit(start_admin, limit):
    server, high = start_admin(KEYS | {"jute.maxbuffer": limit}), limit // 4 * 3

    def expect(*znodes):
        expected = [{"warning": "value_large", "path": path, "used": used, "max": limit} for path, used in znodes]
        wait_for("the warning", lambda: fetch(server, "/health/ready").json()["nearly_full"] == expected)
        assert ("value_large" in fetch(server, "/health/ready").json()["warning_names"]) == bool(znodes)

    client = connect(server)
    assert client.create("/below", bytes(high - 1)).err == client.create("/state", bytes(high)).err == OK
    expect(("/state", high))
    assert "the data of /state takes 7" in run("top", "--server", admin_address(server))
    assert client.set("/below", bytes(high + 1)).err == client.set("/state", b"").err == OK
    server.stop()
    server.start()
    expect(("/below", high + 1))
    assert connect(server).delete("/below") == OK
    expect()
    large = set_data_body("/state", bytes(limit), -1)
    in_multi = multi_body([(Op.CHECK, path_version("/", -1)), (Op.SET_DATA, large)])
    for op, body, words in [
        (Op.SET_DATA, large, 'op=setData path="/state"'),
        (Op.MULTI, in_multi, 'op=multi path="/state"'),
        (Op.AUTH, auth_body("/secret", bytes(limit)), "op=auth len="),
    ]:
        client = connect(server)
        client.socket.send(client.encode(op, body)[:1000])
        assert client.socket.receive(WAIT_SECONDS_MAX) == CLOSED
        wait_for("the log line", lambda words=words: words in server.log())


@pytest.mark.parametrize("code", [0, -signal.SIGINT], ids=["q", "signal"])
def test_top_refreshes_on_a_terminal_until_it_is_ended(start_admin, code):
    server, (ours, theirs), shown = start_admin(), pty.openpty(), b""
    modes = termios.tcgetattr(theirs)[3:]  # the local modes, the speeds and the special keys
    process = spawn_child([zoo_binary(), "top", "--timeout", "30s", "--server", admin_address(server)], stdin=theirs, stdout=theirs)
    try:
        while shown.count(b"SUBTREE") < (1 if code else 2):
            assert select.select([ours], [], [], WAIT_SECONDS_MAX)[0], shown
            shown += os.read(ours, 1 << 16)
        process.send_signal(-code) if code else os.write(ours, b"xq")
        assert process.wait(WAIT_SECONDS_MAX) == code and termios.tcgetattr(theirs)[3:] == modes
    finally:
        process.kill()
        process.wait()
        os.close(ours), os.close(theirs)


@pytest.mark.system
def test_names_are_as_private_as_in_the_tree(start_admin):
    server = start_admin(KEYS | {"zoo.limit.1": "sasl:carol requests=5"})
    bob = connect(server, login=b"bob:pw")
    assert bob.create("/private", acls=PRIVATE).err == bob.create("/private/hidden").err == OK
    bob.ask_all(Op.CREATE, [create_body(f"/private/hidden/{key:01000}", b"", OPEN, 0) for key in range(800)])
    wait_for("the warning", lambda: "list_long" in fetch(server, "/health/ready").json()["warning_names"])
    public = [
        run("top", "--server", admin_address(server)),
        run("status", "--server", admin_address(server), code=1),
        fetch(server, "/metrics").body.decode(),
        fetch(server, "/health/live").body.decode(),
    ]
    assert all("/private/*" in text and "hidden" not in text for text in public), public
    assert top(server, "--auth", "digest:bob:pw")["nearly_full"] == [
        {"warning": "list_long", "path": "/private/hidden", "used": 803_200, "max": 0xF_FFFF}
    ]
    assert command(server, "top", headers={"Origin": "http://evil.test"}).status == 403
    for keys, advice in [
        ({"enforce.auth.enabled": "true", "enforce.auth.schemes": "digest"}, "Log in"),
        ({"admin.console.browse": "false"}, "browse=false"),
    ]:
        server.stop()
        server.keys.update(keys)
        server.start()
        wait_for("the warning", lambda: "list_long" in fetch(server, "/health/ready").json()["warning_names"])
        assert advice in run("top", "--server", admin_address(server), code=1)
        texts = [fetch(server, path).body.decode() for path in ("/health/ready", "/metrics", "/console/api/member", "/commands/sysp")]
        assert not [text for text in texts + [server.four_letters("mntr")] if "private" in text or "carol" in text]
    server.stop()
    server.keys["zoo.clientMaxBuffer"] = 2 << 20
    server.start()
    connect(server, login=b"bob:pw").end()
    assert "list_long" not in fetch(server, "/health/ready").json()["warning_names"]


@pytest.mark.system
def test_a_limit_on_all_members(new_ensemble):
    ensemble = new_ensemble(config=KEYS)
    members = list(ensemble.members.values())
    for member in members:
        member.keys.update(admin_keys())
    for member in members:
        member.keys["admin.console.members"] = ",".join(f"{one.identity}=http://{admin_address(one)}" for one in members)
    ensemble.start()
    first, clients = admin_address(members[0]), [connect(member, "127.0.0.2") for member in members[1:]]
    for client in clients:
        client.ask_all(Op.EXISTS, [path_watch("/", False)] * 1000)
    found = top(members[0])
    assert (found["servers"], found["clients"][0]["client"], found["clients"][0]["servers"]) == ([1, 2, 3], "ip:127.0.0.2", [2, 3]), found

    for words, code, error in [
        (["127.0.0.2", "--requests", "9"], 1, f"--server {members[0].address} setAcl / world:anyone:cdrwa,ip:127.0.0.1:cdrwa"),
        (["127.0.0.2", "--requests", "9", "--auth", "digest:super:wrong"], 1, "check the credentials"),
        (["127.0.0.9", "--requests", "9", *SUPER], 2, "--force"),
        (["bob", "--requests", "9"], 2, "not the name of a client"),
        (["127.0.0.2", "--requests", "0"], 2, "not a rate"),
        (["127.0.0.2"], 2, "--requests"),
        (["127.0.0.2", "--remove", *SUPER], 2, "has no limit"),
    ]:
        assert error in run("limit", words[0], "--server", first, *words[1:], code=code), words
    for body in [
        {"client": "ip:127.0.0.9", "requests": 5},
        {"client": "ip:127.0.0.2"},
        {"client": "ip:127.0.0.2", "request": 5},
        {"client": "ip:127.0.0.2", "requests": -1},
        {"client": "ip:127.0.0.2", "remove": True},
        [],
    ]:
        assert (
            command(members[1], "limit", "POST", body=json.dumps(body), headers={"Authorization": "digest super:secret"}).status == 400
        ), body
    assert [limits(member) for member in members] == [[]] * 3

    assert zoo_server("shell", "-server", members[0].address, "setAcl", "/", "world:anyone:cdrwa,ip:127.0.0.1:cdrwa").returncode == 0
    assert all(client.sync() == OK for client in clients)
    assert "zoo.limit.1=ip:127.0.0.2 requests=1 bytes=2000000" in run(
        "limit", "127.0.0.2", "--server", first, "--requests", "1", "--bytes", "2M"
    )
    assert [limits(member) for member in members] == [[("ip:127.0.0.2", 1, 2_000_000)]] * 3
    assert (
        "ip:127.0.0.2 is limited to 1 requests/s and 2000000 bytes/s" in zoo_server("status", "--timeout", "30s", "--server", first).stdout
    )
    assert len(client_port_status(members[0])["servers"][0]["limits"]) == 1
    # At this rate, the backlog would take hours.
    slow = connect(members[1], "127.0.0.2")
    slow.send(b"".join(slow.encode(Op.EXISTS, path_watch("/", False)) for _ in range(10_000)))
    assert slow.take().err == slow.take().err == connect(members[1]).create("/other").err == OK
    assert int(members[1].mntr()["zk_op_exists_latency_cnt"]) < 2000
    ensemble.kill(3)
    assert "may lack the change" in run("limit", "127.0.0.2", "--server", first, "--remove", code=1)
    assert [row["address"] for row in top(members[0], code=1)["missing"]] == [admin_address(members[2])]
    assert limits(members[0]) == limits(members[1]) == []


def test_a_removed_limit_frees_the_backlog(start_admin):
    server = start_admin(
        KEYS | {"zoo.limit.1": "127.0.0.2 requests=1", "zoo.limit.b": "x509:CN=a b bytes=5k", "admin.commandURL": "/other"}
    )
    assert limits(server) == [("ip:127.0.0.2", 1, None), ("x509:CN=a b", None, 5000)]
    slow = connect(server, "127.0.0.2")
    slow.send(b"".join(slow.encode(Op.SET_DATA, set_data_body("/", b"", -1)) for _ in range(5000)))
    assert slow.take().err == slow.take().err == OK and connect(server).exists("/")["version"] < 1000
    run("limit", "127.0.0.2", "--server", admin_address(server), "--remove", *SUPER)
    assert {slow.take().err for _ in range(4998)} == {OK}


@pytest.mark.parametrize(
    "setting",
    [
        "zoo.limit.1=bob requests=5",
        "zoo.limit.1=sasl:bob",
        "zoo.limit.1=sasl:bob request=5 bytes=5",
        "zoo.limit.1=::1 bytes=5MiB",
        "zoo.fairShare=-1",
        "zoo.clientMaxBuffer=1M",
    ],
)
def test_invalid_settings_are_refused(tmp_path, setting):
    done = zoo_server("run", "--check", "-D", setting, cwd=tmp_path)
    assert done.returncode == 2 and setting.split("=")[0] in done.stderr, done
