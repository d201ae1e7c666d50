"""The network between the members fails. Clients still reach all of them."""

from tests.system.ensemble.scenario import SOON, SYNC_SECONDS, acknowledges_nothing, choose, others, scenario


@scenario("ZZZ", network="namespaces", config=SOON, load={"sure_sync": False})
def test_leader_cut_off(ensemble, load):
    """The leader is cut off from the other members, but not from clients; then the partition heals"""
    leader = ensemble.leader()
    ensemble.cut({leader}, others(ensemble, leader))
    ensemble.wait_leader(but=[leader, None])
    load.progress()
    ensemble.wait("the old leader steps down", lambda: ensemble[leader].mode() is None)
    ensemble.heal()
    ensemble.wait_settled()
    load.progress()


@scenario(full="ZZZ", network="namespaces", config=SOON)
def test_follower_cut_off(ensemble, load):
    """A follower is cut off from the other members; then the partition heals"""
    leader = ensemble.leader()
    follower = choose(load, others(ensemble, leader))
    ensemble.cut({follower}, others(ensemble, follower))
    ensemble.wait("the follower stops serving", lambda: ensemble[follower].mode() is None)
    load.progress()
    ensemble.heal()
    ensemble.wait_settled()
    load.progress()


@scenario(full="ZZZ", network="namespaces", config=SOON, load={"sure_sync": False})
def test_leader_is_not_heard(ensemble, load):
    """One-way partition: only the packets from the leader are lost"""
    leader = ensemble.leader()
    ensemble.cut({leader}, others(ensemble, leader), one_way=True)
    ensemble.wait_leader(but=[leader, None])
    load.progress()
    ensemble.heal()
    ensemble.wait_settled()
    load.progress()


@scenario(full="ZZZ", network="namespaces", config=SOON, load={"sure_sync": False})
def test_leader_does_not_hear(ensemble, load):
    """One-way partition: only the packets to the leader are lost"""
    leader = ensemble.leader()
    ensemble.cut(others(ensemble, leader), {leader}, one_way=True)
    ensemble.wait("the leader steps down", lambda: ensemble[leader].mode() != "leader")
    load.run_for(SYNC_SECONDS)
    ensemble.heal()
    ensemble.wait_settled()
    load.progress()


@scenario(full="ZZZ", network="namespaces", config=SOON, load={"sure_sync": False})
def test_all_cut_off(ensemble, load):
    """All members are cut off from each other and acknowledge nothing; then the partition heals"""
    for identity in ensemble.ids[:-1]:
        ensemble.cut({identity}, [other for other in ensemble.ids if other > identity])
    acknowledges_nothing(ensemble, load)
    ensemble.heal()
    ensemble.wait_settled()
    load.progress()


@scenario(full="ZZZZZ", network="namespaces", config=SOON, load={"sure_sync": False})
def test_split(ensemble, load):
    """Five members split into two with the leader and three without, which continue; then the other way around"""
    for _ in range(2):
        leader = ensemble.leader()
        minority = {leader, others(ensemble, leader)[0]}
        ensemble.cut(minority, others(ensemble, *minority))
        ensemble.wait_leader(but=[*minority, None])
        load.progress()
        ensemble.wait("the minority stops serving", lambda: not any(ensemble[identity].mode() for identity in minority))
        ensemble.heal()
        ensemble.wait_settled()
        load.progress()


@scenario(full="ZZZ", network="namespaces", config=SOON, load={"sure_sync": False})
def test_bridge(ensemble, load):
    """Two members that reach only the third"""
    leader = ensemble.leader()
    middle = choose(load, others(ensemble, leader))
    third = others(ensemble, leader, middle)[0]
    ensemble.cut({leader}, {third})
    load.run_for(2 * SYNC_SECONDS)
    load.progress()
    ensemble.heal()
    ensemble.wait_settled()
    load.progress()
