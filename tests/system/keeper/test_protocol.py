"""ClickHouse Keeper's extensions on one server, with the raw client."""

import struct

import pytest

from tests.system.admin.test_audit import logged
from tests.system.lib import web
from tests.system.lib.client import BAD_VERSION, NO_AUTH, NO_NODE, OK, STAT_NAMES, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import (
    ALL,
    CLOSED,
    CREATE,
    DELETE,
    OPEN,
    READ,
    Op,
    Socket,
    auth_body,
    connect_request,
    create_body,
    frame,
    i32,
    i64,
    multi_body,
    multi_header,
    path_version,
    path_watch,
    set_acl_body,
    set_data_body,
)
from tests.system.lib.keeper import (
    BAD_ARGUMENTS,
    DEFAULT_FLAGS,
    MARSHALLING_ERROR,
    NOT_EMPTY,
    UNIMPLEMENTED,
    advertised,
    call,
    call_all,
    check_not_exists,
    check_stat,
    create_if_not_exists,
    filtered_list,
    flags,
    list_recursive,
    list_with,
    remove_recursive,
    try_remove,
)
from tests.system.lib.wait import wait_for

MISSING = Op.GET_DATA, path_watch("/missing", False)
EACH = [
    filtered_list("/a"),
    check_not_exists("/b"),
    create_if_not_exists("/b"),
    remove_recursive("/a"),
    check_stat("/a", {}),
    try_remove("/a"),
    list_with("/a"),
    list_recursive("/a"),
]


def speaks_apache(client):
    return client.ask(Op.MULTI_READ, multi_body([MISSING])).body.startswith(multi_header(-1, False, NO_NODE) + i32(NO_NODE))


def create_all(client, *paths, without=0):
    for path in paths:
        assert client.create(path, acls=[(ALL - without, "world", "anyone")]).err == OK


def test_only_a_connection_that_asks_gets_the_dialect(server):
    client, old, other = Client(server), Client(server), Client(server)
    assert flags(client) == advertised(server) == DEFAULT_FLAGS
    assert old.get("/keeper/api_version").data == b"2" and server.four_letters("apiv") == "2"
    assert client.get("/keeper/max_request_size").data == b"0"
    for each in (client, old):
        assert call_all(each, Op.MULTI_READ, [MISSING] * 2000) == [NO_NODE] * 2000
    assert other.children("/") == ["zookeeper"] and other.exists("/keeper") is None and speaks_apache(other)
    assert other.ask(Op.MULTI_READ, multi_body([filtered_list("/")])).err == MARSHALLING_ERROR


@pytest.mark.parametrize("is_on", [True, False])
def test_a_tree_that_was_copied_from_keeper_changes_no_flag(start_server, is_on):
    server = start_server({"zoo.keeperExtensions": str(is_on).lower()})
    copier, client, old = Client(server), Client(server), Client(server)
    create_all(copier, "/keeper")
    for name, data in {"feature_flags": b"\xff\xff", "api_version": b"2", "max_request_size": b"100", "config": b"mine"}.items():
        assert copier.create(f"/keeper/{name}", data).err == OK
    assert flags(client) == advertised(server) == (DEFAULT_FLAGS if is_on else set())
    assert old.get("/keeper/api_version").data == (b"2" if is_on else b"0")
    assert [speaks_apache(each) for each in (client, old)] == [not is_on] * 2
    assert [copier.get(f"/keeper/{name}").data for name in ("max_request_size", "config")] == [b"0", b"mine"] and speaks_apache(copier)


@pytest.mark.parametrize("zone, has_extensions", [("east", "true"), ("east", "false"), (None, "true")])
def test_the_availability_zone_is_always_that_of_the_server(start_server, zone, has_extensions):
    client = Client(start_server({"zoo.availabilityZone": zone, "zoo.keeperExtensions": has_extensions}))
    path = "/keeper/availability_zone"
    assert client.get(path)[:2] == ((OK, b"east") if zone else (NO_NODE, None))
    assert client.create("/keeper").err == OK and client.create(path, b"copied").err == OK
    assert client.get(path).data == (b"east" if zone else b"") and speaks_apache(client)


def test_the_key_turns_everything_off(start_server):
    server = start_server({"zoo.keeperExtensions": "false"})
    client = Client(server)
    assert flags(client) == advertised(server) == set() and client.get("/keeper/api_version").err == NO_NODE
    assert speaks_apache(client)
    assert [call(Client(server), request) for request in EACH] == [UNIMPLEMENTED] * len(EACH)
    assert client.ask(Op.MULTI, multi_body([create_if_not_exists("/b")])).err == MARSHALLING_ERROR


def test_bad_requests_change_nothing(server):
    client = Client(server)
    client.create("/a")
    for op, body in EACH:
        assert {response.err for response in client.ask_all(op, [body[:cut] for cut in range(len(body))])} == {MARSHALLING_ERROR}
    assert call(client, filtered_list("/a", 3)) == MARSHALLING_ERROR
    for request in (*map(remove_recursive, ("/", "", "/a/", "/zookeeper", "/zookeeper/quota")), create_if_not_exists("/b", mode=2)):
        assert call(client, request) == BAD_ARGUMENTS, request
    assert sorted(client.children("/")) == ["a", "zookeeper"]


def test_only_jute_maxbuffer_limits_a_recursive_delete(start_server):
    server = start_server({})
    client = Client(server)
    create_all(client, "/p", "/p/a", "/p/b", *(f"/p/{parent}/{n:030000}" for parent in "ab" for n in range(30)))
    assert call(client, remove_recursive("/p")) == NOT_EMPTY and call(client, remove_recursive("/p/a")) == []
    assert server.mntr()["zk_requests_refused_count"] == "1"
    wait_for("the log names the limit", lambda: 'key="jute.maxbuffer"' in server.log(), 10)


def test_oversized_requests_change_nothing(start_server):
    client = Client(start_server({"jute.maxbuffer": 20_000, "multiRead.maxResponseBytes": 20_000}))
    create_all(client, "/p", "/p/a", "/p/b", *(f"/p/{parent}/{n:01000}" for parent in "ab" for n in range(12)))
    assert call(client, remove_recursive("/p")) == NOT_EMPTY
    assert call_all(client, Op.MULTI, [remove_recursive("/p/a"), remove_recursive("/p/b")]) == [OK, NOT_EMPTY]
    assert call(client, list_recursive("/p")) == BAD_ARGUMENTS
    client.set("/p/a", bytes(15_000))
    client.set("/p/b", bytes(15_000))
    assert call(client, list_with("/p", watch=True)) == BAD_ARGUMENTS
    assert len(client.children("/p/a")) == 12 and call(client, remove_recursive("/p/a")) == [] and not client.events


def test_a_rejected_multi_read_keeps_only_the_earlier_watches(start_server):
    client = Client(start_server({"multiRead.maxResponseBytes": 20_000}))
    flags(client)
    create_all(client, "/earlier", "/p")
    client.create("/big", bytes(15_000))
    earlier = (Op.GET_DATA, path_watch("/earlier", True))
    assert client.ask(*earlier).err == OK
    reads = [earlier, (Op.EXISTS, path_watch("/new", True)), filtered_list("/p", watch=True), list_with("/p", watch=True)]
    reads += [(op, path_watch("/big", True)) for op in (Op.GET_CHILDREN, Op.GET_CHILDREN2, Op.GET_DATA, Op.GET_DATA)]
    assert client.ask(Op.MULTI_READ, multi_body(reads)).err == BAD_ARGUMENTS
    client.create("/new")
    assert all(client.delete(path) == OK for path in ("/p", "/big", "/earlier"))
    assert [event.path for event in client.events] == ["/earlier"]


@pytest.mark.system
def test_only_a_multi_read_in_keepers_dialect_may_exceed_maxbuffer(server):
    """ClickHouse repeats a batch after an error, and sends a smaller one only after a lost connection."""
    client = Client(server)
    flags(client)
    missing = Op.GET_DATA, path_watch("/" + "m" * 1000, False)
    assert call_all(client, Op.MULTI_READ, [missing] * 10_000) == [NO_NODE] * 10_000
    for is_keeper, op in ((True, Op.MULTI), (True, Op.CREATE), (True, Op.GET_DATA), (False, Op.MULTI_READ)):
        client = Client(server)
        assert not is_keeper or flags(client)
        client.send(i32(1 << 20) + i32(1) + i32(op))
        assert client.socket.receive(20) == CLOSED
    wait_for("the log names the limit", lambda: "exceeds jute.maxbuffer" in server.log())


@pytest.mark.system
def test_only_a_configured_limit_applies_to_keepers_reads_and_each_refusal_is_logged(start_server):
    server = start_server()
    client, read = Client(server), (Op.GET_DATA, path_watch("/big", False))
    client.create("/big", bytes(1_000_000))
    for times, reason in ((70, "multiRead.maxResponseBytes"), (1001, "multiRead.maxOps")):
        assert client.ask(Op.MULTI_READ, multi_body([read] * times)).err == BAD_ARGUMENTS
        wait_for("the log names the limit", lambda: reason in server.log())
    flags(client)
    assert [len(data) for data, _ in call_all(client, Op.MULTI_READ, [read] * 70)] == [1_000_000] * 70
    assert client.ask(Op.MULTI_READ, multi_body([read] * 3000)).err == BAD_ARGUMENTS
    wait_for("the log names the memory", lambda: "the memory for responses" in server.log())


def test_acls(server):
    client = Client(server)
    create_all(client, "/p", "/p/open", "/q")
    create_all(client, "/p/hidden", without=READ)
    create_all(client, "/q/kept", without=DELETE)
    create_all(client, "/q/full", without=CREATE)
    create_all(client, "/p/hidden/below", "/q/kept/below")
    assert sorted(call(client, filtered_list("/p"))[0]) == ["hidden", "open"]
    assert call(client, list_recursive("/p")) == [["/p/open"]]
    for request in (
        filtered_list("/p", 2),
        list_with("/p", stat=False),
        list_with("/p", data=False),
        filtered_list("/p/hidden"),
        list_with("/p/hidden"),
        list_recursive("/p/hidden"),
        check_not_exists("/p/hidden", 7),
        check_stat("/p/hidden", {}),
        create_if_not_exists("/q/full/new"),
        try_remove("/q/kept/below"),
        remove_recursive("/q"),
        remove_recursive("/q/kept"),
        remove_recursive("/q/kept/below"),
    ):
        assert call(client, request) == NO_AUTH, request
    assert len(call(client, list_recursive("/q"))[0]) == 3


def test_check_stat_compares_every_field(server):
    client = Client(server)
    client.create("/a", b"data")
    stat = client.exists("/a")
    assert call(client, check_stat("/a", stat)) == []
    for earlier, changed in [
        (try_remove("/none"), set()),
        (create_if_not_exists("/a/b"), {"cversion", "numChildren", "pzxid"}),
        ((Op.SET_DATA, set_data_body("/a", b"", -1)), {"version", "dataLength", "mzxid", "mtime"}),
    ]:
        for name in STAT_NAMES:
            assert call(client, check_stat("/a", stat | {name: stat[name] + 1})) == BAD_VERSION
            results = call_all(client, Op.MULTI, [earlier, check_stat("/a", {name: stat[name]}), check_not_exists("/a")])
            assert results[1] == (BAD_VERSION if name in changed else OK), name


def test_quotas_audit_log_and_metrics_see_the_effects(start_server):
    server = start_server({"enforceQuota": "true", "audit.enable": "true"})
    client, quota = Client(server), "/zookeeper/quota/q"
    create_all(client, "/q", "/q/a", quota)
    client.create(f"{quota}/zookeeper_limits", b"count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=3")
    client.create(f"{quota}/zookeeper_stats", b"count=0,bytes=0")
    assert [call(client, create_if_not_exists(path)) for path in ("/q/a/b", "/q/a/b", "/q/c")] == [["/q/a/b"], ["/q/a/b"], -125]
    assert call(client, try_remove("/q/a")) == call(client, remove_recursive("/q/a")) == []
    assert client.get(f"{quota}/zookeeper_stats").data.startswith(b"count=1,")
    call_all(
        client,
        Op.MULTI,
        [
            create_if_not_exists("/q"),
            (Op.CREATE, create_body("/q/s", b"", OPEN, 2)),
            try_remove("/q"),
            (Op.SET_DATA, set_data_body("/q", b"x", -1)),
            remove_recursive("/q"),
            create_if_not_exists("/end"),
        ],
    )
    wait_for("the last line", lambda: any(line.get("znode") == "/end" for line in logged(server)))
    assert [f"{line['operation']} {line['znode']} {line['result']}" for line in logged(server) if "znode" in line][5:] == [
        "create /q/a/b success",
        "create /q/c failure",
        "delete /q/a/b success",
        "delete /q/a success",
        "create /q/s0000000001 success",
        "setData /q success",
        "delete /q/s0000000001 success",
        "delete /q success",
        "create /end success",
    ]
    call(client, filtered_list("/end"))
    call(client, list_with("/end"))
    figures = server.mntr()
    assert (figures["zk_op_createIfNotExists_latency_cnt"], figures["zk_cnt_updatelatency"]) == ("3", "12")
    assert figures["zk_cnt_end_read_per_namespace"] == "2"


def connect_as(server, version, extra):
    sock, connect = Socket(server.host, server.port), frame(connect_request(protocol=version, read_only=True))
    for byte in connect[:8] + extra + connect[8:]:
        sock.send(bytes([byte]))
    assert sock.receive(30)[:4] == i32(version)
    return sock


@pytest.mark.parametrize("version, extra, trace", [(11, b"\0", b""), (12, b"\1\0", b"\1id\n7\n\n1\n")], ids=["plain", "traced"])
def test_64_bit_xids(server, version, extra, trace):
    sock = connect_as(server, version, extra)
    data = bytes(range(256)) * 2000
    requests = [
        (-4, Op.AUTH, auth_body("digest", b"a:b")),
        (1 << 31, Op.EXISTS, path_watch("/a", True)),
        (0xFFFF_FFFF, *create_if_not_exists("/a", data)),
        (-2, Op.PING, b""),
        *((n << 32, Op.GET_DATA, path_watch("/a", False)) for n in range(40)),
    ]
    sock.send(b"".join(frame(i64(xid) + i32(op) + body) + trace for xid, op, body in requests))
    for xid, op, _ in [*requests[:2], (-1, Op.NOTIFICATION, b""), *requests[2:]]:
        response = sock.receive(30)
        assert struct.unpack_from(">q8xi", response) == (xid, NO_NODE if op == Op.EXISTS else OK)
        assert op != Op.GET_DATA or response[24:-68] == data
    last = i64((1 << 63) - 1)
    sock.send(frame(last + i32(Op.CLOSE_SESSION)) + trace)
    assert sock.receive(30)[:8] == last and sock.receive(30) == CLOSED


def test_64_bit_xids_in_shared_events(server):
    """Beyond half a megabyte, the watchers of one batch share their events."""
    sock, client = connect_as(server, 11, b"\0"), Client(server)
    paths = [f"/a/{n:0100}" for n in range(6000)]
    client.ask(Op.MULTI, multi_body(map(create_if_not_exists, ["/a", *paths])))
    sock.send(frame(i64(1) + i32(Op.ADD_WATCH) + path_version("/a", 1)))
    assert client.ask(Op.ADD_WATCH, path_version("/a", 1)).err == OK
    op, body = Op.MULTI, multi_body([(Op.DELETE, path_version(path, -1)) for path in [*reversed(paths), "/a"]])
    sock.send(frame(i64(1 << 40) + i32(op) + body))
    first, *events, last = (sock.receive(30) for _ in range(len(paths) + 3))
    assert (first[:8], last[:8]) == (i64(1), i64(1 << 40))
    assert [(event[:8], event[32:].decode()) for event in events] == [(i64(-1), path) for path in [*reversed(paths), "/a"]]


def test_commands_and_probe(start_server):
    server = start_server(web.admin_keys() | {"4lw.commands.whitelist": "*,csnp"})
    assert b'"status":"ok"' in web.fetch(server, "/ready").body
    zxid = str(Client(server).ask(*create_if_not_exists("/a")).zxid)

    def lgif():
        return dict(line.split("\t") for line in server.four_letters("lgif").splitlines())

    assert lgif() == {"last_log_idx": zxid, "last_log_term": "0", "last_committed_log_idx": zxid, "last_snapshot_idx": "0"}
    assert server.four_letters("csnp") == zxid
    wait_for("the snapshot is written", lambda: lgif()["last_snapshot_idx"] == zxid)
    server.kill()
    server.start()
    assert lgif()["last_snapshot_idx"] == zxid


@pytest.mark.parametrize("kind", ["zoo", pytest.param("apache", marks=pytest.mark.apache)])
def test_shell(start_server, kind):
    server = start_server(kind=kind)
    client = Client(server)
    create_all(client, "/root", "/root/a", "/root/a/b")
    create_all(client, "/root/hidden", without=READ)

    def shell(line):
        return zoo_server("shell", "-server", f"{server.address}/root", *line.split(), check=True).stdout

    shell("create -p /a/x/y")
    shell("deleteall /a/x")
    shell("create -i /a/b/c first")
    shell("create -i /a/b/c second")
    assert "cannot be combined" in zoo_server("shell", "-server", server.address, "create", "-i", "-s", "/a").stderr
    assert client.get("/root/a/b/c").data == b"first"
    assert shell("ls -R /a").splitlines() == ["/a", "/a/b", "/a/b/c"]
    shell("deleteall /a")
    assert client.children("/root") == ["hidden"]
    if kind == "zoo":
        assert call(client, list_recursive("/root")) == [[]]
        assert {f"zk_op_{op}_latency_cnt" for op in ("createIfNotExists", "listRecursive", "removeRecursive")} <= set(server.mntr())


def test_an_existing_ancestor_needs_no_right_to_create_it(server):
    """ClickHouse sends a createIfNotExists for each ancestor of a table's path."""
    client = Client(server)
    assert client.create("/clickhouse").err == client.ask(Op.SET_ACL, set_acl_body("/", [(READ, "world", "anyone")], -1)).err == OK
    assert "create_if_not_exists" in flags(client)
    call_all(client, Op.MULTI, [create_if_not_exists(path) for path in ("/clickhouse", "/clickhouse/tables")])
    assert client.exists("/clickhouse/tables")
    assert call(client, create_if_not_exists("/other")) == NO_AUTH
