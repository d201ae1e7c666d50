"""Members are paused with SIGSTOP."""

import time

from tests.system.ensemble.scenario import SOON, SYNC_SECONDS, choose, others, scenario
from tests.system.lib import compare
from tests.system.lib.client import OK, Gone
from tests.system.lib.frames import CLOSED, SILENT, Op, frame, path_watch, request

EPHEMERAL = 1


@scenario("ZZZ", config=SOON, load={"sure_sync": False})
def test_pause_leader(ensemble, load):
    """SIGSTOP of the leader until well after another member leads, then SIGCONT; twice"""
    for _ in range(2):
        leader = ensemble.leader()
        ensemble.pause(leader)
        ensemble.wait_leader(but=[leader, None])
        load.progress()
        load.run_for(SYNC_SECONDS / 2)
        ensemble.resume(leader)
        ensemble.wait_settled()
        load.progress()


@scenario(full="ZZZ", config=SOON)
def test_pause_follower(ensemble, load):
    """SIGSTOP of a follower for less than syncLimit, then for more"""
    leader = ensemble.leader()
    follower = choose(load, others(ensemble, leader))
    for seconds in (SYNC_SECONDS / 3, SYNC_SECONDS * 1.7):
        ensemble.pause(follower)
        load.progress()
        load.run_for(seconds)
        ensemble.resume(follower)
        ensemble.wait_settled()
        load.progress()


@scenario(full="ZZZ", config=SOON, load={"sure_sync": False})
def test_pause_all(ensemble, load):
    """SIGSTOP of all members for longer than every timeout, like a suspended machine; they resume one by one"""
    ensemble.pause(*ensemble.ids)
    load.run_for(2 * SYNC_SECONDS)
    for identity in ensemble.ids:
        ensemble.resume(identity)
        load.run_for(0.2)
    ensemble.wait_settled()
    load.progress()


@scenario(full="ZZZz", config=SOON)
def test_asleep(ensemble, load):
    """A member of any role is paused (SIGSTOP) until its clients' sessions expire; it must not answer them"""
    late = {}
    leader = ensemble.leader()
    for role, victim in (("follower", others(ensemble, leader)[0]), ("observer", 4), ("leader", leader)):
        clients, paths = ensemble.wait("eight short sessions", lambda: short_sessions(ensemble, victim))
        ensemble.pause(victim)
        other = next(identity for identity in others(ensemble, leader, victim))
        ensemble.wait("the sessions have expired", lambda: are_over(ensemble[other], clients, paths))
        ensemble.resume(victim)
        late[f"{role} ({ensemble[victim].kind})"] = answers_until_closed(ensemble, clients)
        leader = ensemble.wait_settled()
        load.progress()
    print(f"responses to expired sessions, and milliseconds until the last one: {late}")
    # Apache's servers keep responding for a few hundred milliseconds.
    assert not any(count for server, (count, _) in late.items() if "zoo" in server)


def short_sessions(ensemble, identity):
    """Opens eight sessions with an ephemeral znode each. Returns the clients and the paths. Returns None if a session
    expires meanwhile, which can happen on a busy machine."""
    clients = [compare.connect(ensemble[identity], timeout_ms=1500) for _ in range(8)]
    paths = [f"/asleep-{ensemble.sequence()}" for _ in clients]
    try:
        if all(client.create(path, flags=EPHEMERAL).err == OK for client, path in zip(clients, paths)):
            return clients, paths
    except Gone:
        pass
    return None


def are_over(member, clients, paths):
    """Returns whether all these ephemerals are gone from this member. The clients send a request in any case."""
    for client in clients:
        ask(client)
    try:
        witness = compare.connect(member)
        left = [path for path in paths if witness.exists(path)]
        witness.end()
        return not left
    except Gone:
        return False


def ask(client):
    """Sends a ping and a read without waiting for the responses."""
    client.ping()
    client.socket.send(frame(request(1, Op.EXISTS, path_watch("/", False))))


def answers_until_closed(ensemble, clients):
    """Reads until all these clients are disconnected. Returns the number of successful responses, and the time of the
    last one in milliseconds."""
    begin, count, last_ms, left = time.monotonic(), 0, 0, list(clients)

    def are_closed():
        nonlocal count, last_ms
        for client in list(left):
            ask(client)
            while (answer := client.socket.receive(0.0005)) not in (CLOSED, SILENT):
                if answer[12:16] == bytes(4):
                    count, last_ms = count + 1, round(1000 * (time.monotonic() - begin))
            if answer == CLOSED:
                left.remove(client)
        return not left

    ensemble.wait("the connections are closed", are_closed)
    return count, last_ms
