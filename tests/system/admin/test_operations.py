"""Every operation in the table of `wire/op.rs` is routed, refused in read-only mode, audited and counted as its row says."""

import re
from collections import namedtuple
from pathlib import Path

import pytest

from tests.system import ROOT
from tests.system.admin.test_audit import logged
from tests.system.clients.credentials import sasl_keys
from tests.system.lib import keeper, reconfig
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import (
    OPEN,
    Op,
    auth_body,
    buffer,
    create_body,
    create_ttl_body,
    i32,
    i64,
    multi_body,
    path_version,
    path_watch,
    set_acl_body,
    set_data_body,
    set_watches_body,
    string,
)
from tests.system.lib.wait import wait_for

NOT_READ_ONLY = -119
Row = namedtuple("Row", "name number label kind counter audited")
ROW = re.compile(r'^ +(\w+) += (-?\d+), +"(\w+)", +(\w+), +"\w+", +"(\w*)", +(\w+);$', re.MULTILINE)
ROWS = [Row(*row) for row in ROW.findall(Path(ROOT, "src/core/wire/op.rs").read_text())]
READS = {"Read", "LongRead", "KeeperRead", "Ping", "SetWatches"}
UPDATES = {"Write", "Multi", "KeeperWrite", "Reconfig", "CloseSession"}
AUDITED = {
    "No": [],
    "Create": ["create"],
    "Delete": ["delete"],
    "SetData": ["setData"],
    "SetAcl": ["setAcl"],
    "Reconfig": ["reconfig"],
    "Multi": ["setData"],
}


def bodies(path, ensemble):
    """A request for each operation. The znode `path` exists, and the client watches it."""
    new, watch = f"{path}/new", string(path) + i32(2)
    return {
        **dict.fromkeys(["CREATE", "CREATE2", "CREATE_IF_NOT_EXISTS"], create_body(new, b"", OPEN, 0)),
        **dict.fromkeys(["DELETE", "TRY_REMOVE"], path_version(path, -1)),
        **dict.fromkeys(["EXISTS", "GET_DATA", "GET_CHILDREN", "GET_CHILDREN2"], path_watch(path, False)),
        **dict.fromkeys(["GET_ACL", "SYNC", "GET_EPHEMERALS", "GET_ALL_CHILDREN_NUMBER"], string(path)),
        **dict.fromkeys(["PING", "WHO_AM_I", "CLOSE_SESSION"], b""),
        "SET_DATA": set_data_body(path, b"x", -1),
        "SET_ACL": set_acl_body(path, OPEN, -1),
        "MULTI": multi_body([(Op.SET_DATA, set_data_body(path, b"x", -1))]),
        "MULTI_READ": multi_body([(Op.GET_DATA, path_watch(path, False))]),
        "RECONFIG": string(reconfig.line(ensemble, 1, "participant")) + i32(-1) + i32(-1) + i64(-1),
        "CHECK_WATCHES": watch,
        "REMOVE_WATCHES": watch,
        "ADD_WATCH": string(path) + i32(0),
        "CREATE_CONTAINER": create_body(new, b"", OPEN, 4),
        "CREATE_TTL": create_ttl_body(new, b"", OPEN, 5, 1_000_000),
        "AUTH": auth_body("digest", b"a:b"),
        "SASL": buffer(b""),
        "SET_WATCHES": set_watches_body(0),
        "SET_WATCHES2": set_watches_body(0, persistent=[]),
        "FILTERED_LIST": keeper.filtered_list(path)[1],
        "CHECK_NOT_EXISTS": keeper.check_not_exists(new)[1],
        "REMOVE_RECURSIVE": keeper.remove_recursive(path)[1],
        "CHECK_STAT": keeper.check_stat(path, {})[1],
        "LIST_WITH_STAT_AND_DATA": keeper.list_with(path)[1],
        "LIST_RECURSIVE": keeper.list_recursive(path)[1],
    }


@pytest.mark.system
def test_every_operation(new_ensemble, tmp_path):
    keys = {"audit.enable": "true", "extendedTypesEnabled": "true", "readonlymode.enabled": "true", "maxSessionTimeout": 600_000}
    ensemble = new_ensemble(config=reconfig.CONFIG | keys | sasl_keys(tmp_path))
    leader = ensemble.start()
    keeper.wait_advertised(ensemble, keeper.DEFAULT_FLAGS | {"create_ttl"})
    follower = ensemble[next(identity for identity in (3, 2) if identity != leader)]
    rows = [row for row in ROWS if row.kind not in ("Unknown", "Internal", "CreateSession")]
    assert {row.name for row in rows} == set(bodies("/", ensemble))
    dashboard = zoo_server("generate", "dashboard").stdout
    filters = [set(names.split("|")) for names in set(re.findall(r'operation=~\\"([\w|]+)\\"', dashboard))]

    def send(row, **options):
        client, path = Client(follower, timeout_ms=600_000, **options), f"/{row.name}"
        client.ask(Op.GET_DATA, path_watch(path, True))
        before = follower.mntr(), client.last_zxid
        return before, client.ask(int(row.number), bodies(path, ensemble)[row.name])

    owner = Client(follower, timeout_ms=600_000)
    for row in sorted(rows, key=lambda row: row.kind == "Reconfig"):
        assert owner.create(f"/{row.name}").err == OK
        wait_for("the create is audited", lambda: any(line.get("znode") == f"/{row.name}" for line in logged(follower)))
        lines = len(logged(follower))
        (figures, zxid), response = send(row)
        assert response.err == OK and (response.zxid > zxid) == (row.kind in UPDATES), (row, response)
        for name in filter(None, [f"op_{row.label}_latency_cnt", row.counter]):
            assert int(follower.mntr().get(f"zk_{name}", 0)) == int(figures.get(f"zk_{name}", 0)) + (row.kind != "Login"), (row, name)
        # The owner's write is audited after the request, so no line of that can still be on its way.
        assert owner.set("/", b"").err == OK
        wait_for("the write is audited", lambda: logged(follower)[-1].get("znode") == "/")
        assert [line["operation"] for line in logged(follower)[lines:-1]] == AUDITED[row.audited], row
        if row.kind in (READS | UPDATES) - {"Ping", "SetWatches", "Reconfig", "CloseSession"}:
            assert any({row.label, "getData" if row.kind in READS else "setData"} <= names for names in filters), row

    assert owner.delete("/CREATE_TTL/new") == OK
    assert [follower.mntr()[f"zk_ttl_node_{event}_count"] for event in ("created", "deleted")] == ["1", "1"]

    ensemble.kill(*set(ensemble.ids) - {follower.identity})
    ensemble.wait("the member is read-only", lambda: follower.mode() == "read-only")
    for row in rows:
        if row.kind != "CloseSession":
            assert (send(row, read_only=True)[1].err == NOT_READ_ONLY) == (row.kind in UPDATES | {"Sync"}), row
