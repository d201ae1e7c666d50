"""Measures how long two clients both believe that they hold a lock, after the old holder has lost its session. The
overlap with our servers must not exceed that with Apache's in the same run.

    tests/py ensemble.locks                               three rounds
    tests/py ensemble.locks --rounds 10 --only paused     more rounds of the cases whose names contain the word
    tests/py ensemble.locks --long                        all cases
    tests/py ensemble.locks --kinds apache,apache         Apache's servers against themselves, to measure the noise
    tests/py ensemble.locks --list

Both ensembles have three voters and an observer. They run the same steps at the same time, so that the machine's noise
affects both. In each step, several clients hold locks on the leader, a follower and the observer. They use kazoo's Lock
and Election, or a raw connection that keeps reading (tests/lib/holders.py). For each lock, another client waits in
kazoo's recipe on a member without faults.

The result is the median over all rounds of each round's worst holder. Ours may exceed Apache's by the measurement
error: two read intervals plus the machine's wake-up delay. One more tick is allowed where two timeouts race that both
servers check once per tick. A single long overlap may be noise, so the case is repeated and only a second one fails.

Partitions need network namespaces (root). Without them, the test prints a warning and runs the other cases.
"""

import argparse
import logging
import math
import os
import random
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from statistics import median

from kazoo.client import KazooClient
from kazoo.exceptions import KazooException, NoNodeError

from tests.lib.client import Client, Gone, Refused
from tests.lib.ensemble import Ensemble, namespaces_permitted
from tests.lib.holders import PROMPT, READ_SECONDS, RECIPES, Holder, Host, take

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
ROLES = ["leader", "follower", "observer"]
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
    role: str                   # of the holder's member
    recipe: str                 # of the holder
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
        self.client = KazooClient(hosts=",".join(map(self.address, spared or self.ensemble.ids)),
                                  timeout=SUCCESSOR_SESSION_SECONDS, connection_retry=PROMPT)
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
        return "{}:{}".format(*self.ensemble.addresses()[member])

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

    def __init__(self, kind, network, seed):
        self.kind, self.chance = kind, random.Random(seed)
        self.ensemble = Ensemble([kind] * SIZE, observers={OBSERVER}, config=CONFIG, network=network, label="locks")
        self.host, self.paused_host, self.distant_host = Host(), Host(), None
        if network == "namespaces":
            self.ensemble.network.join(CLIENTS)
            self.distant_host = Host(lambda command: self.ensemble.network.wrap(CLIENTS, command))

    def hosts(self):
        return [host for host in (self.host, self.paused_host, self.distant_host) if host]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for host in self.hosts():
            host.close()
        self.ensemble.close()

    def roles(self):
        """Returns a map from role to member."""
        leader = self.ensemble.wait_settled()
        follower = next(identity for identity in self.ensemble.participants if identity != leader)
        return {"leader": leader, "follower": follower, "observer": OBSERVER}

    def others(self, places):
        return [identity for identity in self.ensemble.ids if identity not in places.values()]

    def second_handle(self, holder, member):
        """Another client connects to the holder's session."""
        return Client(*self.ensemble.addresses()[member], timeout_ms=holder.timeout_ms, **holder.ticket())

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


# Each case ends the holders' sessions in a different way and returns the overlaps. The table shows the docstrings.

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


# Cases without member faults run concurrently. The others run one at a time: on the leader, and on a follower and the
# observer together.
TO_SESSIONS = [closed_elsewhere, closed_beside, closed_by_older, moved, taken_over, client_paused, client_cut_off]
TO_MEMBERS = [(member_paused, "leader"), (member_paused, "learners"), (member_paused_long, "learners"), (member_cut_off, "leader"),
              (member_cut_off, "learners"), (member_killed, "leader"), (member_killed, "learners")]
# Only with --long. A leader that cannot receive is left out, because its votes can block the next election, with
# Apache's servers too.
MORE_TO_MEMBERS = [(machine_paused, "leader"), (machine_paused, "learners"), (member_mute, "leader"), (member_mute, "learners"),
                   (member_deaf, "learners")]
WAYS = [*TO_SESSIONS, *dict.fromkeys(each for each, _ in TO_MEMBERS + MORE_TO_MEMBERS)]
LONG = {each for each, _ in MORE_TO_MEMBERS}
PARTITIONS = {client_cut_off, member_cut_off, member_mute, member_deaf}


def end_sessions(world, chosen):
    with ThreadPoolExecutor(len(chosen)) as pool:
        return {each: future.result() for each, future in [(each, pool.submit(each, world)) for each in chosen]}


def hit_members(world, each, whom):
    places = {role: member for role, member in world.roles().items() if (role == "leader") == (whom == "leader")}
    return {each: each(world, places)}


# --- the comparison ------------------------------------------------------------------------------------

class Comparison:
    """The overlaps of Apache's ensemble and of ours."""

    def __init__(self, worlds):
        self.worlds = worlds
        self.overlaps = {}                  # (way, role) to the overlaps of each world, one for each round

    def play(self, chosen, rounds):
        steps = []
        if to_sessions := [each for each in TO_SESSIONS if each in chosen]:
            steps.append(lambda world: end_sessions(world, to_sessions))
        steps += [partial(hit_members, each=each, whom=whom) for each, whom in TO_MEMBERS + MORE_TO_MEMBERS if each in chosen]
        with ThreadPoolExecutor(len(self.worlds)) as pool:
            for step in steps * rounds:
                began = time.monotonic()
                for at, results in enumerate(pool.map(step, self.worlds)):
                    for way, by_role in results.items():
                        self.add(at, way, by_role)
                print(f"{time.monotonic() - began:.1f} s", flush=True)

    def add(self, at, way, by_role):
        for role, by_recipe in by_role.items():
            self.overlaps.setdefault((way, role), [[] for _ in self.worlds])[at].append(max(by_recipe.values()))
            print(f"{self.worlds[at].kind:7} {way.__name__:18} {role:9}",
                  ", ".join(f"{recipe} {overlap:.3f} s" for recipe, overlap in by_recipe.items()), flush=True)

    def noise(self):
        return max(world.host.late() for world in self.worlds)

    def allowance(self, way, role):
        """Returns by how many seconds our median may exceed Apache's."""
        # A learner's link and its clients' sessions time out together, but on different members and ticks.
        do_timeouts_race = way in (member_cut_off, member_mute, member_deaf) and role != "leader"
        return (TICK_SECONDS if do_timeouts_race else 2 * READ_SECONDS) + self.noise()

    def is_longer(self, way, role):
        """Returns whether our holders overlap for longer: in the median, or more than once by more than a tick."""
        apache, ours = self.overlaps[way, role]
        return median(ours) > median(apache) + self.allowance(way, role) or len(self.outliers(way, role)) > 1

    def outliers(self, way, role):
        apache, ours = self.overlaps[way, role]
        return [overlap for overlap in ours if overlap > max(apache) + TICK_SECONDS + self.noise()]

    def doubtful(self):
        """Returns the cases that need more rounds."""
        return {way for way, role in self.overlaps if self.is_longer(way, role) or self.outliers(way, role)}

    def table(self):
        """Prints the table. Returns the number of failing rows."""
        names = [world.kind for world in self.worlds]
        print(f"TABLE {'how the holder of a lock loses its session':58} {'on':9} {names[0]:>17} {names[1]:>17} {'allowed':>9}")
        wrong = 0
        for way, role in sorted(self.overlaps, key=lambda key: (WAYS.index(key[0]), ROLES.index(key[1]))):
            apache, ours = self.overlaps[way, role]
            is_longer = self.is_longer(way, role)
            wrong += is_longer
            print(f"TABLE {way.__doc__:58} {role:9} {seconds(apache)} {seconds(ours)} "
                  f"{median(apache) + self.allowance(way, role):9.2f} {'TOO LONG' if is_longer else 'ok'}")
        return wrong


def seconds(overlaps):
    """Median and maximum, as text."""
    return " ".join(f"{'for ever' if value == math.inf else f'{value:.2f}':>8}" for value in (median(overlaps), max(overlaps)))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kinds", default="apache,zoo", help="the two kinds of server to compare")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", action="append", help="only the cases whose names contain this word")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="seed for the routes on which sessions move")
    parser.add_argument("--long", action="store_true", help="also run the cases that the quick set omits")
    parser.add_argument("--list", action="store_true")
    options = parser.parse_args()
    if options.list:
        for each in WAYS:
            print(f"{each.__name__:20} {'(--long) ' if each in LONG else ''}{each.__doc__}")
        return 0
    print(f"--seed {options.seed}")
    logging.disable(logging.CRITICAL)
    chosen = [each for each in WAYS if (options.long or options.only or each not in LONG)
              and (not options.only or any(word in each.__name__ for word in options.only))]
    network = "namespaces"
    if refusal := namespaces_permitted():
        if os.environ.get("ZOO_NAMESPACES") == "required":
            print(f"network namespaces are required: {refusal}")
            return 1
        print(f"TABLE PARTITIONS NOT TESTED, this machine does not permit network namespaces: {refusal}")
        chosen, network = [each for each in chosen if each not in PARTITIONS], "loopback"
    with ExitStack() as stack:
        worlds = [stack.enter_context(World(kind, network, options.seed)) for kind in options.kinds.split(",")]
        with ThreadPoolExecutor(len(worlds)) as pool:
            list(pool.map(lambda world: world.ensemble.start(), worlds))
        comparison = Comparison(worlds)
        comparison.play(chosen, options.rounds)
        # A failure may be noise, so run more rounds.
        if doubtful := comparison.doubtful():
            print(f"again: {', '.join(way.__name__ for way in doubtful)}")
            comparison.play(doubtful, options.rounds)
        wrong = comparison.table()
        print(f"a sleeping process woke up {comparison.noise():.3f} s late; {wrong} of {len(comparison.overlaps)} overlaps are too long")
        return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
