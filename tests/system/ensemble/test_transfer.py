"""Leader changes that clients do not notice. See "Kept connections" and "Ending a term" in the protocol guide."""

import random
import signal
import time

import pytest

from tests.system.ensemble.scenario import others
from tests.system.ensemble.steady import change_under_load, under_load
from tests.system.ensemble.writes import check_serve, write
from tests.system.lib.client import OK, Client, Gone
from tests.system.lib.commands import zoo_server
from tests.system.lib.ensemble import SAMPLE_CONFIG
from tests.system.lib.frames import CLOSED, digest_id
from tests.system.lib.wait import WAIT_SECONDS_MAX

ALLOWED = {"4lw.commands.whitelist": "*,ydld,rqld"}
# A transfer has two ticks, which must suffice on a busy machine. A stall must not move the leader either.
PATIENT = ALLOWED | {"tickTime": 4000, "zoo.failover": "4s"}
ADMIN = {
    "admin.enableServer": "true",
    "admin.serverAddress": "127.0.0.1",
    "admin.serverPort": 0,
    "DigestAuthenticationProvider.superDigest": digest_id("super:secret"),
}
SUPER = ("--auth", "digest:super:secret")


def transfer(ensemble, *words, code=0):
    connect = ",".join(member.address for member in ensemble.members.values())
    done = zoo_server("transfer", "--server", connect, *SUPER, *map(str, words))
    assert done.returncode == code, done
    return done.stderr if code else done.stdout


def refusal(ensemble, *words):
    return transfer(ensemble, *words, code=1)


def with_admin_ports(ensemble):
    for member in ensemble.members.values():
        member.keys |= ADMIN if member.kind == "zoo" else {}
    return ensemble


def yield_leadership(ensemble, leader):
    assert ensemble[leader].ask("ydld", WAIT_SECONDS_MAX) == "Sent yield leadership request to leader."


def stop(ensemble, leader):
    assert ensemble.stop(leader)[0] == 0


def kill(ensemble, leader):
    ensemble.kill(leader)


def replace_leader(ensemble, how, rate=1000):
    leader = ensemble.wait_settled()
    result = change_under_load(ensemble, set(ensemble.ids) - {leader}, lambda: how(ensemble, leader), rate)
    assert ensemble.leader() != leader
    if not ensemble[leader].alive():
        ensemble.spawn([leader])
    return result


def elections(ensemble):
    return sum(member.log().count("starting election") for member in ensemble.members.values())


@pytest.mark.system
@pytest.mark.kazoo
@pytest.mark.fallback
def test_connections_outlast_every_kind_of_leader_change(new_ensemble, two_shards):
    ensemble = with_admin_ports(new_ensemble(["zoo"] * 4, observers={4}, config=PATIENT))
    leader = ensemble.start()
    before = elections(ensemble)
    assert change_under_load(ensemble, ensemble.ids, lambda: transfer(ensemble)).closed == 0
    assert ensemble.wait_settled() != leader
    assert change_under_load(ensemble, ensemble.ids, lambda: transfer(ensemble, "--to-member", leader)).closed == 0
    assert ensemble.wait_settled() == leader
    assert replace_leader(ensemble, stop).closed == 0
    assert elections(ensemble) == before
    assert replace_leader(ensemble, kill).closed == 0
    assert elections(ensemble) > before


@pytest.mark.kazoo
def test_local_sessions_outlast_a_leader(new_ensemble):
    ensemble = with_admin_ports(new_ensemble(config=PATIENT | {"localSessionsEnabled": "true", "localSessionsUpgradingEnabled": "true"}))
    leader = ensemble.start()
    upgraded = [Client(member) for member in ensemble.members.values()]
    assert all(client.create(f"/lock{number}", flags=1).err == OK for number, client in enumerate(upgraded))
    transfer(ensemble, "--from-member", leader)
    assert all(client.sync() == OK for client in upgraded)
    assert replace_leader(ensemble, kill).closed == 0


@pytest.mark.system
@pytest.mark.parametrize("how", [yield_leadership, kill])
def test_a_renegotiated_timeout_outlasts_a_leader(new_ensemble, how):
    """The log has only the first timeout, and the clients are silent for longer than that."""
    ensemble = new_ensemble(["zoo"] * 4, observers={4}, config=PATIENT | {"minSessionTimeout": 5000, "maxSessionTimeout": 120_000})
    leader, clients = ensemble.start(), []
    for host in set(ensemble.ids) - ({leader} if how is kill else set()):
        ticket = Client(ensemble[leader], timeout_ms=5000).ticket()
        clients.append(Client(ensemble[host], **ticket | {"timeout_ms": 120_000}))
    witness, (_, epoch) = Client(ensemble[4], timeout_ms=120_000), ensemble.term()

    def outwait_a_session():
        assert Client(ensemble[4], timeout_ms=5000).create("/short", flags=1).err == OK
        ensemble.wait("a session with the first timeout expires", lambda: witness.exists("/short") is None)

    outwait_a_session()
    how(ensemble, leader)
    ensemble.wait("a new epoch", lambda: ensemble.term()[1] > epoch and witness.sync() == OK)
    outwait_a_session()
    assert all(client.sync() == OK for client in clients)


def test_a_member_without_a_quorum_closes_its_connections(new_ensemble):
    ensemble = new_ensemble()
    host = others(ensemble, leader := ensemble.start())[0]
    client = Client(ensemble[host])
    ensemble.kill(*others(ensemble, leader, host))
    ensemble.kill(leader)
    with pytest.raises(Gone, match=CLOSED):
        client.create("/unanswered")


def test_a_successor_that_does_not_serve_closes_its_connections(new_ensemble):
    ensemble = with_admin_ports(new_ensemble(config=PATIENT | {"leaderServes": "no"}))
    ensemble.spawn()
    ensemble.wait("two follow", lambda: list(ensemble.modes().values()).count("follower") == 2)
    leader, successor, other = sorted(ensemble.ids, key=lambda identity: ensemble[identity].mode() == "follower")
    dropped, kept = Client(ensemble[successor]), Client(ensemble[other])
    assert ensemble[successor].ask("rqld", WAIT_SECONDS_MAX) == "Sent leadership request to leader."
    assert dropped.socket.receive(WAIT_SECONDS_MAX) == CLOSED
    assert kept.create("/a").err == OK
    ensemble.wait("the old leader follows", ensemble[leader].mode)
    assert "now serves as follower" in transfer(ensemble)
    assert "now serves as leader" in transfer(ensemble, "--to-member", successor)


def test_the_command_says_why_it_fails(new_ensemble, start_server):
    for keys, login, reason in [({}, SUPER, "has no admin port"), (ADMIN, SUPER, "standalone"), (ADMIN, (), "Not authorized")]:
        done = zoo_server("transfer", "--server", start_server(keys).address, *login)
        assert done.returncode == 1 and reason in done.stderr, done
    ensemble = with_admin_ports(new_ensemble(["zoo"] * 4, observers={4}, config={"syncLimit": 120}))
    leader = ensemble.start()
    term, followers = ensemble.term(), others(ensemble, leader)
    assert "nothing to do" in transfer(ensemble, "--from-member", followers[0])
    assert "no such member" in transfer(ensemble, "--to-member", 9, code=2)
    assert "now serves as leader" in transfer(ensemble, "--to-member", leader)
    assert "has no vote" in refusal(ensemble, "--to-member", 4)
    ensemble.pause(*followers)
    done = zoo_server("transfer", "--server", ensemble[leader].address, "--wait", "100ms", *SUPER)
    assert done.returncode == 1 and "does not serve as follower" in done.stderr, done
    ensemble.wait("the leader gives up", lambda: "cannot transfer the leadership" in ensemble[leader].log())
    ensemble.resume(*followers)
    write(ensemble, leader, "after")
    assert ensemble.term() == term
    ensemble.kill(4)
    assert "connection refused" in refusal(ensemble, "--to-member", 4)


@pytest.mark.kazoo
@pytest.mark.apache
def test_transfer_with_an_apache_voter(new_ensemble):
    """Our two are a quorum, so they need no election. If one of them stops, Apache's vote is needed"""
    ensemble = with_admin_ports(new_ensemble(["apache", "zoo", "zoo"], config=PATIENT | {"zoo.sessionPasswords": "apache"}))
    leader = ensemble.start([2, 3])
    ensemble.start([1])
    names = write(ensemble, 1, "before")
    assert change_under_load(ensemble, [2, 3], lambda: yield_leadership(ensemble, leader)).closed == 0
    assert ensemble.wait_settled() == 5 - leader
    assert "Apache's server" in refusal(ensemble, "--to-member", 1)
    # The session leaves a move record in Apache's log, and another one when it goes back.
    client = Client(ensemble[leader])
    for identity in (1, leader):
        client = Client(ensemble[identity], **client.ticket())
        assert client.sync() == OK and names <= set(client.children("/"))
    replace_leader(ensemble, stop)
    ensemble.wait_settled()


@pytest.mark.full
@pytest.mark.apache
def test_transfer_to_an_apache_majority(new_ensemble):
    ensemble = with_admin_ports(new_ensemble(["apache", "apache", "zoo"], config=ALLOWED | {"tickTime": 2000}))
    assert ensemble.start([2, 3]) == ensemble.start([1]) == 3
    names = write(ensemble, 1, "before")
    transfer(ensemble, "--wait", "60s")
    assert ensemble.wait_settled() != 3
    assert "the leader is an Apache server" in refusal(ensemble, "--to-member", 3)
    check_serve(ensemble, ensemble.ids, names)


@pytest.mark.full
@pytest.mark.kazoo
def test_a_hundred_leader_changes_lose_no_write_and_no_event(new_ensemble):
    ensemble = new_ensemble(config=PATIENT)
    ensemble.start()
    rounds = [replace_leader(ensemble, how, rate=5000) for how in [yield_leadership, kill, stop, kill] * 25]
    # The protocol guide lists the rare cases in which a member closes its connections.
    assert sum(each.closed > 0 for each in rounds) <= 1


@pytest.mark.full
@pytest.mark.kazoo
@pytest.mark.fault_injection
def test_full_epochs_close_no_connection(new_ensemble):
    ensemble = new_ensemble(config=SAMPLE_CONFIG | PATIENT)
    for member in ensemble.members.values():
        member.environment["ZOO_FAULT"] = "epoch:2000"
    ensemble.start()
    last = ensemble.term()[1] + 5
    assert under_load(ensemble, ensemble.ids, lambda: ensemble.wait("5 epochs", lambda: ensemble.term()[1] >= last)).closed == 0


def stop_with_successor(ensemble):
    """Needs five members, so that a quorum remains. The successor is the follower that asks for the leadership."""
    both = [leader := ensemble.leader(), max(others(ensemble, leader))]

    def stop_both():
        ensemble.may_end.update(both)
        ensemble[both[1]].ask("rqld", WAIT_SECONDS_MAX)
        ensemble[both[0]].send_signal(signal.SIGTERM)
        time.sleep(random.uniform(0, 0.005))  # the second signal meets the transfer at some step
        ensemble[both[1]].send_signal(signal.SIGTERM)
        assert [ensemble[identity].wait_ended() for identity in both] == [0, 0]
        ensemble.may_end.clear()

    result = change_under_load(ensemble, others(ensemble, *both), stop_both)
    ensemble.start(both)
    return result


@pytest.mark.full
@pytest.mark.kazoo
def test_the_leader_and_its_successor_stop_together(new_ensemble):
    ensemble = new_ensemble(["zoo"] * 5, config=PATIENT)
    ensemble.start()
    assert not any(stop_with_successor(ensemble).closed for _ in range(10))
