"""A sick member is replaced or left in time. These tests check the order of events, and `benches/compare/targets` the times."""

import pytest

from tests.system.ensemble.sickness import FOLLOWER, LEADER, OTHER, SMALL_LOG, SMALL_LOG_MIB, frozen_disk, start, write_mebibytes
from tests.system.ensemble.steady import change_under_load
from tests.system.lib import compare
from tests.system.lib.client import OK, Client, Gone
from tests.system.lib.frames import CLOSED, Op, set_data_body
from tests.system.lib.wait import holds_for

EPHEMERAL = 1
# syncLimit outlasts every wait, so only the quick rules can help.
PATIENT = {"tickTime": 4000, "syncLimit": 100}
FOLLOWERS = (FOLLOWER, OTHER)


def hold_lock(member, **options):
    client = Client(member, **options)
    assert client.create("/lock", flags=EPHEMERAL).err == OK
    return client


def check_lock_is_kept(member, holder):
    """Resumes the holder's session on this member."""
    client = compare.connect(member, **holder.ticket())
    assert client.sync() == OK and client.exists("/lock")["ephemeralOwner"] == holder.session


def is_closed(client):
    """Pings as a client does, and reads all that has arrived."""
    client.ping()
    while isinstance(payload := client.socket.receive(0.1), bytes):
        pass
    return payload == CLOSED


@pytest.mark.socket_kill
def test_a_follower_with_reset_links_sends_its_clients_away(cleanup):
    """It can reach no quorum, so it must not keep them until its lease ends"""
    ensemble = start(cleanup, config=PATIENT)
    holder, term = hold_lock(ensemble[FOLLOWER]), ensemble.term()
    ensemble.reset(FOLLOWER)
    ensemble.wait("the connection is closed", lambda: is_closed(holder))
    check_lock_is_kept(ensemble[OTHER], holder)
    assert ensemble.term() == term


@pytest.mark.namespaces
def test_a_follower_that_is_cut_off_closes_a_connection_before_its_session_expires(cleanup):
    ensemble = start(cleanup)
    rival, term = Client(ensemble[LEADER]), ensemble.term()
    holder = hold_lock(ensemble[FOLLOWER], timeout_ms=6000)
    ensemble.cut({FOLLOWER}, {OTHER, LEADER})

    def is_told():
        is_free = rival.exists("/lock") is None
        is_over = is_closed(holder)
        assert is_over or not is_free, "the lock is free, and its holder is still connected"
        return is_over

    ensemble.wait("the connection is closed", is_told)
    assert ensemble.term() == term


@pytest.mark.kazoo
@pytest.mark.fallback
@pytest.mark.parametrize(
    "fault, network",
    [
        pytest.param("vanish", "namespaces", id="dead-machine", marks=pytest.mark.namespaces),
        pytest.param("pause", "loopback", id="frozen-process"),
    ],
)
@pytest.mark.system
def test_a_silent_leader_is_replaced(cleanup, fault, network):
    ensemble = start(cleanup, config=PATIENT, network=network)
    holder = hold_lock(ensemble[LEADER])
    assert change_under_load(ensemble, FOLLOWERS, lambda: getattr(ensemble, fault)(LEADER), rate=100).closed == 0
    check_lock_is_kept(ensemble[FOLLOWER], holder)


@pytest.mark.namespaces
def test_an_idle_ensemble_replaces_a_dead_leader(cleanup):
    """The clients only ping, so no request to the leader is overdue"""
    ensemble = start(cleanup, config=PATIENT)
    clients = [Client(ensemble[identity]) for identity in FOLLOWERS]
    ensemble.vanish(LEADER)
    ensemble.wait(
        "another member leads", lambda: all(client.ask(Op.PING).err == OK for client in clients) and "leader" in ensemble.modes().values()
    )
    assert all(client.sync() == OK for client in clients)


@pytest.mark.system
def test_failover_can_be_turned_off(cleanup):
    ensemble = start(cleanup, config=PATIENT | {"zoo.failover": 0}, network="loopback")
    clients, term = [Client(ensemble[identity]) for identity in FOLLOWERS], ensemble.term()
    ensemble.pause(LEADER)
    for client in clients:
        client.push(Op.SET_DATA, set_data_body("/", b"", -1))
    holds_for("no other member leads", lambda: "leader" not in ensemble.modes().values(), 4.0)
    ensemble.resume(LEADER)
    assert all(client.take().err == OK for client in clients) and ensemble.term() == term


@pytest.mark.ext4
@pytest.mark.fallback
def test_a_leader_whose_disk_hangs_passes_the_leadership_on(cleanup):
    ensemble = start(cleanup, config=PATIENT | SMALL_LOG, network="loopback", disks=[LEADER])
    holder, writer = hold_lock(ensemble[LEADER]), Client(ensemble[FOLLOWER])
    with frozen_disk(ensemble[LEADER]):
        write_mebibytes(writer, SMALL_LOG_MIB)
        ensemble.wait_leader(but=[LEADER, None])
        assert holder.exists("/lock")["ephemeralOwner"] == holder.session
    assert writer.sync() == OK and holder.sync() == OK
    ensemble.wait_settled()
    compare.same_everywhere(ensemble)


@pytest.mark.ext4
def test_a_follower_whose_disk_hangs_sends_its_clients_away_after_sync_limit(cleanup):
    ensemble = start(cleanup, config={"syncLimit": 3, "zoo.failover": 0}, network="loopback", disks=[FOLLOWER])
    holder, writer, term = hold_lock(ensemble[FOLLOWER]), Client(ensemble[LEADER]), ensemble.term()
    with frozen_disk(ensemble[FOLLOWER]):
        assert writer.create("/during").err == OK
        ensemble.wait("the connection is closed", lambda: is_closed(holder))
        with pytest.raises(Gone, match=f"{CLOSED}|Refused"):
            Client(ensemble[FOLLOWER])
        check_lock_is_kept(ensemble[OTHER], holder)
    ensemble.wait_settled()
    assert "/during" in compare.same_everywhere(ensemble) and ensemble.term() == term


@pytest.mark.ext4
def test_a_candidate_with_a_slow_disk_stays_if_nobody_else_can_lead(cleanup):
    ensemble = start(cleanup, config=SMALL_LOG, network="loopback", disks=[FOLLOWER, OTHER])
    survivors = [ensemble[FOLLOWER], ensemble[OTHER]]
    with frozen_disk(survivors[0]), frozen_disk(survivors[1]):
        ensemble.kill(LEADER)
        holds_for("no candidate gives up", lambda: not any("the log makes no progress" in each.log() for each in survivors), 4)
    ensemble.wait_settled()


@pytest.mark.system
@pytest.mark.kazoo
def test_an_observer_follows_the_voters_away_from_a_frozen_leader(new_ensemble):
    ensemble = new_ensemble(["zoo"] * 4, observers={4}, config=PATIENT)
    leader = ensemble.start()
    assert change_under_load(ensemble, set(ensemble.ids) - {leader}, lambda: ensemble.pause(leader), rate=100).closed == 0
