"""A lock passes on when its holder loses its session, and the old holder learns of it. See S9 and S12 in the protocol guide.

The ensemble has three voters and an observer. Several clients hold locks on the leader, a follower and the observer. They
use kazoo's Lock and Election, or a raw connection that keeps reading (tests/system/lib/holders.py). For each lock, another
client waits in kazoo's recipe on a member without faults.
"""

import random
import threading
import time
from contextlib import suppress
from dataclasses import dataclass, replace

import pytest

from tests.system.lib.client import Client, Gone, Refused
from tests.system.lib.ensemble import Namespaces
from tests.system.lib.holders import PROMPT, RECIPES, Holder, Host, take
from tests.system.lib.wait import WAIT_SECONDS_MAX

with suppress(ImportError):  # the marker reports it
    from kazoo.client import KazooClient
    from kazoo.exceptions import KazooException, NoNodeError

pytestmark = [pytest.mark.full, pytest.mark.kazoo, pytest.mark.usefixtures("two_shards")]

TICK_MS = 1000
# S9. A member that is not sick may answer until it has learned of the session's end.
TWO_TICKS_SECONDS = 2 * TICK_MS / 1000
# For a holder that sends nothing. Its own report is timed, so the bound leaves room for a busy machine.
TOLD_SECONDS_MAX = TWO_TICKS_SECONDS + 3
# kazoo gives up a third of this before the expiry. A busy machine must not use up that margin.
SESSION_MS = 8000
# For cases that close the session. kazoo's first ping comes after every wait has ended, so the server must tell it.
LONG_SESSION_MS = 600_000
MOVES = 6
# A session expires before the leader drops its member.
CONFIG = {"tickTime": TICK_MS, "syncLimit": 12, "initLimit": 80, "maxSessionTimeout": LONG_SESSION_MS}
SIZE = 4
OBSERVER = 4
# The network namespace of the clients that are cut off.
CLIENTS = 9
SUCCESSOR_SESSION_SECONDS = 20.0
ALL = ("lock", "election", "raw")


# --- holders and their successors ----------------------------------------------------------------------


class Successor:
    """Waits for a lock in a kazoo recipe. `since` is when it acquired the lock."""

    def __init__(self, client, recipe, path):
        self.client, self.recipe, self.path = client, recipe, path
        self.since, self.may_go = None, threading.Event()
        threading.Thread(target=self.run, daemon=True).start()

    def run(self):
        try:
            take(self.client, self.recipe, self.path, self.lead)
        except KazooException:
            pass  # the trial has ended

    def lead(self):
        self.since = time.monotonic()
        self.may_go.wait()


@dataclass
class Pair:
    role: str  # of the holder's member
    recipe: str  # of the holder
    path: str
    holder: Holder
    successor: Successor = None


class Trial:
    """Holders on members of several roles, and a successor for each of them."""

    def __init__(self, world, places, *, spared=None, host=None, recipes=ALL, timeout_ms=SESSION_MS):
        """`places` maps each role to a member. `spared` lists the members that successors may use."""
        self.ensemble, self.host = world.ensemble, host or world.host
        self.pairs = []
        for role, member in places.items():
            for recipe in recipes:
                path = f"/locks-{self.ensemble.sequence()}"
                self.pairs.append(Pair(role, recipe, path, self.host.hold(recipe, self.address(member), path, timeout_ms)))
        self.client = KazooClient(
            hosts=",".join(map(self.address, spared or self.ensemble.ids)), timeout=SUCCESSOR_SESSION_SECONDS, connection_retry=PROMPT
        )
        self.client.start(WAIT_SECONDS_MAX)
        for pair in self.pairs:
            pair.holder.wait_held()
            pair.successor = Successor(self.client, RECIPES[pair.recipe], pair.path)
        self.ensemble.wait("the successors wait", lambda: all(map(self.is_awaited, self.pairs)))

    def is_awaited(self, pair):
        try:
            return len(self.client.get_children(pair.path)) == 2
        except NoNodeError:
            return False  # this member has not applied it yet

    def address(self, member):
        return self.ensemble[member].address

    def holders(self, role=None):
        return [pair.holder for pair in self.pairs if role in (None, pair.role)]

    def share(self, role, member):
        """For each holder of this role, a second client joins its session on another member. That client also counts as
        a holder."""
        last = {pair.path: pair for pair in self.pairs if pair.role == role}
        joined = [replace(pair, recipe="shared", holder=self.host.share(pair.holder, self.address(member))) for pair in last.values()]
        for pair in joined:
            pair.holder.wait_held()
        self.pairs += joined

    def wait_taken(self):
        self.ensemble.wait("all successors have their locks", lambda: all(pair.successor.since for pair in self.pairs))

    def check_over(self, grace_seconds=0.0):
        """All old holders must learn that their session has ended. None may get a response to a request that it has sent
        more than `grace_seconds` after its lock was taken. Only the sending counts, so a slow machine changes nothing."""
        self.ensemble.wait("the old holders learn of the end", lambda: all(each.over.is_set() or each.error for each in self.holders()))
        for pair in self.pairs:
            assert not pair.holder.error, pair
            assert (pair.holder.last_served or 0.0) < pair.successor.since + grace_seconds, pair

    def check_told(self):
        """After a close, the server must also tell the holders that send nothing."""
        self.check_over(TWO_TICKS_SECONDS)
        for pair in self.pairs:
            assert pair.holder.believed(since=pair.successor.since) < TOLD_SECONDS_MAX, pair

    def check_no_second_holder(self):
        """S12. Call it while the fault lasts, because a paused member may later send a response that it had begun."""
        for pair in self.pairs:
            assert pair.holder.believed(since=pair.successor.since) == 0, pair

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for pair in self.pairs:
            self.host.drop(pair.holder)
            pair.successor.may_go.set()
        self.client.stop()
        self.client.close()


# --- the cases -----------------------------------------------------------------------------------------


class World:
    """An ensemble with its clients."""

    def __init__(self, ensemble, cleanup, seed):
        self.ensemble, self.chance = ensemble, random.Random(seed)
        self.host, self.paused_host = cleanup.enter_context(Host()), cleanup.enter_context(Host())
        if isinstance(ensemble.network, Namespaces):
            ensemble.network.join(CLIENTS)
            self.distant_host = cleanup.enter_context(Host(lambda command: ensemble.network.wrap(CLIENTS, command)))

    def roles(self):
        """Returns a map from role to member."""
        leader = self.ensemble.wait_settled()
        follower = next(identity for identity in self.ensemble.participants if identity != leader)
        return {"leader": leader, "follower": follower, "observer": OBSERVER}

    def others(self, places):
        return [identity for identity in self.ensemble.ids if identity not in places.values()]

    def second_handle(self, holder, member):
        """Another client connects to the holder's session."""
        return Client(self.ensemble[member], timeout_ms=holder.timeout_ms, **holder.ticket())

    def close_session(self, holder, member):
        """Another client closes the holder's session. It tries again if the holder reconnects first."""

        def is_closed():
            try:
                # The response may be "session moved", so only a refusal shows the end.
                self.second_handle(holder, member).end()
                return False
            except Gone:
                return False
            except Refused:
                return True

        self.ensemble.wait("the session is closed", is_closed)


# Each case ends the holders' sessions in a different way.


def closed_elsewhere(world):
    """A second client closes the session on another member"""
    places = world.roles()
    elsewhere = {"leader": places["follower"], "follower": places["leader"], "observer": places["follower"]}
    with Trial(world, places, recipes=RECIPES, timeout_ms=LONG_SESSION_MS) as trial:
        for role, member in elsewhere.items():
            for holder in trial.holders(role):
                world.close_session(holder, member)
        trial.wait_taken()
        trial.check_told()


def closed_beside(world):
    """A second client closes the session on the same member"""
    places = world.roles()
    with Trial(world, places, timeout_ms=LONG_SESSION_MS) as trial:
        for role, member in places.items():
            for holder in trial.holders(role):
                world.close_session(holder, member)
        trial.wait_taken()
        trial.check_told()


def taken_over(world):
    """A second client on a follower takes it over and dies"""
    places = world.roles()
    # kazoo would take its session back.
    with Trial(world, {"leader": places["leader"]}, recipes=["raw"] * 3) as trial:
        for holder in trial.holders():
            world.second_handle(holder, places["follower"]).drop()
        trial.wait_taken()
        trial.check_over(TWO_TICKS_SECONDS)


def moved(world):
    """The session moves from member to member, then it is closed"""
    places = world.roles()
    members = world.ensemble.ids
    with Trial(world, places, recipes=["raw"], timeout_ms=LONG_SESSION_MS) as trial:
        for role in places:
            *route, last = world.chance.choices(members, k=MOVES)
            for member in route:
                trial.share(role, member)
            world.close_session(trial.holders(role)[0], last)
        trial.wait_taken()
        trial.check_over(TWO_TICKS_SECONDS)


def closed_by_older(world):
    """The session moves to a second client, the first closes it"""
    places = world.roles()
    # The leader would close the older connection before its client could close the session.
    leader = places.pop("leader")
    with Trial(world, places, recipes=["raw"] * 2, timeout_ms=LONG_SESSION_MS) as trial:
        for role in places:
            older = trial.holders(role)
            trial.share(role, leader)
            for holder in older:
                world.host.drop(holder)
                assert holder.over.wait(WAIT_SECONDS_MAX)
                # The server may already have closed its connection.
                world.close_session(holder, places[role])
        trial.wait_taken()
        trial.check_over(TWO_TICKS_SECONDS)


def client_paused(world):
    """The client is paused until the session expires"""
    with Trial(world, world.roles(), host=world.paused_host) as trial:
        world.paused_host.pause()
        trial.wait_taken()
        world.paused_host.resume()
        trial.check_over(TWO_TICKS_SECONDS)


def client_cut_off(world):
    """The client is cut off until the session expires"""
    with Trial(world, world.roles(), host=world.distant_host) as trial:
        world.ensemble.cut({CLIENTS}, world.ensemble.ids)
        trial.wait_taken()
        trial.check_no_second_holder()
        world.ensemble.heal()
        trial.check_over(TWO_TICKS_SECONDS)


def member_paused(world, places):
    """The member is paused until the session expires"""
    with Trial(world, places, spared=world.others(places)) as trial:
        world.ensemble.pause(*places.values())
        trial.wait_taken()
        trial.check_no_second_holder()
        world.ensemble.resume(*places.values())
        trial.check_over()


def member_paused_long(world, places):
    """The member is paused until the leader drops it"""
    ensemble, leader = world.ensemble, world.roles()["leader"]

    def learners():
        figures = ensemble[leader].figures()
        return sum(int(figures[f"zk_synced_{role}"].split(".")[0]) for role in ("followers", "observers"))

    with Trial(world, places, spared=world.others(places)) as trial:
        ensemble.pause(*places.values())
        trial.wait_taken()
        trial.check_no_second_holder()
        ensemble.wait("the leader closes its links", lambda: learners() == len(ensemble.ids) - 1 - len(places))
        ensemble.resume(*places.values())
        trial.check_over()


def member_cut_off(world, places):
    """The member is cut off from the others, not from the client"""
    return while_cut(world, places, lambda ensemble, others: ensemble.cut(places.values(), others))


def member_mute(world, places):
    """The member can receive from the others, but not send"""
    return while_cut(world, places, lambda ensemble, others: ensemble.cut(places.values(), others, one_way=True))


def member_deaf(world, places):
    """The member can send to the others, but not receive"""
    return while_cut(world, places, lambda ensemble, others: ensemble.cut(others, places.values(), one_way=True))


def while_cut(world, places, cut):
    with Trial(world, places, spared=world.others(places)) as trial:
        cut(world.ensemble, world.others(places))
        trial.wait_taken()
        trial.check_no_second_holder()
        assert all(pair.holder.over.is_set() for pair in trial.pairs if pair.recipe == "raw"), "a connection outlasts its session"
        world.ensemble.heal()
        trial.check_over()


def machine_paused(world, places):
    """Member and client are paused until the session expires"""
    with Trial(world, places, spared=world.others(places), host=world.paused_host) as trial:
        world.ensemble.pause(*places.values())
        world.paused_host.pause()
        trial.wait_taken()
        world.paused_host.resume()
        world.ensemble.resume(*places.values())
        trial.check_over()


def member_killed(world, places):
    """The member is killed, and started after the expiry"""
    with Trial(world, places, spared=world.others(places)) as trial:
        world.ensemble.kill(*places.values())
        trial.wait_taken()
        trial.check_no_second_holder()
        world.ensemble.spawn(list(places.values()))
        world.ensemble.wait_settled()
        trial.check_over()


# --- the tests -----------------------------------------------------------------------------------------


@pytest.fixture
def world(request, new_ensemble, cleanup, seed):
    network = "namespaces" if request.node.get_closest_marker("namespaces") else "loopback"
    world = World(new_ensemble(["zoo"] * SIZE, observers={OBSERVER}, config=CONFIG, network=network), cleanup, seed)
    world.ensemble.start()
    return world


@pytest.mark.parametrize(
    "case",
    [
        closed_elsewhere,
        closed_beside,
        closed_by_older,
        moved,
        taken_over,
        client_paused,
        pytest.param(client_cut_off, marks=pytest.mark.namespaces),
    ],
)
def test_session_ends(world, case):
    case(world)


def fault(case, whom):
    is_partition = case in (member_cut_off, member_mute, member_deaf)
    return pytest.param(case, whom, id=f"{case.__name__}-{whom}", marks=[pytest.mark.namespaces] if is_partition else [])


# A leader that cannot receive is left out, because its votes can block the next election, with Apache's servers too.
@pytest.mark.parametrize(
    "case, whom",
    [
        *(
            fault(case, whom)
            for case in (member_paused, member_cut_off, member_killed, machine_paused, member_mute)
            for whom in ("leader", "learners")
        ),
        fault(member_paused_long, "learners"),
        fault(member_deaf, "learners"),
    ],
)
def test_member_fails(world, case, whom):
    """The fault hits the leader, or a follower and the observer together."""
    case(world, {role: member for role, member in world.roles().items() if (role == "leader") == (whom == "leader")})
