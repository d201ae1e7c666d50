"""Clients change the ensemble's configuration."""

import os
import socket

from tests.system.ensemble.scenario import MIXED, back, choose, others, scenario
from tests.system.lib.client import OK, Client
from tests.system.lib.reconfig import CONFIG, agreed_members, ask, members, reconfig
from tests.system.lib.servers import free_port


def is_open(host, port):
    try:
        socket.create_connection((host, port), timeout=5.0).close()
        return True
    except OSError:
        return False


@scenario("ZZZZ", full="AAAZ ZAZA", start=(1, 2, 3), initial=(1, 2, 3), config=MIXED | CONFIG)
def test_reconfigured(ensemble, load):
    """A fourth joins; the leader is removed, then demoted; a follower observes; all restart; the first rejoins"""
    wait = ensemble.wait
    ensemble.spawn([4])
    wait("server 4 follows", lambda: ensemble[4].mode() in ("follower", "observer"))
    reconfig(ensemble, {4: "participant"})
    ensemble.wait_settled()
    load.progress()
    # The quorum is now three of four. With one follower down, it needs the vote of server 4.
    leader = ensemble.leader()
    silent = next(identity for identity in (1, 2, 3) if identity != leader)
    ensemble.kill(silent)
    load.progress()
    ensemble.start([silent])
    load.progress()

    # Server 4 moves to another client port and closes the old one. Its existing clients stay connected.
    host, port = ensemble.addresses()[4]
    client = Client(host, port, timeout_ms=20_000)
    reconfig(ensemble, {4: "participant"}, ports={4: free_port()})
    assert client.create("/moved").err == OK, "a client of the old port is no longer served"
    client.end()
    wait("the old port is closed", lambda: not is_open(host, port))
    load.progress()

    # Remove the leader. Another member takes over, and the old leader follows without a vote.
    leader = ensemble.leader()
    reconfig(ensemble, leaving=[leader])
    successor = ensemble.wait_leader(but=[leader, None])
    ensemble.note(f"{successor} leads instead of {leader}")
    ensemble.wait_settled()
    load.progress()
    # The ensemble works without the removed server.
    ensemble.kill(leader)
    load.progress()

    # A voter becomes an observer, through a request to a follower. Then the leader becomes one.
    rest = [identity for identity in ensemble.ids if identity != leader]
    voter = next(identity for identity in rest if identity != ensemble.leader())
    through = next(identity for identity in rest if identity not in (ensemble.leader(), voter))
    reconfig(ensemble, {voter: "observer"}, through=through)
    ensemble.wait_settled()
    load.progress()
    reconfig(ensemble, {voter: "participant"})
    ensemble.wait_settled()
    demoted = ensemble.leader()
    reconfig(ensemble, {demoted: "observer"})
    ensemble.wait_settled()
    load.progress()
    reconfig(ensemble, {demoted: "participant"})
    ensemble.wait_settled()
    load.progress()

    # All servers stop at once, and restart with the configuration in their files.
    due = agreed_members(ensemble)
    ensemble.kill(*rest)
    ensemble.start(rest)
    load.progress()
    assert agreed_members(ensemble) == due

    # The removed server returns with its initial configuration, learns the current one, and joins again. (It would not
    # start with its last known configuration, in which it is not a member.)
    os.remove(ensemble[leader].config_file)
    ensemble.spawn([leader])
    wait("the removed server follows", lambda: ensemble[leader].mode() in ("follower", "observer"))
    reconfig(ensemble, {leader: "participant"})
    ensemble.wait_settled()
    load.progress()


@scenario("ZZZ", config=CONFIG)
def test_leader_moves(ensemble, load):
    """The leader gets another quorum port while a follower is down, so the new configuration needs the leader"""
    leader = ensemble.leader()
    absent = others(ensemble, leader)[0]
    ensemble.kill(absent)
    if ensemble[leader].kind == "zoo":
        # Until then, the leader counts that follower towards the quorum of a successor.
        ensemble.wait("the leader has noticed", lambda: f"member left server={absent}" in ensemble[leader].log())
    client_port, _, election_port = ensemble.network.ports[leader]
    ensemble.network.ports[leader] = (client_port, free_port(), election_port)
    reconfig(ensemble, {leader: "participant"})
    load.progress()
    back(ensemble, load, absent)
    for member in ensemble.members.values():
        if member.kind == "zoo":
            assert "is ahead of the leader" not in member.log(), "it was chosen as leader, although it needs a member that is ahead"


@scenario("ZZZ", only_ours=True, config=CONFIG, load={"leave": 0.0})
def test_leader_removed(ensemble, load):
    """A reconfig that removes the leader is answered, through the leader and through a follower"""
    # The response races with the role change that closes the connection, so one attempt is not enough.
    for role in ("leader", "follower") * 2:
        leader = ensemble.leader()
        through = leader if role == "leader" else choose(load, others(ensemble, leader))
        ensemble.note(f"reconfig through {through}: leaving {leader}")
        error, text = ask(ensemble, through, leaving=str(leader))
        assert error == OK and f"server.{leader}=" not in text
        ensemble.wait_leader(but=[leader, None])
        reconfig(ensemble, {leader: "participant"})
        ensemble.wait_settled()
    load.progress()


# Invalid requests as (joining, leaving, everyone, version), with the error that Apache returns. The errors also reveal
# the order of Apache's checks. `{4}` stands for the ports of a fourth server on its own host, and `{1}` for the first
# server's line.
REFUSED = [
    (("some thing", None, None, -1), -8),
    (("server.4=h:1:2:participant", None, None, -1), -8),  # no client port
    (("server.4=h:1;3", None, None, -1), -8),
    (("server.4=h:1:1;3", None, None, -1), -8),
    (("server.4=h:1:2:voter;3", None, None, -1), -8),
    (("server.4=h:1:x;3", None, None, -1), -8),
    (("server.4=h:1:2=3;3", None, None, -1), -8),
    (("server.x=h:1:2;3", None, None, -1), -5),
    ((None, "x", None, -1), -5),
    ((None, "2,3", None, -1), -8),  # one voter
    ((None, None, "", -1), -8),
    ((None, None, "server.1=h:1:2", -1), -8),
    ((None, None, "server.1=h:1:2:observer", -1), -5),
    ((None, None, "server.1=h:1:2\nserver.2=h:3:4\ntickTime=5", -1), -8),
    ((None, None, "server.x=h:1:2", -1), -5),
    ((None, "x", None, 7), -103),  # the version is checked first
    (("some thing", None, None, 0), -103),
    # A quorum of the new configuration must be connected.
    (("server.7=10.9.9.7:1:2;3,server.8=10.9.9.8:1:2;3,server.9=10.9.9.9:1:2;3", None, None, -1), -13),
    ((None, None, "server.7=10.9.9.7:1:2;3,server.8=10.9.9.8:1:2;3", -1), -13),
    # Two servers at one address.
    (("server.7=10.9.9.7:1:2:observer;3,server.8=10.9.9.7:1:4:observer;5", None, None, -1), -8),
]


@scenario("ZZZ", full="AAA ZAZ", config=MIXED | CONFIG)
def test_reconfiguration_refused(ensemble, load):
    """Invalid and currently impossible configurations get the same errors with any leader and from any member"""
    before = agreed_members(ensemble)
    leader = ensemble.leader()
    follower = next(identity for identity in ensemble.ids if identity != leader)
    for through in (leader, follower):
        assert [(request, ask(ensemble, through, *request)[0]) for request, _ in REFUSED] == REFUSED
    assert agreed_members(ensemble) == before, "a rejected request has changed the configuration"
    # Two valid requests. The response is the configuration, and its version is the transaction's zxid. An observer that
    # does not exist is harmless.
    for through in (leader, follower):
        err, text = ask(ensemble, through, joining="server.9=0.0.0.0:1:2:observer;0.0.0.0:3")
        assert err == OK and "server.9=0.0.0.0:1:2:observer;0.0.0.0:3\n" in text
        version = int(text.rpartition("version=")[2], 16)
        assert ask(ensemble, through, leaving="9", version=version + 1)[0] == -103, "a wrong version was accepted"
        err, text = ask(ensemble, through, leaving=" 9 ,, 77", version=version)
        assert err == OK and "server.9" not in text and int(text.rpartition("version=")[2], 16) > version
    ensemble.wait(f"all show {before}", lambda: members(ensemble) == before)
    load.progress()
