"""When a write or sync fails, the server logs the error and exits. Acknowledged writes are recovered on restart."""

import contextlib
import os
import select

import pytest

from tests.system.lib.client import OK, SYSTEM_ERROR, Client, Gone
from tests.system.lib.frames import OPEN, SILENT, Op, create_body, string
from tests.system.lib.wait import wait_for

pytestmark = pytest.mark.fault_injection

WINDOW = 32  # requests in flight
REQUESTS_MAX = 20_000
# The number of the disk operation that fails. The first few belong to startup and the first segment. Later ones belong
# to the load: appends, zero-filling, markers and snapshots.
FAULTS = ("write:1", "sync:1", "sync:2", "write:3", "sync:5", "write:20", "sync:40", "write:150", "sync:120", "panic:80")


def load(server):
    """Pipelines creates until the server exits. Returns (acknowledged, rejected)."""
    acknowledged, refused = [], []
    try:
        client = Client(server)
    except Gone:
        return acknowledged, refused
    sent = taken = 0
    try:
        while taken < REQUESTS_MAX:
            # After a failed send, responses may still wait in the socket.
            with contextlib.suppress(Gone):
                while sent - taken < WINDOW:
                    client.push(Op.CREATE, create_body(f"/n{sent}", b"%d" % sent * 100, OPEN, 0))
                    sent += 1
            _, err, _ = client.take()
            (acknowledged if err == OK else refused).append(taken)
            taken += 1
    except Gone:
        pass
    client.drop()
    return acknowledged, refused


@pytest.mark.parametrize("fault", FAULTS)
def test_failed_writes_and_syncs(new_server, fault):
    """An injected EIO stops the server with a message and an exit code. A restart recovers all acknowledged writes."""
    config = {"preAllocSize": 16 << 10, "snapCount": 400}
    server = new_server(config, environment={"ZOO_FAULT": fault})
    server.may_panic = fault.startswith("panic")
    server.spawn()
    wait_for("the server serves or exits", lambda: not server.alive() or server.serves())
    acknowledged, refused = load(server) if server.alive() else ([], [])
    code = server.wait_ended()
    said = server.log()
    assert code > 0
    assert "injected by a test" in said and "zoo-server: " in said
    if fault.startswith("panic"):
        assert "please report this bug" in said
    else:
        server.check_no_panic()
    assert not refused, f"{len(refused)} requests were rejected by a server that is exiting"
    server.environment, server.may_panic = {}, False
    os.remove(server.log_file)
    server.start()
    with Client(server) as client:
        for number in acknowledged:
            value = client.get(f"/n{number}").data
            assert value == b"%d" % number * 100, f"/n{number} was acknowledged; now: {value}"
        # A prefix of the requests in flight may have taken effect.
        found = len(acknowledged)
        while client.exists(f"/n{found}"):
            found += 1
        assert found <= len(acknowledged) + WINDOW, f"{found} are there, {len(acknowledged)} acknowledged"
        for number in range(found, found + WINDOW):
            assert not client.exists(f"/n{number}"), f"/n{number} is there, /n{found} is not"
    server.check_healthy()
    assert fault != "sync:120" or len(acknowledged) > 100, "the latest fault did not occur during the load"


def test_failed_disk_fails_again(start_server):
    """A disk that fails again on restart is reported at once. A third start without the fault succeeds."""
    server = start_server({"preAllocSize": 16 << 10}, environment={"ZOO_FAULT": "sync:30"})
    acknowledged, _ = load(server)
    assert server.wait_ended() > 0
    server.environment = {"ZOO_FAULT": "sync:1"}
    code, said = server.fails_to_start()
    assert code > 0 and "injected by a test" in said
    server.environment = {}
    server.start()
    with Client(server) as client:
        assert acknowledged and all(client.get(f"/n{n}").data == b"%d" % n * 100 for n in acknowledged)


def test_fault_variable_is_checked(new_server):
    """An invalid ZOO_FAULT is rejected, not ignored."""
    code, said = new_server(environment={"ZOO_FAULT": "write"}).fails_to_start()
    assert code == 2 and "ZOO_FAULT" in said


def has_response(client):
    return bool(select.select([client.socket.sock], [], [], 0.1)[0])


@pytest.mark.system
def test_reserved_blocks_have_no_space(start_server):
    """A write to a preallocated segment finds no space, as with copy-on-write. Writes wait or fail, reads continue."""
    server = start_server({"preAllocSize": 16 << 10}, environment={"ZOO_FAULT": "full:300"})
    reader, late, writer, acknowledged = Client(server), Client(server), Client(server), 0
    while acknowledged < REQUESTS_MAX:
        writer.push(Op.CREATE, create_body(f"/n{acknowledged}", b"x", OPEN, 0))
        wait_for("a response or a full disk", lambda: has_response(writer) or "the disk is full" in server.log(), every=0)
        if not has_response(writer):
            break
        err = writer.take().err
        if err != OK:
            assert err == SYSTEM_ERROR, f"a write was answered with {err}"
            break
        acknowledged += 1
    # The server cannot free any space here, so this response waits for the blocked write.
    late.push(Op.CREATE, create_body("/refused", b"x", OPEN, 0))
    try:
        assert late.take(2).err == SYSTEM_ERROR, "the disk is full"
    except Gone as gone:
        assert str(gone) == SILENT, gone
    assert all(reader.get(f"/n{number}").data == b"x" for number in range(acknowledged)), "reads go on"
    assert server.stop()[0] == 0
    server.environment = {}
    server.start()
    with Client(server) as client:
        assert all(client.get(f"/n{number}").data == b"x" for number in range(acknowledged))
        assert not client.exists("/refused")
        assert client.create("/later").err == OK
    server.check_healthy()


@pytest.mark.quiet  # the server also counts the operations that other load makes slow
def test_hanging_disk_is_seen(start_server):
    """A disk operation that hangs for four seconds is logged and counted in mntr while it hangs, and counted once."""
    config = {"fsync.warningthresholdms": 500, "tickTime": 200}
    server = start_server(config, environment={"ZOO_FAULT": "hang:40"})

    def slow_operations():
        return float(server.mntr()["zk_fsync_threshold_exceed_count"])

    client, sent = Client(server, timeout_ms=20_000), 0
    before = slow_operations()
    try:
        while sent < 200:
            client.push(Op.CREATE, create_body(f"/n{sent}", b"x", OPEN, 0))
            sent += 1
            client.take(1.5)
        raise AssertionError("no write has reached the hanging disk")
    except Gone:
        said = server.log()
    assert "a disk operation has not finished" in said
    assert slow_operations() == before + 1, "the operation is counted while it hangs"
    assert client.take().err == OK, "it was written after all"
    wait_for("the next write", lambda: client.create("/later").err == OK)
    assert slow_operations() == before + 1, "the operation is counted once"
    server.check_healthy()


@pytest.mark.system
def test_session_survives_a_reconnect_during_a_hang(start_server):
    """A client that reconnects while the disk hangs keeps its lock, although the hang outlasts its session timeout."""
    config = {"fsync.warningthresholdms": 800, "tickTime": 200, "maxSessionTimeout": 2400}
    server = start_server(config, environment={"ZOO_FAULT": "hang:40"})
    holder, writer = Client(server), Client(server)
    assert holder.create("/lock", flags=1).err == OK

    def is_hanging():
        assert holder.exists("/lock")
        writer.push(Op.CREATE, create_body("/n", b"", OPEN, 2))
        with contextlib.suppress(Gone):
            writer.take(0.3)
        return "a disk operation has not finished" in server.log()

    wait_for("a write reaches the hanging disk", is_hanging, every=0)
    # The response to this handshake waits for the disk.
    resumed = Client(server, **holder.ticket())
    assert resumed.ask(Op.SYNC, string("/")).err == OK and resumed.exists("/lock")
    server.check_healthy()
