"""`/health/live`, `/health/ready` and `zoo-server status`, in the states that a server can be in.

    tests/py admin.health              all cases
    tests/py admin.health disk stuck   the cases whose names contain one of the words
"""

import contextlib
import ctypes
import fcntl
import glob
import os
import signal
import socket
import subprocess
import sys

from tests.admin.cases import admin_address, run_cases, status, zoo_server
from tests.lib.web import admin_keys, fetch
from tests.faults.common import SYSTEM_ERROR, Client, Op, Skip, mounted, new_server, set_data_body, wait_for
from tests.faults.disk_full import SMALL_SEGMENTS, Promises, fill, give_room
from tests.guides.__main__ import isolation
from tests.lib.ensemble import Ensemble
from tests.lib.servers import free_port, zoo_binary

PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT, WAIT_ALL = 17, 0x4206, 0x4207, 0x40000000
# With short ticks, a thread counts as late after 2 s and as stuck after 5 s.
SHORT_TICKS = {"tickTime": 100, "maxSessionTimeout": 40_000, "preAllocSize": 1024}


def wait_state(server, state, probe="/health/ready"):
    """Waits until the server reports `state`, and returns that response."""
    seen = []

    def reached():
        with contextlib.suppress(ConnectionRefusedError):
            response = fetch(server, probe)
            seen[:] = [response.json()]
            return response if seen[0]["state"] == state else None
    try:
        return wait_for(f"{server.name} is {state}", reached)
    except AssertionError as error:
        raise AssertionError(f"{error}; its last report was {seen}") from None


def expect(server, state, **fields):
    """Waits for `state`. Checks the status of both probes and these fields. Returns the body."""
    live, ready = wait_state(server, state, "/health/live"), wait_state(server, state)
    is_live, is_ready = state != "stuck", state == "serving"
    assert (live.status, ready.status) == (200 if is_live else 503, 200 if is_ready else 503), (live, ready)
    body = ready.json()
    assert body["reason"] and body == body | fields | {"live": is_live, "ready": is_ready}, (body, fields)
    return body


def wait_status(verdict, *addresses):
    """Waits until `zoo-server status` gives this verdict, and returns its output."""
    return wait_for(verdict, lambda: (output := status(*addresses))["verdict"] == verdict and output, every=0.1)


def column(output, key):
    return [server[key] for server in output["servers"]]


def new_ensemble(kinds, observers=(), **config):
    """Its members do not give up on each other while a case runs."""
    ensemble = Ensemble(kinds, observers=observers, config={"initLimit": 120, "syncLimit": 120} | config, label="health")
    for member in ensemble.members.values():
        member.keys.update(admin_keys())
    return ensemble


@contextlib.contextmanager
def frozen(server, thread_name):
    """Stops one thread of the server, as a deadlock would."""
    def name(task):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError), open(f"{task}/comm") as file:
            return file.read().strip()

    def ptrace(request):
        return ctypes.CDLL(None).ptrace(*map(ctypes.c_long, (request, thread, 0, 0))) == 0

    thread = next(int(os.path.basename(task)) for task in glob.glob(f"/proc/{server.pid}/task/*") if name(task) == thread_name)
    if not ptrace(PTRACE_SEIZE):
        raise Skip("ptrace is not permitted")
    assert ptrace(PTRACE_INTERRUPT)
    os.waitpid(thread, WAIT_ALL)
    try:
        yield
    finally:
        ptrace(PTRACE_DETACH)


@contextlib.contextmanager
def blocked_recovery(server):
    """Holds a lease on each log file, so that the server blocks when it opens one."""
    with contextlib.ExitStack() as files:
        for path in glob.glob(f"{server.data_folder}/zoo-1/log.*"):
            fcntl.fcntl(files.enter_context(open(path, "r+b")), fcntl.F_SETLEASE, fcntl.F_WRLCK)
        yield


def standalone():
    """The responses of a healthy server: body, HEAD, other methods and parameters."""
    with new_server(admin_keys()) as server:
        server.start()
        with Client(server) as client:
            zxid = client.ask(Op.SET_DATA, set_data_body("/", b"x", -1))[0]
            body = expect(server, "serving", role="standalone", zxid=hex(zxid), id=None, voters=None, warnings=[])
            assert body["connections"] >= 1, body
        for path in ("/health/live", "/health/ready"):
            head = fetch(server, path, "HEAD")
            assert (head.status, head.body, head.headers["Content-Type"]) == (200, b"", "application/json"), head
            assert head.headers["Cache-Control"] == "no-store"
            post = fetch(server, path, "POST")
            assert (post.status, post.headers["Allow"]) == (405, "GET, HEAD"), post
        assert fetch(server, "/health/ready?allow=electing").status == 400
        both = wait_status("healthy", server.address, admin_address(server))
        assert column(both, "role") == ["standalone"] * 2 and len(set(column(both, "zxid"))) == 1, both


def start_and_stop():
    """A recovering server is live and obeys SIGTERM. A server is not ready while it shuts down."""
    with new_server(admin_keys()) as server:
        server.start()
        server.stop()
        with blocked_recovery(server):
            server.spawn()
            expect(server, "starting", role=None, zxid=None)
            assert fetch(server, "/health/ready", "HEAD").status == 503
            output = status(admin_address(server))
            assert (output["verdict"], output["reason"]) == ("unavailable", "the server is loading its data"), output
            assert server.stop()[0] == 0
            server.spawn()
            expect(server, "starting")
        expect(server, "serving")
        with frozen(server, "zoo-log"):
            server.process.terminate()
            expect(server, "stopping")
        assert server.wait_ended() == 0


def stuck_thread():
    """A blocked shard first fails the readiness probe and then the liveness probe. Both recover with it."""
    with new_server(admin_keys() | SHORT_TICKS | {"zoo.shards": 2}) as server:
        server.start()
        with frozen(server, "zoo-shard-1"):
            expect(server, "unresponsive")
            expect(server, "stuck")
        expect(server, "serving")


def hanging_disk():
    """The server is live, but not ready while a sync hangs."""
    with new_server(admin_keys() | SHORT_TICKS, environment={"ZOO_FAULT": "hang:40"}) as server:
        server.start()
        client = Client(server)

        def hangs():
            client.push(Op.SET_DATA, set_data_body("/", b"x", -1))
            return fetch(server, "/health/ready").json()["state"] == "disk_hanging"
        wait_for("the disk hangs", hangs)
        expect(server, "disk_hanging")
        expect(server, "serving")


def full_disk():
    """The server stays ready, because it serves reads. It reports a warning, and `status` says degraded."""
    with mounted("tmpfs", 96) as disk, new_server(admin_keys() | SMALL_SEGMENTS | {"dataDir": f"{disk}/data"}) as server:
        server.start()
        client = Client(server)
        fill(disk)
        Promises().write_until_refused(client, 500_000)
        assert client.create("/more", bytes(500_000)) == SYSTEM_ERROR
        wait_for("a warning", lambda: expect(server, "serving")["warnings"] == ["the disk is full"])
        assert "the disk is full" in wait_status("degraded", admin_address(server))["reason"]
        give_room(disk)
        wait_status("healthy", admin_address(server))


def ensemble_loses_its_quorum():
    """Election, all roles, expired leases, one voter down and no quorum, through admin ports and client ports."""
    with new_ensemble(["zoo"] * 4, observers={4}) as ensemble:
        members = list(ensemble.members.values())
        admin, clients = [admin_address(member) for member in members], [member.address for member in members]
        ensemble.spawn([1])
        expect(ensemble[1], "electing", role=None, id=1, leader=None, voters=3)
        leader = ensemble[ensemble.start([2, 3, 4])]
        followers = [member for member in members[:3] if member is not leader]
        roles = ["leader" if member is leader else "follower" for member in members[:3]] + ["observer"]
        for member, role in zip(members, roles):
            expect(member, "serving", role=role, id=member.identity, leader=leader.identity, voters=3)
        for addresses in (admin, clients):
            output = wait_status("healthy", *addresses)
            assert (column(output, "role"), column(output, "id")) == (roles, [1, 2, 3, 4]), output
            assert (output["voters"], output["reason"]) == (3, "3 of 3 voters are in the quorum"), output

        ensemble.pause(leader.identity)
        expect(followers[0], "lease_expired", role="follower")
        expect(ensemble[4], "lease_expired", role="observer")
        ensemble.resume(leader.identity)
        wait_status("healthy", *admin)
        ensemble.pause(*(member.identity for member in followers))
        expect(leader, "lease_expired", role="leader")
        assert status(admin_address(leader))["verdict"] == "unavailable"
        ensemble.resume(*(member.identity for member in followers))
        wait_status("healthy", *admin)

        ensemble.kill(followers[0].identity)
        for address in (admin_address(leader), leader.address):
            assert wait_status("degraded", address)["reason"] == "only 2 of 3 voters are in the quorum"
        table = wait_for("degraded", lambda: (done := zoo_server("status", *admin)).returncode == 1 and done.stdout).splitlines()
        assert table[0].split() == ["SERVER", "ID", "ROLE", "STATE", "ZXID", "CLIENTS", "IO", "NOTE"], table
        assert table[followers[0].identity].split()[3:] == ["unreachable", "-", "-", "-", "connection", "refused"], table
        assert table[leader.identity].split()[1:3] == [str(leader.identity), "leader"], table
        assert table[-1].startswith("degraded: only 2 of 3 voters"), table

        ensemble.kill(leader.identity)
        expect(followers[1], "electing", role=None)
        for addresses in (admin, clients):
            assert wait_status("unavailable", *addresses)["reason"].startswith("no quorum; 2 of 4 servers responded")


def special_modes():
    """With leaderServes=no and in read-only mode, a member is ready only if the probe allows that state."""
    with new_ensemble(["zoo"] * 3, **{"leaderServes": "no", "readonlymode.enabled": "true"}) as ensemble:
        ensemble.spawn([1])
        expect(ensemble[1], "read_only", role=None)
        assert wait_state(ensemble[1], "read_only", "/health/ready?allow=leader_only,read_only").status == 200
        assert wait_state(ensemble[1], "read_only", "/health/ready?allow=leader_only").status == 503
        output = status(ensemble[1].address)
        assert (output["verdict"], column(output, "state")) == ("unavailable", ["read_only"]), output
        ensemble.spawn([2, 3])
        output = wait_status("healthy", *map(admin_address, ensemble.members.values()))
        leader = ensemble[output["servers"][0]["leader"]]
        expect(leader, "leader_only", role="leader")
        assert wait_state(leader, "leader_only", "/health/ready?allow=leader_only").status == 200


def synchronization():
    """A member whose connection to the leader stalls is live, but not ready."""
    with new_ensemble(["zoo"] * 3) as ensemble, socket.create_server(("127.0.0.1", free_port())) as silent:
        leader = ensemble.start([1, 2])
        quorum_port = f":{ensemble.network.ports[leader][1]}:"
        ensemble[3].extra_lines = [line.replace(quorum_port, f":{silent.getsockname()[1]}:") for line in ensemble[3].extra_lines]
        ensemble.spawn([3])
        expect(ensemble[3], "synchronizing", role=None, leader=leader)
        expect(ensemble[leader], "serving", synced_voters=2)


def status_of_apache():
    """`status` understands both ports of an Apache member, with and without a quorum."""
    with new_ensemble(["zoo", "apache"]) as ensemble:
        apache = ensemble[2]
        apache.class_path += ":/usr/share/java/servlet-api.jar"
        ensemble.start()
        for address in (apache.address, admin_address(apache)):
            output = wait_status("healthy", address)
            assert (column(output, "id"), column(output, "role"), output["voters"]) == ([2], [apache.mode()], 2), output
            assert apache.mode() != "leader" or column(output, "synced_voters") == [2], output
        ensemble.kill(1)
        for address in (apache.address, admin_address(apache)):
            wait_for("Apache stops serving", lambda: column(status(address), "state") == ["not_serving"], every=0.1)


def status_without_a_server():
    """A silent port, a closed port and invalid arguments."""
    with socket.create_server(("127.0.0.1", free_port())) as silent:
        output = status(f"127.0.0.1:{silent.getsockname()[1]}", timeout_ms=200)
    assert (output["reason"], column(output, "reason")) == ("no server responds", ["no response in time"]), output
    assert column(status(f"127.0.0.1:{free_port()}"), "reason") == ["connection refused"]
    for arguments in (["host:port"], ["--timeout", "0"], ["--cacert", "/no/such.pem", "host"]):
        done = zoo_server("status", *arguments)
        assert (done.returncode, done.stdout) == (2, "") and done.stderr, done
    assert "expected HOST:PORT" in zoo_server("status", "http://host:8080").stderr


def status_of_the_local_server():
    """Without arguments, `status` finds a server on the default ports, with or without its admin server."""
    if not (prefix := isolation()):
        raise Skip("the default ports need a network namespace")
    script = 'cd "$1"; "$0" run -D "$2" >/dev/null & trap "kill $!; wait" EXIT; for _ in $(seq 400); do "$0" status && exit; sleep 0.1; done'
    for setting, port in (("admin.enableServer=true", 8080), ("admin.enableServer=false", 2181)):
        with new_server() as place:
            done = subprocess.run([*prefix, "bash", "-c", script, os.path.abspath(zoo_binary()), place.folder, setting],
                                  capture_output=True, text=True)
        row, _, verdict = done.stdout.splitlines()[-3:]
        assert row.startswith(f"127.0.0.1:{port} ") and verdict == "healthy: the server serves clients", done


if __name__ == "__main__":
    signal.signal(signal.SIGIO, signal.SIG_IGN)  # sent when the server opens a file of `blocked_recovery`
    sys.exit(run_cases([status_of_apache, ensemble_loses_its_quorum, stuck_thread, hanging_disk, special_modes, standalone, start_and_stop,
                        full_disk, synchronization, status_without_a_server, status_of_the_local_server]))
