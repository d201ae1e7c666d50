"""Which members are enough for an election. See "Who counts", L1 and L4 in the protocol guide."""

import os
import shutil
import socket
from pathlib import Path

import pytest

from tests.system.ensemble.scenario import others
from tests.system.ensemble.writes import QUICK, check_serve, check_wait, start_in_turn, write
from tests.system.lib.wait import WAIT_SECONDS_MAX

full = pytest.mark.full


def test_empty_member_with_two_intact_of_four(new_ensemble):
    """The two intact voters meet every quorum, so the empty one need not wait for the voter that is down"""
    ensemble = new_ensemble(["zoo"] * 4, config=QUICK)
    leader = ensemble.start()
    ensemble.stop(others(ensemble, leader)[0])
    names = write(ensemble, leader, "base")
    ensemble.stop(leader)
    ensemble.wipe(leader)
    ensemble.start([leader])
    check_serve(ensemble, ensemble.running(), names)


@full
@pytest.mark.parametrize("remedy", ["start", "initialize"])
def test_empty_member_with_one_intact_of_three(new_ensemble, remedy):
    """The voter that is down has the only copy of a write. The others wait for it, or for the operator"""
    ensemble = new_ensemble(config=QUICK)
    base = check_serve(ensemble, ensemble.ids, write(ensemble, ensemble.start(), "base"))
    ensemble.stop(1)
    later = base | write(ensemble, 2, "later")
    ensemble.shut_down(2, 3)
    ensemble.wipe(3)
    ensemble.spawn([1, 3])
    ensemble.wait("server 3 says for whom it waits", lambda: ensemble[3].figures().get("zk_waits_for") == "2")
    check_wait(ensemble, (1, 3))
    if remedy == "initialize":
        ensemble.initialize(3)
    ensemble.start([2 if remedy == "start" else 3])
    check_serve(ensemble, ensemble.running(), later if remedy == "start" else base)


@pytest.mark.system
def test_old_votes_do_not_clear_a_loss(new_ensemble):
    """The leader's machine dies without closing its connections, and returns with an older log. The followers still name
    it in their votes. It must not then lead a follower that lags, while the only member with all writes is down"""
    # The path is relative to each member's own folder. The followers must not notice the leader's end too soon.
    ensemble = new_ensemble(config=QUICK | {"dataLogDir": "log", "snapCount": 100, "syncLimit": 40, "zoo.failover": 0})
    relays = {identity: ensemble.relay(identity, 3) for identity in (1, 2)}
    log = os.path.join(ensemble[3].folder, "log")

    def start():
        assert ensemble.start([2, 3]) == ensemble.start([1]) == 3

    start()
    names = check_serve(ensemble, ensemble.ids, write(ensemble, 3, "base"))
    ensemble.shut_down(1, 2, 3)
    shutil.copytree(log, f"{log}-copy")
    start()
    # A member detects an older log only if the log ends before its newest snapshot.
    epoch, count = ensemble.term()[1], 0
    while not any(int(file.suffix[1:], 16) >> 32 == epoch for file in Path(ensemble[3].data_folder).glob("*/snapshot." + "?" * 16)):
        assert (count := count + 1) < 1000, "the leader saves no snapshot"
        names |= write(ensemble, 3, f"filler-{count}", 50)
    names = check_serve(ensemble, ensemble.ids, names)
    relays[1].cut()
    names |= write(ensemble, 3, "acknowledged")
    relays[2].cut()
    ensemble.kill(3)
    shutil.rmtree(log)
    os.rename(f"{log}-copy", log)
    ensemble.spawn([3])
    check_wait(ensemble, [3], 1.0)
    ensemble.kill(2)
    ensemble.wait("server 1 misses its leader", lambda: "stopped following" in ensemble[1].log(ensemble[1].log_start))
    check_wait(ensemble, (1, 3))
    ensemble.start([2])
    check_serve(ensemble, ensemble.ids, names)


@pytest.mark.parametrize("fault", ["silent", pytest.param("closed", marks=full)])
@pytest.mark.system
def test_best_candidate_has_no_quorum_port(new_ensemble, fault):
    """The other two elect one of themselves, and the best candidate follows"""
    ensemble = new_ensemble(config=QUICK | {"initLimit": 10})
    relays = [ensemble.relay(identity, 3) for identity in (1, 2)]
    names = check_serve(ensemble, ensemble.ids, write(ensemble, ensemble.start(), "base"))
    ensemble.wait("no member is ahead of server 3", lambda: len(set(map(ensemble.zxid, ensemble.ids))) == 1)
    ensemble.shut_down(1, 2, 3)
    for relay in relays:
        relay.is_silent = True
        if fault == "closed":
            relay.refuse()
    start_in_turn(ensemble, (3, 2, 1))
    assert ensemble.wait_settled() != 3
    assert fault == "closed" or any(relay.has_ignored for relay in relays), "nobody has tried to follow server 3"
    check_serve(ensemble, ensemble.ids, names)


@full
@pytest.mark.namespaces
def test_best_candidate_reaches_a_minority(new_ensemble):
    """It reaches one of the other four voters, which passes its vote on. The others serve"""
    ensemble = new_ensemble(["zoo"] * 5, config=QUICK | {"initLimit": 10}, network="namespaces")
    names = check_serve(ensemble, ensemble.ids, write(ensemble, ensemble.start(), "base"))
    ensemble.shut_down(*ensemble.ids)
    # With one more voter down, every quorum needs the member that hears the best candidate.
    ensemble.cut({5}, {2, 3})
    start_in_turn(ensemble, (5, 4, 3, 2))
    assert ensemble.wait_settled(but=[5]) != 5
    names = check_serve(ensemble, (2, 3, 4), names)
    ensemble.heal()
    ensemble.start([1])
    check_serve(ensemble, ensemble.ids, names)


@pytest.mark.parametrize("kind", ["zoo", pytest.param("apache", marks=[full, pytest.mark.apache])])
def test_a_probe_outlasts_the_end_of_an_election(new_ensemble, kind):
    ensemble = new_ensemble([kind, "zoo", "zoo"], config={"nio.sessionlessCnxnTimeout": 600_000})
    ensemble.spawn([1])
    ensemble.wait("server 1 listens", lambda: ensemble[1].ask("ruok"))
    with socket.create_connection((ensemble[1].host, ensemble[1].port), WAIT_SECONDS_MAX) as probe:
        ensemble.start([2, 3])
        probe.sendall(b"ruok")
        assert probe.recv(4) == b"imok"


def test_a_learner_leaves_during_the_first_synchronization(new_ensemble):
    """It cannot rejoin a candidate without a quorum, so that must not wait for `initLimit`"""
    ensemble = new_ensemble(config=QUICK | {"initLimit": 10_000})
    relay = ensemble.relay(1, 2)
    ensemble.start()
    ensemble.stop(1)
    ensemble.wait_settled()
    names = write(ensemble, 2, "missed", 50)
    ensemble.shut_down(2, 3)
    relay.bytes_max = 2000
    ensemble.spawn([1, 2])
    ensemble.wait("the synchronization is cut", lambda: relay.has_cut_short)
    ensemble.kill(1)
    relay.bytes_max = None
    ensemble.start([1])
    check_serve(ensemble, (1, 2), names)
