"""`/health/live`, `/health/ready` and `zoo-server status`, in the states that a server can be in."""

import contextlib
import signal
import socket
import subprocess

import pytest

from tests.system.admin.stalls import SHORT_TICKS, blocked_recovery, frozen
from tests.system.lib.client import Client
from tests.system.lib.commands import private_loopback, status, zoo_server
from tests.system.lib.frames import Op, set_data_body
from tests.system.lib.servers import free_port, spawn_child, zoo_binary
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for
from tests.system.lib.web import admin_address, admin_keys, fetch

# A busy machine must cause neither an election nor a warning about the disk.
PATIENT = {"initLimit": 120, "syncLimit": 120, "fsync.warningthresholdms": 600_000}


def wait_state(server, state, probe="/health/ready"):
    """Waits until the server reports `state`, and returns that response."""
    seen = []

    def reached():
        with contextlib.suppress(ConnectionRefusedError):
            response = fetch(server, probe)
            seen[:] = [response.json()]
            return response if seen[0]["state"] == state else None

    return wait_for(lambda: f"{server.name} is {state}; its last report was {seen}", reached)


def expect(server, state, **fields):
    """Waits for `state`. Checks the status of both probes and these fields. Returns the body."""
    live, ready = wait_state(server, state, "/health/live"), wait_state(server, state)
    is_live, is_ready = state != "stuck", state == "serving"
    assert (live.status, ready.status) == (200 if is_live else 503, 200 if is_ready else 503), (live, ready)
    body = ready.json()
    assert body["reason"] and body == body | fields | {"live": is_live, "ready": is_ready}, (body, fields)
    return body


def wait_status(verdict, *addresses, **options):
    """Waits until `zoo-server status` gives this verdict, and returns its output."""
    return wait_for(verdict, lambda: (output := status(*addresses, **options))["verdict"] == verdict and output, every=0.1)


def column(output, key):
    return [server[key] for server in output["servers"]]


@pytest.fixture
def patient_ensemble(new_ensemble):
    """Creates ensembles with admin ports, whose members do not give up on each other while a test runs."""

    def new(kinds, observers=(), **config):
        ensemble = new_ensemble(kinds, observers=observers, config=PATIENT | config)
        for member in ensemble.members.values():
            member.keys.update(admin_keys())
        return ensemble

    return new


def test_standalone(start_admin):
    """The responses of a healthy server: body, HEAD, other methods and parameters."""
    server = start_admin(PATIENT)
    with Client(server) as client:
        zxid = client.ask(Op.SET_DATA, set_data_body("/", b"x", -1))[0]
        body = expect(server, "serving", role="standalone", zxid=hex(zxid), id=None, voters=None, warnings=[])
        assert body["connections"] >= 1, body
    for path in ("/health/live", "/health/ready"):
        head = fetch(server, path, "HEAD")
        assert (head.status, head.body, head.headers["Content-Type"]) == (200, b"", "application/json"), head
        assert head.headers["Cache-Control"] == "no-store"
        post = fetch(server, path, "POST")
        assert (post.status, post.headers["Allow"]) == (405, "GET, HEAD, OPTIONS"), post
    assert fetch(server, "/health/ready?allow=electing").status == 400
    both = wait_status("healthy", server.address, admin_address(server))
    assert column(both, "role") == ["standalone"] * 2 and len(set(column(both, "zxid"))) == 1, both


def test_start_and_stop(start_admin):
    """A recovering server is live and obeys SIGTERM. A server is not ready while it shuts down."""
    server = start_admin()
    with blocked_recovery(server):
        server.spawn()
        expect(server, "starting", role=None, zxid=None)
        assert fetch(server, "/health/ready", "HEAD").status == 503
        output = status(admin_address(server))
        assert (output["verdict"], output["reason"]) == ("unavailable", "the server is starting; its log shows what it does"), output
        assert server.stop()[0] == 0
        server.spawn()
        expect(server, "starting")
    expect(server, "serving")
    with frozen(server, "zoo-log"):
        server.send_signal(signal.SIGTERM)
        expect(server, "stopping")
    assert server.wait_ended() == 0


@pytest.mark.system
def test_stuck_thread(start_admin):
    """A blocked shard first fails the readiness probe and then the liveness probe. Both recover with it."""
    server = start_admin(SHORT_TICKS | {"zoo.shards": 2})
    with frozen(server, "zoo-shard-1"):
        expect(server, "unresponsive")
        expect(server, "stuck")
    expect(server, "serving")


@pytest.mark.system
def test_ensemble_loses_its_quorum(patient_ensemble):
    """Election, all roles, expired leases, one voter down and no quorum, through admin ports and client ports."""
    ensemble = patient_ensemble(["zoo"] * 4, observers={4})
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
    expect(followers[0], "lease_overdue", role="follower")
    expect(ensemble[4], "lease_overdue", role="observer")
    ensemble.resume(leader.identity)
    wait_status("healthy", *admin)
    ensemble.pause(*(member.identity for member in followers))
    expect(leader, "lease_overdue", role="leader")
    assert status(admin_address(leader), options=["--alone"])["verdict"] == "unavailable"
    assert status(admin_address(leader))["verdict"] == "unknown", "the others may have elected a new leader"
    ensemble.resume(*(member.identity for member in followers))
    wait_status("healthy", *admin)

    ensemble.kill(followers[0].identity)
    for address in (admin_address(leader), leader.address):
        assert wait_status("degraded", address)["reason"] == "only 2 of 3 voters are in the quorum"
    table = wait_for(
        "degraded", lambda: (done := zoo_server("status", "--server", ",".join(admin))).returncode == 1 and done.stdout
    ).splitlines()
    assert table[0].split() == ["SERVER", "ID", "ROLE", "STATE", "TRUST", "ZXID", "CLIENTS", "QUOTA", "IO", "NOTE"], table
    assert table[followers[0].identity].split()[3:] == ["unreachable", "-", "-", "-", "-", "-", "connection", "refused"], table
    assert table[leader.identity].split()[1:3] == [str(leader.identity), "leader"], table
    assert table[-1].startswith("degraded: only 2 of 3 voters"), table

    ensemble.kill(leader.identity)
    expect(followers[1], "electing", role=None)
    for addresses in (admin, clients):
        assert wait_status("unavailable", *addresses)["reason"] == "only 1 of 3 voting servers is reachable, and 2 are needed"


def can_stop(identity, *addresses, options=()):
    return zoo_server("status", "--timeout", "30s", "--can-stop", str(identity), *options, "--server", ",".join(addresses)).returncode


@pytest.mark.system
def test_status_finds_the_other_members(patient_ensemble):
    """One address is enough, also with the default whitelist. Without a way to ask the others, the verdict is `unknown`."""
    ensemble = patient_ensemble(["zoo"] * 4, observers={4})
    members = list(ensemble.members.values())
    for member in members[:3]:
        member.keys["admin.console.members"] = ",".join(f"{one.identity}=http://{admin_address(one)}" for one in members)
    leader = ensemble[ensemble.start()]
    one, other = [member for member in members[:3] if member is not leader]
    output = wait_status("healthy", admin_address(one))
    assert {server["id"] for server in output["others"]} == {1, 2, 3, 4} - {one.identity}, output
    for address in (admin_address(ensemble[4]), ensemble[4].address):
        assert status(address)["verdict"] == "unknown" and status(address, options=["--alone"])["verdict"] == "healthy"
    assert [can_stop(identity, admin_address(one)) for identity in (1, 2, 3, 4, 5)] == [0, 0, 0, 0, 2]
    assert [can_stop(leader.identity, member.address) for member in (one, ensemble[4])] == [0, 4]

    ensemble.kill(4)
    assert "is unreachable" in status(admin_address(leader))["reason"]
    ensemble.kill(other.identity)
    assert [can_stop(member.identity, admin_address(one)) for member in (leader, one, other, ensemble[4])] == [1, 1, 0, 0]
    assert can_stop(one.identity, admin_address(one), options=["--wait", "1s"]) == 1
    other.keys |= {"4lw.commands.whitelist": "srvr", "admin.enableServer": "false"}  # so only a session tells its id
    waiting = spawn_child(
        [zoo_binary(), "status", "--can-stop", str(one.identity), "--wait", "--server", f"{one.address},{other.address}"],
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    assert "must not stop" in waiting.stderr.readline()
    ensemble.spawn([other.identity, 4])
    assert "can stop: a quorum remains" in waiting.communicate(timeout=WAIT_SECONDS_MAX)[0] and waiting.returncode == 0
    assert column(wait_status("healthy", *(member.address for member in members)), "id") == [1, 2, 3, 4]
    # The leader still counts a paused member.
    ensemble.pause(other.identity)
    for addresses in ([admin_address(leader)], [member.address for member in members]):
        assert zoo_server("status", "--can-stop", str(one.identity), "--server", ",".join(addresses)).returncode != 0
    ensemble.resume(other.identity)


@pytest.mark.full
def test_can_stop_judges_by_the_list_of_the_leader(patient_ensemble):
    """Members 4 and 5 have joined with a longer list, which the others do not have yet. So their votes do not count."""
    ensemble = patient_ensemble(["zoo"] * 5)
    members = list(ensemble.members.values())
    for member in members:
        member.keys["admin.console.members"] = ",".join(f"{one.identity}=http://{admin_address(one)}" for one in members)
    ensemble.edit([1, 2, 3], [1, 2, 3])
    one, other = {1, 2, 3} - {ensemble.start([1, 2, 3])}
    ensemble.spawn([4, 5])
    ensemble.wait("all serve", lambda: all(ensemble.modes().values()))
    addresses = [admin_address(member) for member in members]
    questions = (addresses, addresses[::-1], addresses[3:])
    wait_for("the member can stop", lambda: [can_stop(one, *named) for named in questions] == [0, 0, 0])
    ensemble.stop(other)
    assert [can_stop(one, *named) for named in questions] == [1, 1, 1]


def test_special_modes(patient_ensemble):
    """With leaderServes=no and in read-only mode, a member is ready only if the probe allows that state."""
    ensemble = patient_ensemble(["zoo"] * 3, **{"leaderServes": "no", "readonlymode.enabled": "true"})
    ensemble.spawn([1])
    expect(ensemble[1], "read_only", role=None)
    assert wait_state(ensemble[1], "read_only", "/health/ready?allow=leader_only,read_only").status == 200
    assert wait_state(ensemble[1], "read_only", "/health/ready?allow=leader_only").status == 503
    output = status(*(member.address for member in ensemble.members.values()))
    assert (output["verdict"], column(output, "state")[0]) == ("unavailable", "read_only"), output
    ensemble.spawn([2, 3])
    output = wait_status("healthy", *map(admin_address, ensemble.members.values()))
    leader = ensemble[output["servers"][0]["leader"]]
    expect(leader, "leader_only", role="leader")
    assert wait_state(leader, "leader_only", "/health/ready?allow=leader_only").status == 200


def test_synchronization(patient_ensemble, cleanup):
    """A member whose connection to the leader stalls is live, but not ready."""
    ensemble = patient_ensemble(["zoo"] * 3)
    silent = cleanup.enter_context(socket.create_server(("127.0.0.1", free_port())))
    leader = ensemble.start([1, 2])
    quorum_port = f":{ensemble.network.ports[leader][1]}:"
    ensemble[3].extra_lines = [line.replace(quorum_port, f":{silent.getsockname()[1]}:") for line in ensemble[3].extra_lines]
    ensemble.spawn([3])
    expect(ensemble[3], "synchronizing", role=None, leader=leader)
    expect(ensemble[leader], "serving", synced_voters=2)
    output = status(*map(admin_address, ensemble.members.values()))
    assert output["verdict"] == "degraded" and "gets no answer from the leader's quorum port" in output["reason"], output
    assert output["servers"][2]["wait_cause"] == "no_link" and f"quorum port of server {leader}" in output["servers"][2]["remedy"], output


@pytest.mark.apache
def test_status_of_apache(patient_ensemble):
    """`status` understands both ports of an Apache member, with and without a quorum."""
    # A cold JVM may open its quorum port after our member has given up. The next election then begins after initLimit.
    ensemble = patient_ensemble(["zoo", "apache"], initLimit=40)
    apache = ensemble[2]
    apache.class_path += ":/usr/share/java/servlet-api.jar"
    ensemble.start(seconds_max=120)
    for address in (apache.address, admin_address(apache)):
        output = wait_status("healthy", address, options=["--alone"])
        assert (column(output, "id"), column(output, "role"), output["voters"]) == ([2], [apache.mode()], 2), output
        assert apache.mode() != "leader" or column(output, "synced_voters") == [2], output
    ensemble.kill(1)
    for address in (apache.address, admin_address(apache)):
        wait_for("Apache stops serving", lambda: column(status(address), "state") == ["not_serving"], every=0.1)


def test_status_without_a_server():
    """A silent port, a closed port and invalid arguments."""
    with socket.create_server(("127.0.0.1", free_port())) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        output = status(address, options=["--alone"], timeout_ms=200)
        assert (output["reason"], column(output, "reason")) == ("no server responds", ["no response in time"]), output
        # It may be one frozen member of an ensemble that serves.
        output = status(address, options=["--can-stop", "1"], timeout_ms=200)
        assert (output["verdict"], output["can_stop"]["answer"]) == ("unknown", None), output
        assert "may be frozen" in column(status(address, timeout_ms=200), "reason")[0]
        closed = [f"127.0.0.1:{free_port()}" for _ in range(2)]
        verdicts = [status(address, *closed[:count], timeout_ms=200)["verdict"] for count in range(3)]
        assert verdicts == ["unknown", "unknown", "unavailable"]
    assert status(closed[0], options=["--can-stop", "1"])["can_stop"]["answer"] is None
    assert column(status(f"127.0.0.1:{free_port()}"), "reason") == ["connection refused"]
    for arguments in (
        ["--server", "host:port"],
        ["--timeout", "0"],
        ["--cacert", "/no/such.pem"],
        ["--no-hostname-check"],
        ["--kerberos", "--auth", "sasl:a:b"],
    ):
        done = zoo_server("status", *arguments)
        assert (done.returncode, done.stdout) == (2, "") and done.stderr, done
    assert "client.secrue" in zoo_server("status", "--server", "127.0.0.1:1", "-D", "client.secrue=true").stderr
    assert "expected HOST:PORT" in zoo_server("status", "--server", "http://host:8080").stderr


@pytest.mark.parametrize(
    "setting, port", [("clientPort=2182", 8080), ("admin.enableServer=false", 2181)], ids=["admin_port", "client_port"]
)
@pytest.mark.iproute2
def test_status_of_the_local_server(tmp_path, setting, port):
    """Without arguments, `status` finds a server on either of the default ports."""
    if not (prefix := private_loopback()):
        pytest.skip("the default ports need a network namespace")
    script = (
        'cd "$1"; "$0" run -D "$2" -D fsync.warningthresholdms=600000 >/dev/null & trap "kill $!; wait" EXIT; '
        'for _ in $(seq 400); do "$0" status && exit; sleep 0.1; done'
    )
    done = subprocess.run([*prefix, "bash", "-c", script, zoo_binary(), tmp_path, setting], capture_output=True, text=True)
    row, _, verdict = done.stdout.splitlines()[-3:]
    assert row.startswith(f"127.0.0.1:{port} ") and verdict == "healthy: ready", done
