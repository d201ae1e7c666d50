"""Members are killed, stopped and restarted."""

import pytest

from tests.system.ensemble.scenario import SESSIONS_SURVIVE, acknowledges_nothing, back, choose, others, scenario


@pytest.mark.fallback
@scenario("ZZZ")
def test_kill_leader(ensemble, load):
    """kill -9 of the leader, twice"""
    for _ in range(2):
        leader = ensemble.leader()
        ensemble.kill(leader)
        ensemble.wait_leader(but=[leader, None])
        load.progress()
        back(ensemble, load, leader)


@pytest.mark.fallback
@scenario("ZZZ")
def test_kill_follower(ensemble, load):
    """kill -9 of a follower, twice; the others keep serving"""
    for _ in range(2):
        term = leader, _ = ensemble.term()
        follower = choose(load, others(ensemble, leader))
        ensemble.kill(follower)
        load.progress()
        assert ensemble.term() == term, f"{leader} stepped down although it had a quorum"
        back(ensemble, load, follower)


@pytest.mark.fallback
@scenario("ZZZ")
def test_kill_all(ensemble, load):
    """kill -9 of all at once, twice"""
    for _ in range(2):
        ensemble.kill(*ensemble.ids)
        back(ensemble, load, *ensemble.ids)


@pytest.mark.fallback
@scenario("ZZZ")
def test_kill_quorum(ensemble, load):
    """kill -9 of all members but one, which must acknowledge nothing; then they restart"""
    survivor = choose(load, ensemble.participants)
    ensemble.kill(*others(ensemble, survivor))
    acknowledges_nothing(ensemble, load)
    back(ensemble, load, *others(ensemble, survivor))


@scenario(full="ZZZZZ")
def test_five(ensemble, load):
    """Five members: kill -9 of the leader and a follower at once, then of two followers of the next leader"""
    leader = ensemble.leader()
    ensemble.kill(leader, others(ensemble, leader)[0])
    ensemble.wait_leader(but=[leader, None])
    load.progress()
    back(ensemble, load, leader, others(ensemble, leader)[0])
    leader = ensemble.leader()
    pair = others(ensemble, leader)[:2]
    ensemble.kill(*pair)
    load.progress()
    back(ensemble, load, *pair)


@scenario("ZZZz")
def test_observer(ensemble, load):
    """An observer is killed and wiped; it keeps following and serving after the leader and a follower are killed"""
    ensemble.kill(4)
    load.progress()
    back(ensemble, load, 4)
    leader = ensemble.leader()
    ensemble.kill(leader)
    load.progress()
    ensemble.kill(4)
    ensemble.wipe(4)
    back(ensemble, load, leader, 4)
    ensemble.kill(4)
    # Two of the three voters remain. The observer does not affect the quorum.
    follower = others(ensemble, ensemble.leader())[0]
    ensemble.kill(follower)
    load.progress()
    back(ensemble, load, 4, follower)


@scenario("ZZZ", load=SESSIONS_SURVIVE)
def test_rolling_restart(ensemble, load):
    """Each member, including the leader, is stopped (SIGTERM) and restarted in turn; no client loses its session"""
    for identity in ensemble.ids:
        ensemble.stop(identity)
        load.progress()
        back(ensemble, load, identity)


@scenario(full="ZZZ", load=SESSIONS_SURVIVE)
def test_rolling_kill(ensemble, load):
    """Each member killed (-9) and started in turn; no client loses its session"""
    for identity in ensemble.ids:
        ensemble.kill(identity)
        load.progress()
        back(ensemble, load, identity)
