"""Observers that join through followers (`observerMasterPort`). All members use one port number, so each needs its own address."""

import re
import subprocess

import pytest

from tests.system.ensemble.scenario import back, layout, others, scenario
from tests.system.ensemble.secured import Authority, is_answered
from tests.system.ensemble.writes import QUICK, check_serve, write
from tests.system.hostile.test_peers import FOLLOWERINFO, OBSERVERINFO, learner_info, packet
from tests.system.lib.frames import Socket, i32

PORT, OBSERVER, LEADERINFO = 2191, 4, 17
MASTERS = {"observerMasterPort": PORT}


def master(ensemble):
    """The member to whose observer master port the observer is connected, or None."""
    command = ensemble.network.wrap(OBSERVER, ["ss", "-Htn", "state", "established", f"dport = :{PORT}"])
    found = re.search(rf"\.(\d+)\]?:{PORT}\b", subprocess.run(command, capture_output=True, text=True, check=True).stdout)
    return found and int(found.group(1))


def wait_master(ensemble):
    """Restarts the observer until it has a master, because ours falls back to the leader while no follower serves."""
    if ensemble[OBSERVER].kind == "zoo" and not master(ensemble):
        ensemble.stop(OBSERVER)
        ensemble.start([OBSERVER])
    return ensemble.wait("the observer serves through a follower", lambda: ensemble[OBSERVER].mode() and master(ensemble))


@scenario(full="ZZZz ZZAa AAZz", network="namespaces", config=MASTERS, start=(2, 3))
def test_loss_of_the_master_and_of_the_leader(ensemble, load):
    # The last voter leads, so that each word has one kind of leader and one kind of master.
    leader = ensemble.start([1])
    assert leader == 3
    back(ensemble, load, OBSERVER)
    first = wait_master(ensemble)
    ensemble.kill(first)
    (second,) = others(ensemble, first, leader)
    ensemble.wait("the observer moves to the other follower", lambda: master(ensemble) == second and ensemble[OBSERVER].mode())
    back(ensemble, load, first)
    ensemble.kill(leader)
    assert ensemble.wait_settled() != wait_master(ensemble)
    back(ensemble, load, leader)


@pytest.mark.namespaces
def test_only_observers_pass_and_only_followers_listen(new_ensemble):
    ensemble = new_ensemble(**layout("ZZZz"), network="namespaces", config=QUICK | MASTERS)
    leader = ensemble.start([1, 2, 3])
    follower, other = others(ensemble, leader)

    def answer(kind, server):
        connection = Socket(ensemble[follower].host, PORT, timeout=20.0)
        connection.send(packet(kind, 0, learner_info(server)))
        with connection.sock:
            return connection.sock.recv(4)

    assert answer(OBSERVERINFO, OBSERVER) == i32(LEADERINFO)
    assert answer(FOLLOWERINFO, OBSERVER) == answer(OBSERVERINFO, other) == b""
    with pytest.raises(ConnectionRefusedError):
        Socket(ensemble[leader].host, PORT)
    names = write(ensemble, leader, "before")
    ensemble.start([OBSERVER])
    assert master(ensemble) in (follower, other)
    check_serve(ensemble, [OBSERVER], names)


@pytest.mark.openssl
@pytest.mark.namespaces
@pytest.mark.parametrize("word", ["ZZZz", *(pytest.param(word, marks=[pytest.mark.apache, pytest.mark.full]) for word in ("ZZZa", "AAAz"))])
def test_tls_applies_as_on_the_quorum_port(new_ensemble, tmp_path, word):
    ensemble = new_ensemble(**layout(word), network="namespaces", config=QUICK | MASTERS)
    authority = Authority(tmp_path)
    for member in ensemble.members.values():
        member.keys.update(authority.keys(f"IP:{member.host}"))
    leader = ensemble.start([1, 2, 3])
    follower = ensemble[others(ensemble, leader)[0]]
    if follower.kind == "zoo":
        own = f"IP:{ensemble.network.host(254)}"
        stores = [None, "", Authority(tmp_path, "other").issue(own), authority.issue(own)]
        greeting = packet(OBSERVERINFO, 0, learner_info(OBSERVER))
        assert [is_answered(follower, PORT, greeting, store) for store in stores] == [False, False, False, True]
    names = write(ensemble, leader, "before")
    ensemble.start([OBSERVER])
    wait_master(ensemble)
    check_serve(ensemble, [OBSERVER], names)


@pytest.mark.full
@pytest.mark.apache
@pytest.mark.namespaces
def test_an_observer_that_is_ahead_of_its_master_does_not_diverge(new_ensemble):
    """The observer's only reachable server is an Apache follower that is cut off, and has not noticed it yet."""
    ensemble = new_ensemble(**layout("AAAz"), network="namespaces", config=QUICK | MASTERS | {"syncLimit": 600, "initLimit": 15})
    leader = ensemble.start([1, 2, 3])
    ensemble.start([OBSERVER])
    current = wait_master(ensemble)
    (lagging,) = others(ensemble, leader, current)
    ensemble.cut({lagging}, {leader})
    names = write(ensemble, OBSERVER, "ahead")
    ensemble.stop(OBSERVER)
    blocked = ["pref", "5", "ipproto", "tcp", "dport", f"{PORT}-2888", "prohibit"]
    rules = [["to", ensemble[each].host, *blocked] for each in (leader, current)]
    for rule in rules:
        subprocess.run(ensemble.network.wrap(OBSERVER, ["ip", "rule", "add", *rule]), check=True)
    observer = ensemble[OBSERVER]
    ensemble.spawn([OBSERVER])
    ensemble.wait("the observer declines the master", lambda: observer.log(observer.log_start).count("master is behind") >= 3)
    assert observer.trust() == "complete" and not observer.mode()
    ensemble.heal()
    ensemble.wait("the observer serves through that master", lambda: observer.mode() and master(ensemble) == lagging)
    check_serve(ensemble, [OBSERVER], names)
    assert "diverged" not in observer.log()
