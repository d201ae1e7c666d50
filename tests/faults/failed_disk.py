"""When a write or sync fails, the server logs the error and exits. Acknowledged writes are recovered on restart."""

import contextlib
import os
import signal

from tests.faults import common
from tests.faults.common import OPEN, SYSTEM_ERROR, Client, Gone, Op, case, create_body, new_server, say_no_panic, wait_for
from tests.lib.frames import SILENT, string

WINDOW = 32          # requests in flight
REQUESTS_MAX = 20_000
# The number of the disk operation that fails. The first few belong to startup and the first segment. Later ones belong
# to the load: appends, zero-filling, markers and snapshots.
FAULTS = ("write:1", "sync:1", "sync:2", "write:3", "sync:5", "write:20", "sync:40", "write:150", "sync:120", "panic:80")


def load(server):
    """Pipelines creates until the server exits. Returns (acknowledged, rejected)."""
    acknowledged, refused = [], []
    try:
        client = Client(server)
    except (Gone, OSError):
        return acknowledged, refused
    sent = taken = 0
    try:
        while taken < REQUESTS_MAX:
            while sent - taken < WINDOW:
                if not client.push(Op.CREATE, create_body(f"/n{sent}", b"%d" % sent * 100, OPEN, 0)):
                    break
                sent += 1
            _, err, _ = client.take()
            (acknowledged if err == 0 else refused).append(taken)
            taken += 1
    except Gone:
        pass
    client.socket.close()
    return acknowledged, refused


def fails_and_recovers(fault):
    """Returns (acknowledged, recovered, the server's output)."""
    config = {"preAllocSize": 16 << 10, "snapCount": 400}
    with new_server(config, environment={"ZOO_FAULT": fault}) as server:
        server.spawn()
        wait_for("the server serves or exits", lambda: not server.alive() or server.serves())
        acknowledged, refused = load(server) if server.alive() else ([], [])
        code = server.wait_ended()
        said = server.log()
        # A panic aborts.
        assert code > 0 or (code == -signal.SIGABRT and fault.startswith("panic")), f"{fault}: ended with {code}:\n{said}"
        assert "injected by a test" in said and "zoo-server: " in said, f"{fault}: no clear message:\n{said}"
        if fault.startswith("panic"):
            assert "please report this bug" in said, said
        else:
            say_no_panic(said)
        assert not refused, f"{fault}: {len(refused)} requests were rejected by a server that is exiting"
        server.environment = {}
        os.remove(server.log_file)
        server.start()
        with Client(server) as client:
            for number in acknowledged:
                value = client.get(f"/n{number}")
                assert value == b"%d" % number * 100, f"{fault}: /n{number} was acknowledged; now: {value}"
            # A prefix of the requests in flight may have taken effect.
            found = len(acknowledged)
            while client.exists(f"/n{found}"):
                found += 1
            assert found <= len(acknowledged) + WINDOW, f"{fault}: {found} are there, {len(acknowledged)} acknowledged"
            for number in range(found, found + WINDOW):
                assert not client.exists(f"/n{number}"), f"{fault}: /n{number} is there, /n{found} is not"
        server.check_healthy()
        return len(acknowledged), found


@case
def failed_writes_and_syncs():
    """An injected EIO stops the server with a message and an exit code. A restart recovers all acknowledged writes."""
    results = []
    for fault in FAULTS:
        acknowledged, found = fails_and_recovers(fault)
        results.append((fault, acknowledged, found))
    assert any(acknowledged > 100 for _, acknowledged, _ in results), f"no fault occurred during the load: {results}"
    listed = ", ".join(f"{fault} {acknowledged}/{found}" for fault, acknowledged, found in results)
    print(f"FIGURE failed disk: message, exit code and recovery for {len(results)} faults (acknowledged/found: {listed})")


@case
def failed_disk_fails_again():
    """A disk that fails again on restart is reported at once. A third start without the fault succeeds."""
    with new_server({"preAllocSize": 16 << 10}, environment={"ZOO_FAULT": "sync:30"}) as server:
        server.start()
        acknowledged, _ = load(server)
        assert server.wait_ended() > 0
        server.environment = {"ZOO_FAULT": "sync:1"}
        code, said = server.fails_to_start()
        assert code > 0 and "injected by a test" in said, said
        say_no_panic(said)
        server.environment = {}
        server.start()
        with Client(server) as client:
            assert acknowledged and all(client.get(f"/n{n}") == b"%d" % n * 100 for n in acknowledged)


@case
def fault_variable_is_checked():
    """An invalid ZOO_FAULT is rejected, not ignored."""
    with new_server(environment={"ZOO_FAULT": "write"}) as server:
        code, said = server.fails_to_start()
        assert code == 2 and "ZOO_FAULT" in said, (code, said)


@case
def reserved_blocks_have_no_room():
    """A write to a preallocated segment finds no space, as with copy-on-write. Writes wait or fail, reads continue."""
    with new_server({"preAllocSize": 16 << 10}, environment={"ZOO_FAULT": "full:300"}) as server:
        server.start()
        reader, late, writer, acknowledged = Client(server), Client(server), Client(server), 0
        while acknowledged < REQUESTS_MAX:
            writer.push(Op.CREATE, create_body(f"/n{acknowledged}", b"x", OPEN, 0))
            try:
                _, err, _ = writer.take(2)
            except Gone:
                break
            if err != 0:
                assert err == SYSTEM_ERROR, f"a write was answered with {err}"
                break
            acknowledged += 1
        # The server cannot free any space here, so this response waits for the blocked write.
        late.push(Op.CREATE, create_body("/refused", b"x", OPEN, 0))
        try:
            assert late.take(2)[1] == SYSTEM_ERROR, "the disk is full"
        except Gone as gone:
            assert str(gone) == SILENT, gone
        assert all(reader.get(f"/n{number}") == b"x" for number in range(acknowledged)), "reads go on"
        code, _ = server.stop()
        assert code == 0, f"ended with {code}:\n{server.log_tail()}"
        server.environment = {}
        server.start()
        with Client(server) as client:
            assert all(client.get(f"/n{number}") == b"x" for number in range(acknowledged))
            assert not client.exists("/refused")
            assert client.create("/later") == 0
        server.check_healthy()


@case
def hanging_disk_is_seen():
    """A disk operation that hangs for four seconds is logged and counted in mntr while it hangs, and counted once."""
    config = {"fsync.warningthresholdms": 500, "tickTime": 200}
    with new_server(config, environment={"ZOO_FAULT": "hang:40"}) as server:
        server.start()

        def slow_operations():
            answer = common.servers.four_letters(server.host, server.port, b"mntr").decode()
            line = next(line for line in answer.splitlines() if line.startswith("zk_fsync_threshold_exceed_count"))
            return float(line.split()[1])

        client, sent = Client(server, timeout=20_000), 0
        before = slow_operations()
        try:
            while sent < 200:
                client.push(Op.CREATE, create_body(f"/n{sent}", b"x", OPEN, 0))
                sent += 1
                client.take(1.5)
            raise AssertionError("no write has reached the hanging disk")
        except Gone:
            said = server.log()
        assert "a disk operation has not finished" in said, said[-2000:]
        assert slow_operations() == before + 1, "the operation is counted while it hangs"
        assert client.take()[1] == 0, "it was written after all"
        wait_for("the next write", lambda: client.create("/later") == 0)
        assert slow_operations() == before + 1, "the operation is counted once"
        server.check_healthy()


@case
def session_survives_a_reconnect_during_a_hang():
    """A client that reconnects while the disk hangs keeps its lock, although the hang outlasts its session timeout."""
    config = {"fsync.warningthresholdms": 800, "tickTime": 200, "maxSessionTimeout": 2400}
    with new_server(config, environment={"ZOO_FAULT": "hang:40"}) as server:
        server.start()
        holder, writer = Client(server), Client(server)
        assert holder.create("/lock", flags=1) == 0

        def is_hanging():
            assert holder.exists("/lock")
            writer.push(Op.CREATE, create_body("/n", b"", OPEN, 2))
            with contextlib.suppress(Gone):
                writer.take(0.3)
            return "a disk operation has not finished" in server.log()

        wait_for("a write reaches the hanging disk", is_hanging, every=0)
        # The response to this handshake waits for the disk.
        resumed = Client(server, session=holder.session, password=holder.password)
        assert not resumed.refused and resumed.ask(Op.SYNC, string("/"))[1] == 0 and resumed.exists("/lock")
        server.check_healthy()
