"""`zoo-server status` gives one verdict however it is asked, and claims only what it has seen."""

import json
import os
import shutil
import socket
import socketserver
import subprocess
import threading

import pytest

from tests.system.backup.helpers import start_without_store
from tests.system.clients.credentials import sasl_keys
from tests.system.lib.client import OK, Client, Gone
from tests.system.lib.clocks import DAY, Clock
from tests.system.lib.commands import client_port_status, private_loopback, status, zoo_server
from tests.system.lib.disks import SMALL_SEGMENTS, fill, give_room
from tests.system.lib.servers import NETTY_CLASS_PATH, free_port, zoo_binary
from tests.system.lib.wait import wait_for
from tests.system.lib.web import admin_address, admin_keys, fetch

HARMFUL = ("recover", "initialize", "discard", "Start the voters", "restore")


def table(*addresses, options=()):
    return zoo_server("status", "--timeout", "30s", *options, "--server", ",".join(addresses)).stdout


def admitted(server):
    """A client of a server with a limit on connections."""

    def connect():
        try:
            return Client(server)
        except Gone, OSError:  # The connection of an earlier question may still count.
            return None

    return wait_for("a client", connect)


def certificates(folder, *options, **more):
    """The keys of a TLS port, and the options of its client."""
    zoo_server("certs", "127.0.0.1", "operator", "--out", folder, *options, check=True, **more)
    keys = {"ssl.keyStore.location": folder / "127.0.0.1/member.pem", "ssl.trustStore.location": folder / "ca.pem"}
    keys |= {"secureClientPort": free_port(), "secureClientPortAddress": "127.0.0.1"}
    return keys, ["--cacert", str(folder / "ca.pem"), "--cert", str(folder / "operator/member.pem")]


@pytest.mark.parametrize("has_admin_port", [True, False])
def test_every_port_shows_a_failing_backup(new_server, tmp_path, has_admin_port):
    keys, tls = certificates(tmp_path / "ca")
    (tmp_path / "file").touch()
    keys |= {"zoo.backup.store": tmp_path / "file/store", "zoo.backup.interval": "1s", "4lw.commands.whitelist": "srvr"}
    server = start_without_store(new_server(keys | (admin_keys() if has_admin_port else {"admin.enableServer": "false"})))
    wait_for("the backup fails", lambda: "backup_late" in server.four_letters("srvr"))
    answers = [status(server.address), status(f"127.0.0.1:{server.secure_port}", options=tls), client_port_status(server)]
    for answer in answers + [status(admin_address(server))] if has_admin_port else answers:
        assert answer["verdict"] == "degraded" and answer["servers"][0]["backup"]["error"] in answer["reason"], answer


@pytest.mark.parametrize("kind", ["zoo", pytest.param("apache", marks=pytest.mark.apache)])
def test_tls_is_blamed_only_on_a_tls_port(start_server, tmp_path, kind):
    keys, _ = certificates(tmp_path)
    netty = {"serverCnxnFactory": "org.apache.zookeeper.server.NettyServerCnxnFactory"}
    server = start_server(
        keys | {"maxClientCnxns": 2} | (netty if kind == "apache" else {}), kind=f"apache@{NETTY_CLASS_PATH}" if kind == "apache" else kind
    )
    answer = status(f"127.0.0.1:{server.secure_port}")
    assert answer["verdict"] == "unknown" and "requires TLS" in answer["servers"][0]["reason"], answer

    with admitted(server), admitted(server):
        answer = status(server.address)
        assert answer["verdict"] == "unknown" and "TLS" not in answer["servers"][0]["reason"], answer


@pytest.mark.namespaces
@pytest.mark.system
def test_advice_follows_from_all_members(new_ensemble):
    ensemble = new_ensemble(network="namespaces")
    for member in ensemble.members.values():
        member.keys |= admin_keys() | {"admin.serverAddress": member.host, "admin.serverPort": 8080}
    ensemble.start()
    assert Client(ensemble[1]).create("/a").err == OK
    everyone = [member.address for member in ensemble.members.values()]

    def advice(own_remedy, *addresses):
        ensemble.wait("the member waits", lambda: own_remedy in ensemble[3].figures().get("zk_wait_remedy", ""))
        text = table(*addresses)
        assert not [word for word in HARMFUL if word in text.replace("recovering", "")], text
        return text

    # A closed port of a member that answers on its other one is no reason to start it.
    ensemble[2].keys["admin.enableServer"] = "false"
    ensemble.stop(2)
    ensemble.start([2])
    text = table(everyone[0], f"{ensemble[2].host}:8080")
    assert f"the member answers at {everyone[1]}" in text and "\nunknown: " in text and "start it" not in text, text

    ensemble.cut({3}, {1, 2})
    ensemble.wait("the others serve", lambda: {ensemble[1].mode(), ensemble[2].mode()} == {"leader", "follower"})
    for own_remedy in ("recover", "initialize"):
        text = advice(own_remedy, *everyone)
        assert "The other members have a leader" in text and "\ndegraded: " in text, text
        assert "\ndegraded: " in advice(own_remedy, everyone[2])
        # On its own machine, the silence of the others proves nothing.
        command = ensemble.network.wrap(3, [zoo_binary(), "status", "--timeout", "2s", "--server", everyone[2]])
        done = subprocess.run(command, capture_output=True, text=True)
        assert done.returncode == 4 and "`initialize`" not in done.stdout and "zoo-server recover" not in done.stdout, done
        ensemble.kill(3)
        ensemble.wipe(3)
        ensemble.spawn([3])

    ensemble.cut({1}, {2})
    ensemble.wait("nobody serves", lambda: all("has no leader" in ensemble[each].figures().get("zk_wait_reason", "") for each in (1, 2)))
    text = advice("initialize", *everyone)
    assert "Enough voters are running" in text and "\nunavailable: " in text, text
    ensemble.kill(1, 2)
    assert "Start the voters that are down" in table(*everyone)


@pytest.mark.apache
@pytest.mark.namespaces
@pytest.mark.system
@pytest.mark.parametrize(
    ("first", "keys"),
    [("zoo", {"4lw.commands.whitelist": "srvr,mntr"}), ("apache", {"4lw.commands.whitelist": "*", "localSessionsEnabled": "true"})],
    ids=["mixed", "local-sessions"],
)
def test_apaches_claim_to_serve_is_tried(new_ensemble, first, keys):
    """Apache's members notice a silent network only after `syncLimit`, which this test never reaches."""
    ensemble = new_ensemble([first, "apache", "apache"], network="namespaces", config=keys | {"syncLimit": 600, "zoo.failover": "60s"})
    leader = ensemble.start([2, 3])
    ensemble.start([1])
    follower, everyone = 5 - leader, [member.address for member in ensemble.members.values()]
    ensemble.wait("all is well", lambda: status(*everyone)["verdict"] == "healthy")

    ensemble.cut({follower}, {1, leader})
    answer = status(*everyone, timeout_ms=5000)
    assert answer["verdict"] == "degraded" and answer["servers"][follower - 1]["state"] == "lease_overdue", answer
    assert "\nserver 1 can stop" not in zoo_server("status", "--can-stop", "1", "--server", everyone[0]).stdout

    ensemble.cut({1}, {leader})
    assert status(*everyone, timeout_ms=2000)["verdict"] in ("unavailable", "unknown")
    assert [ensemble[leader].mode(), ensemble[follower].mode()] == ["leader", "follower"]


@pytest.mark.apache
@pytest.mark.system
def test_the_trial_logs_in_and_leaves_no_session(new_ensemble, tmp_path):
    keys = sasl_keys(tmp_path) | {"sessionRequireClientSASLAuth": "true", "4lw.commands.whitelist": "*"}
    ensemble = new_ensemble(["apache"] * 3, config=keys)
    leader = ensemble[ensemble.start()]
    everyone = [member.address for member in ensemble.members.values()]
    ensemble.wait("all is well", lambda: status(*everyone, options=["--auth", "sasl:jack:secret"])["verdict"] == "healthy")
    assert int(leader.mntr()["zk_global_sessions"]) == 0 and "Zxid: 0x100000000\n" not in leader.four_letters("srvr")
    assert not any("authentication scheme" in member.log() for member in ensemble.members.values())


@pytest.mark.namespaces
def test_no_member_may_stop_right_after_a_silent_cut(new_ensemble):
    ensemble = new_ensemble(network="namespaces", config={"tickTime": 20_000, "zoo.failover": 0})
    leader = ensemble.start()
    cut, other = set(ensemble.ids) - {leader}

    def may_stop():
        return zoo_server("status", "--can-stop", str(other), "--timeout", "2s", "--server", ensemble[leader].address).returncode == 0

    ensemble.wait("all is well", may_stop)
    ensemble.cut({cut}, {leader, other})
    assert not may_stop()


def test_no_report_grows_old_while_a_silent_server_is_waited_for(cleanup):
    answers = [b"Zookeeper version: 3.9.3\nZxid: 0x1\nMode: standalone\nNode count: 5\n"]

    def answer(connection, *_):
        connection.recv(100)
        connection.sendall(answers.pop() if answers else b"This ZooKeeper instance is not currently serving requests\n")

    failing = cleanup.enter_context(socketserver.TCPServer(("127.0.0.1", 0), answer))
    threading.Thread(target=failing.serve_forever, args=[0.05]).start()
    cleanup.callback(failing.shutdown)
    silent = cleanup.enter_context(socket.create_server(("127.0.0.1", 0)))
    said = status(*(f"127.0.0.1:{each.getsockname()[1]}" for each in (failing.socket, silent)), options=["--alone"], timeout_ms=3000)
    assert (said["verdict"], said["servers"][0]["state"]) == ("unavailable", "not_serving"), said


def test_a_named_member_that_cannot_be_asked_does_not_count_for_a_stop(new_ensemble, cleanup):
    """The leader knows that the member follows, but not its warnings."""
    ensemble = new_ensemble()
    leader = ensemble.start()
    follower = min(set(ensemble.ids) - {leader})
    closing = cleanup.enter_context(socketserver.TCPServer(("127.0.0.1", 0), lambda *_: None))
    threading.Thread(target=closing.serve_forever, args=[0.05]).start()
    cleanup.callback(closing.shutdown)
    ensemble.wait("all voters follow", lambda: ensemble[leader].figures().get("zk_synced_followers") == "2")
    named = ensemble[leader].address, ensemble[follower].address, f"127.0.0.1:{closing.server_address[1]}"
    assert f"server {follower} must not stop" in table(*named, options=["--can-stop", str(follower)])


def test_a_member_that_runs_standalone_may_stop_but_carries_no_quorum(new_ensemble, server):
    ensemble = new_ensemble()
    ensemble.start([1, 2])
    named = ensemble[1].address, ensemble[2].address, server.address
    assert [f"\nserver {each} can stop" in table(*named, options=["--can-stop", str(each)]) for each in (1, 2, 3)] == [False, False, True]
    assert "has no replica" in table(server.address, options=["--can-stop", "1"])


def test_a_stopped_member_has_one_row(new_ensemble):
    """The others know only its admin port, and the operator names its client port."""
    ensemble, port = new_ensemble(network="hosts"), free_port()
    for member in ensemble.members.values():
        member.keys |= admin_keys() | {"admin.serverAddress": member.host, "admin.serverPort": port}
    ensemble.start([1, 2])
    answer = status(*(ensemble[each].address for each in (1, 2)), f"{ensemble[3].host}:{free_port()}")
    assert [server["id"] for server in answer["servers"]] == [1, 2, 3], answer


def test_the_leaders_member_list_counts(new_ensemble):
    ensemble = new_ensemble()
    for member in ensemble.members.values():
        member.keys |= admin_keys()
    member, ports = ensemble[3], [free_port() for _ in range(6)]
    member.keys["admin.console.members"] = ",".join(f"{each}=http://{admin_address(ensemble[each])}" for each in (1, 2))
    strangers = ["server.4=127.0.0.1:{}:{};127.0.0.1:{}".format(*ports[:3]), "server.5=127.0.0.1:{}:{};127.0.0.1:{}".format(*ports[3:])]
    member.extra_lines = [*member.extra_lines, *strangers]
    ensemble.start([1, 2])
    ensemble.spawn([3])
    ensemble.wait("the member has joined", member.serves)
    wait_for("its own list no longer counts", lambda: status(member.address)["verdict"] == "healthy")
    answer = status(member.address)
    assert sorted(other["id"] for other in answer["others"]) == [1, 2], answer


@pytest.mark.mounts
@pytest.mark.system
def test_full_followers_make_the_ensemble_unavailable(mount, new_ensemble):
    # A purge would free the disks again.
    ensemble = new_ensemble(config=SMALL_SEGMENTS | {"autopurge.purgeInterval": 0})
    disks = {identity: mount("tmpfs", 96) for identity in ensemble.ids}
    for identity, member in ensemble.members.items():
        member.keys["dataLogDir"] = f"{disks[identity]}/log"
    leader = ensemble.start()
    client, everyone = Client(ensemble[leader]), [member.address for member in ensemble.members.values()]
    followers = [disk for identity, disk in disks.items() if identity != leader]
    for disk in followers:
        fill(disk)
    wait_for("a refusal", lambda: client.set("/", os.urandom(500_000)).err != OK)
    wait_for(lambda: table(*everyone), lambda: status(*everyone)["verdict"] == "unavailable")
    assert status(ensemble[leader].address)["verdict"] == "unavailable"
    for disk in followers:
        give_room(disk)
    wait_for(lambda: table(*everyone), lambda: status(*everyone)["verdict"] == "healthy")


@pytest.mark.cc
def test_an_expired_certificate_is_named_without_a_flood(new_ensemble, tmp_path):
    clock = Clock(tmp_path)
    certificates(tmp_path / "ca")
    shutil.copy(tmp_path / "ca/127.0.0.1/member.pem", tmp_path / "valid.pem")
    clock.set(-2 * DAY)
    certificates(tmp_path / "ca", "--valid-for", "1d", env=os.environ | clock.environment)
    ensemble = new_ensemble(config={"sslQuorum": "true", "ssl.quorum.trustStore.location": tmp_path / "ca/ca.pem"})
    for identity, member in ensemble.members.items():
        store = tmp_path / ("ca/127.0.0.1/member.pem" if identity == 3 else "valid.pem")
        member.keys |= admin_keys() | {"ssl.quorum.keyStore.location": store}
    ensemble.start([1, 2])
    ensemble.spawn([3])
    member = ensemble[3]
    ensemble.wait("the member has started", member.is_started)
    ensemble.wait("its warning", lambda: "certificate_expiring" in fetch(member, "/health/ready").json()["warning_names"])
    ensemble.wait("the end of a period of the log", lambda: "suppressed repeats" in member.log())
    text = table(*(each.address for each in ensemble.members.values()))
    assert "has expired" in text and "expires soon" not in text + member.log() and not any(word in text for word in HARMFUL), text
    before_summary = member.log().split("suppressed repeats")[0]
    assert before_summary.count(" WARN ensemble") <= 8, before_summary


def test_a_new_backup_has_no_line_about_what_is_unknown(start_server, tmp_path):
    server = start_server({"zoo.backup.store": tmp_path, "zoo.backup.interval": "1h"})
    assert "unknown" not in table(server.address)


def test_a_server_that_is_full_of_connections_is_degraded(start_admin):
    server = start_admin({"maxCnxns": 2, "fsync.warningthresholdms": 600_000})

    with admitted(server), admitted(server):
        answer = status(admin_address(server))
        assert answer["verdict"] == "degraded" and answer["servers"][0]["warning_names"] == ["connections_full"], answer
        assert "too many connections" in status(server.address)["servers"][0]["reason"]
    wait_for("the warning ends", lambda: status(admin_address(server))["verdict"] == "healthy")


@pytest.mark.iproute2
def test_the_usual_admin_port_speaks_for_a_full_client_port(tmp_path):
    if not (prefix := private_loopback()):
        pytest.skip("the default ports need a network namespace")
    # Each round holds a connection. The server has only one, so either this one or an earlier one fills it.
    script = (
        'cd "$1"; "$0" run -D maxCnxns=1 -D fsync.warningthresholdms=600000 >/dev/null & trap "kill $!; wait" EXIT; '
        "for _ in $(seq 400); do exec {held}<>/dev/tcp/127.0.0.1/2181; "
        '"$0" status --json --server 127.0.0.1 >status.json; grep -q connections_full status.json && exit; sleep 0.1; done'
    )
    done = subprocess.run([*prefix, "bash", "-c", script, zoo_binary(), tmp_path], capture_output=True, text=True)
    answer = json.loads((tmp_path / "status.json").read_text())
    assert answer["verdict"] == "degraded" and [it["address"] for it in answer["servers"]] == ["127.0.0.1:2181"], (answer, done)
