"""Measures how long two clients both believe that they hold a lock, after the old holder has lost its session. The
overlap with our servers must not exceed that with Apache's in the same run.

Both ensembles have three voters and an observer. They run the same steps at the same time, so that the machine's noise
affects both. In each step, several clients hold locks on the leader, a follower and the observer. They use kazoo's Lock
and Election, or a raw connection that keeps reading (tests/system/lib/holders.py). For each lock, another client waits in
kazoo's recipe on a member without faults.

The result is the median over all rounds of each round's worst holder. Ours may exceed Apache's by the measurement
error: two read intervals plus the machine's wake-up delay. One more tick is allowed where two timeouts race that both
servers check once per tick. A single long overlap may be noise, so the case is repeated and only a second one fails.
"""

import math
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from statistics import median

import pytest

from tests.system.lib.client import Client, Gone, Refused
from tests.system.lib.ensemble import Namespaces
from tests.system.lib.holders import PROMPT, READ_SECONDS, RECIPES, Holder, Host, take

with suppress(ImportError):  # the marker reports it
    from kazoo.client import KazooClient
    from kazoo.exceptions import KazooException, NoNodeError

pytestmark = [pytest.mark.full, pytest.mark.quiet, pytest.mark.apache, pytest.mark.kazoo, pytest.mark.usefixtures("two_shards")]

ROUNDS = 3
# Long enough that a delay of one tick stands out from the noise.
TICK_MS = 1000
TICK_SECONDS = TICK_MS / 1000
SYNC_TICKS = 3
SESSION_MS = 1500
# For cases that close the session. kazoo pings after a third of this timeout, and must learn of the close earlier.
LONG_SESSION_MS = 12_000
MOVES = 6
CONFIG = {"tickTime": TICK_MS, "syncLimit": SYNC_TICKS, "initLimit": 80, "minSessionTimeout": SESSION_MS}
SIZE = 4
OBSERVER = 4
# The network namespace of the clients that are cut off.
CLIENTS = 9
TAKEN_SECONDS_MAX = 15.0
OVER_SECONDS_MAX = 4.0
SUCCESSOR_SESSION_SECONDS = 20.0
ALL = ("lock", "election", "raw")


# --- holders and their successors ----------------------------------------------------------------------


class Successor:
    """Waits for a lock in a kazoo recipe. `since` is when it acquired the lock."""

    def __init__(self, client, recipe, path):
        self.client, self.recipe, self.path = client, recipe, path
        self.since, self.has_it, self.may_go = None, threading.Event(), threading.Event()
        threading.Thread(target=self.run, daemon=True).start()

    def run(self):
        try:
            take(self.client, self.recipe, self.path, self.lead)
        except KazooException:
            pass  # the trial has ended

    def lead(self):
        self.since = time.monotonic()
        self.has_it.set()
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
        self.client.start(TAKEN_SECONDS_MAX)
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
        """Waits until all successors have their locks, or until a timeout."""
        deadline = time.monotonic() + TAKEN_SECONDS_MAX
        for pair in self.pairs:
            pair.successor.has_it.wait(max(0.0, deadline - time.monotonic()))

    def wait_doubt(self):
        """Waits until no old holder believes that it has its lock, or until a timeout."""
        deadline = time.monotonic() + OVER_SECONDS_MAX
        while any(holder.believes() for holder in self.holders()) and time.monotonic() < deadline:
            time.sleep(0.02)  # the polling interval of a bounded wait

    def wait_over(self):
        """Waits until all old holders know that their session has ended, or until a timeout."""
        deadline = time.monotonic() + OVER_SECONDS_MAX
        for holder in self.holders():
            holder.over.wait(max(0.0, deadline - time.monotonic()))

    def overlaps(self, since=0.0):
        """Returns the longest overlap after `since`, in seconds, by role and recipe. A lock that its successor never
        acquires counts as infinite."""
        worst = {}
        for pair in self.pairs:
            if pair.holder.error:
                raise RuntimeError(f"a client fails unexpectedly: {pair.holder.error}")
            acquired = pair.successor.since
            overlap = pair.holder.believed(max(acquired, since)) if acquired else math.inf
            by_recipe = worst.setdefault(pair.role, {})
            by_recipe[pair.recipe] = max(overlap, by_recipe.get(pair.recipe, 0.0))
        return worst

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
                return self.second_handle(holder, member).end()
            except Gone:
                return False
            except Refused:
                return True

        self.ensemble.wait("the session is closed", is_closed)


# Each case ends the holders' sessions in a different way and returns the overlaps.


def closed_elsewhere(world):
    """A second client closes the session on another member"""
    places = world.roles()
    elsewhere = {"leader": places["follower"], "follower": places["leader"], "observer": places["follower"]}
    with Trial(world, places, recipes=RECIPES, timeout_ms=LONG_SESSION_MS) as trial:
        for role, member in elsewhere.items():
            for holder in trial.holders(role):
                world.close_session(holder, member)
        trial.wait_taken()
        trial.wait_over()
        return trial.overlaps()


def closed_beside(world):
    """A second client closes the session on the same member"""
    places = world.roles()
    with Trial(world, places, timeout_ms=LONG_SESSION_MS) as trial:
        for role, member in places.items():
            for holder in trial.holders(role):
                world.close_session(holder, member)
        trial.wait_taken()
        trial.wait_over()
        return trial.overlaps()


def taken_over(world):
    """A second client on a follower takes it over and dies"""
    places = world.roles()
    # kazoo would take its session back.
    with Trial(world, {"leader": places["leader"]}, recipes=["raw"] * 3) as trial:
        for holder in trial.holders():
            world.second_handle(holder, places["follower"]).drop()
        trial.wait_taken()
        trial.wait_over()
        return trial.overlaps()


def moved(world):
    """The session moves from member to member, then it is closed"""
    places = world.roles()
    # Use a fixed order, so that both ensembles get the same routes.
    members = [*places.values(), *world.others(places)]
    with Trial(world, places, recipes=["raw"], timeout_ms=LONG_SESSION_MS) as trial:
        for role in places:
            *route, last = world.chance.choices(members, k=MOVES)
            for member in route:
                trial.share(role, member)
            world.close_session(trial.holders(role)[0], last)
        trial.wait_taken()
        trial.wait_over()
        return trial.overlaps()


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
                holder.over.wait(OVER_SECONDS_MAX)
                # The server may already have closed its connection.
                world.close_session(holder, places[role])
        trial.wait_taken()
        trial.wait_over()
        return trial.overlaps()


def client_paused(world):
    """The client is paused until the session expires"""
    with Trial(world, world.roles(), host=world.paused_host) as trial:
        world.paused_host.pause()
        trial.wait_taken()
        resumed = time.monotonic()
        world.paused_host.resume()
        trial.wait_over()
        return trial.overlaps(since=resumed)


def client_cut_off(world):
    """The client is cut off until the session expires"""
    network = world.ensemble.network
    with Trial(world, world.roles(), host=world.distant_host) as trial:
        for member in world.ensemble.ids:
            network.drop(member, CLIENTS)
            network.drop(CLIENTS, member)
        trial.wait_taken()
        for member in world.ensemble.ids:
            network.pass_again(member, CLIENTS)
            network.pass_again(CLIENTS, member)
        trial.wait_over()
        return trial.overlaps()


def member_paused(world, places):
    """The member is paused until the session expires"""
    with Trial(world, places, spared=world.others(places)) as trial:
        world.ensemble.pause(*places.values())
        trial.wait_taken()
        world.ensemble.resume(*places.values())
        trial.wait_over()
        return trial.overlaps()


def member_paused_long(world, places):
    """The member is paused until the leader drops it"""
    ensemble, leader = world.ensemble, world.roles()["leader"]

    def learners():
        figures = ensemble[leader].figures()
        return sum(int(figures[f"zk_synced_{role}"].split(".")[0]) for role in ("followers", "observers"))

    with Trial(world, places, spared=world.others(places)) as trial:
        ensemble.pause(*places.values())
        trial.wait_taken()
        ensemble.wait("the leader closes its links", lambda: learners() == len(ensemble.ids) - 1 - len(places))
        ensemble.resume(*places.values())
        trial.wait_over()
        return trial.overlaps()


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
        trial.wait_doubt()
        world.ensemble.heal()
        trial.wait_over()
        return trial.overlaps()


def machine_paused(world, places):
    """Member and client are paused until the session expires"""
    with Trial(world, places, spared=world.others(places), host=world.paused_host) as trial:
        world.ensemble.pause(*places.values())
        world.paused_host.pause()
        trial.wait_taken()
        resumed = time.monotonic()
        world.paused_host.resume()
        world.ensemble.resume(*places.values())
        trial.wait_over()
        return trial.overlaps(since=resumed)


def member_killed(world, places):
    """The member is killed, and started after the expiry"""
    with Trial(world, places, spared=world.others(places)) as trial:
        world.ensemble.kill(*places.values())
        trial.wait_taken()
        world.ensemble.spawn(list(places.values()))
        world.ensemble.wait_settled()
        trial.wait_over()
        return trial.overlaps()


# --- the comparison ------------------------------------------------------------------------------------


@pytest.fixture
def worlds(request, new_ensemble, cleanup, seed):
    """Apache's ensemble and ours."""
    network = "namespaces" if request.node.get_closest_marker("namespaces") else "loopback"
    worlds = [
        World(new_ensemble([kind] * SIZE, observers={OBSERVER}, config=CONFIG, network=network), cleanup, seed)
        for kind in ("apache", "zoo")
    ]
    for world in worlds:
        world.ensemble.start()
    return worlds


def compare(worlds, case, allowance, note_repeat):
    """Runs the case in both worlds at once. Our median may exceed Apache's by `allowance` seconds and the noise."""
    overlaps = {}  # role to Apache's overlaps and ours, one for each round

    def play(rounds):
        with ThreadPoolExecutor(len(worlds)) as pool:
            for _ in range(rounds):
                for at, by_role in enumerate(pool.map(case, worlds)):
                    print(worlds[at].ensemble[1].kind, by_role)
                    for role, by_recipe in by_role.items():
                        overlaps.setdefault(role, ([], []))[at].append(max(by_recipe.values()))

    def too_long(outliers_max):
        """The roles whose holders overlap for longer with ours: in the median, or too often by more than a tick."""
        noise = max(world.host.late() for world in worlds)
        print(f"a sleeping process woke up {noise:.3f} s late")
        return {
            role: (apache, ours)
            for role, (apache, ours) in overlaps.items()
            if median(ours) > median(apache) + allowance + noise
            or sum(overlap > max(apache) + TICK_SECONDS + noise for overlap in ours) > outliers_max
        }

    play(ROUNDS)
    # A failure may be noise, so run more rounds. The first ones still count, and the total stays odd.
    if roles := too_long(outliers_max=0):
        note_repeat(f"long overlaps: {roles}")
        play(ROUNDS + 1)
        assert not too_long(outliers_max=1)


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
def test_session_ends(worlds, case, note_repeat):
    compare(worlds, case, 2 * READ_SECONDS, note_repeat)


def fault(case, whom):
    is_partition = case in (member_cut_off, member_mute, member_deaf)
    # A learner's link and its clients' sessions time out together, but on different members and ticks.
    allowance = TICK_SECONDS if is_partition and whom == "learners" else 2 * READ_SECONDS
    return pytest.param(case, whom, allowance, id=f"{case.__name__}-{whom}", marks=[pytest.mark.namespaces] if is_partition else [])


# A leader that cannot receive is left out, because its votes can block the next election, with Apache's servers too.
@pytest.mark.parametrize(
    "case, whom, allowance",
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
def test_member_fails(worlds, case, whom, allowance, note_repeat):
    """The fault hits the leader, or a follower and the observer together."""

    def hit(world):
        return case(world, {role: member for role, member in world.roles().items() if (role == "leader") == (whom == "leader")})

    compare(worlds, hit, allowance, note_repeat)
