"""One trial of the matrix of faults: a new ensemble, lock holders of every kind on every member, and one fault."""

import itertools
import random
import threading
import time
from contextlib import ExitStack
from typing import NamedTuple

from tests.system.ensemble import sickness
from tests.system.lib import compare
from tests.system.lib.holders import Host
from tests.system.lib.wait import wait_for

# A session can expire this long after its timeout: syncLimit, an election, and two ticks.
LATE_SECONDS = 18
RIVAL_SESSION_MS = 40_000
RECIPES = {"Curator": "latch", "kazoo": "lock"}
ROLES = {"leader": sickness.LEADER, "follower": sickness.FOLLOWER}
# A holder starts on the first member of its route. Each cell has one holder for each route, so two on each member.
ROUTES = list(itertools.permutations((1, 2, 3)))
# Starting needs much CPU time, and would disturb the trials that are under way if several did it at once.
_starting = threading.Lock()


class Fault(NamedTuple):
    role: str
    name: str

    def __str__(self):
        return f"{self.role}: {self.name}"


FAULTS = [Fault(role, name) for role in ROLES for name in sickness.FAULTS if (role, name) != ("follower", "dead machine")]
OURS = "ZZZ"


class Cell(NamedTuple):
    client: str
    activity: str
    session_seconds: int

    def __str__(self):
        return f"{self.client} {self.activity} {self.session_seconds} s"


CELLS = [Cell(*each) for each in itertools.product(RECIPES, ("idle", "busy"), (4, 10, 30))]
# These sessions are the first to be lost, and only they are shorter than syncLimit.
SHORT_CELLS = [cell for cell in CELLS if cell.session_seconds == 4]


class Score(NamedTuple):
    lost: int  # sessions
    twice: float  # the longest time in seconds for which a lock had two holders
    twice_running: float  # the same, without the holders of a stopped process


class Contest:
    """A lock with its holder, and later its rival."""

    def __init__(self, ensemble, host, cell, route):
        self.ensemble, self.host, self.cell, self.route = ensemble, host, cell, route
        self.path, self.rival = f"/lock-{ensemble.sequence()}", None
        self.holder = self._join(route, cell.session_seconds * 1000, is_busy=cell.activity == "busy")

    def _join(self, route, timeout_ms, **options):
        address = ",".join(self.ensemble[identity].address for identity in route)
        return self.host.hold(RECIPES[self.cell.client], address, self.path, timeout_ms, **options)

    def add_rival(self, sick):
        self.rival = self._join([identity for identity in self.route if identity != sick], RIVAL_SESSION_MS)

    def is_in_place(self):
        """Whether the holder has never left its first member. A session's id begins with the id of its first member."""
        return len(self.holder.changes) == 1 and self.holder.session[0] >> 56 == self.route[0]

    def is_lost(self):
        return self.holder.over.is_set() or self.taken_at() is not None

    def taken_at(self):
        return next((when for when, believes in self.rival.changes if believes), None)

    def twice(self):
        return round(self.holder.believed(since=self.taken_at()), 2) if self.taken_at() else 0.0

    def story(self, since):
        events = [(when, "connected" if believes else "not connected") for when, believes in self.holder.changes[1:]]
        if self.holder.over.is_set():
            events[-1] = events[-1][0], "learns that its session is lost"
        events += [(self.taken_at(), "the rival has the lock")] if self.taken_at() else []
        return f"{self.cell}, route {self.route}: " + ", ".join(f"{when - since:.2f} s {what}" for when, what in sorted(events))


def place(ensemble, hosts, sick, cells):
    """Returns the contests, once every holder is on its member and every rival waits."""
    contests = {}

    def are_in_place():
        # While a JVM warms up, a short session may give its first member up.
        due = [key for key in itertools.product(cells, ROUTES) if key not in contests or not contests[key].is_in_place()]
        for cell, route in due:
            if old := contests.get((cell, route)):
                old.host.drop(old.holder)
                old.host.drop(old.rival)
            contests[cell, route] = Contest(ensemble, hosts[cell.client], cell, route)
        for key in due:
            contests[key].holder.wait_held()
            contests[key].add_rival(sick)
        with compare.connect(ensemble[sickness.LEADER]) as witness:
            wait_for(
                "all rivals wait",
                lambda: all(len(witness.children(contests[key].path)) == 2 or not contests[key].is_in_place() for key in due),
                every=0.1,
            )
        return not due

    wait_for("all holders are on their members", are_in_place, 180)
    return list(contests.values())


def score(ensemble, contests):
    running = [each for each in contests if not ensemble[each.route[0]].paused]
    return Score(sum(each.is_lost() for each in contests), max(map(Contest.twice, contests)), max(map(Contest.twice, running)))


def run(word, fault, new_curator_host, cells):
    """Returns the score of each cell. Prints the story of each lock that `OURS` loses, in seconds since the fault."""
    sick, has_disk = ROLES[fault.role], fault.name == "hanging disk"
    with ExitStack() as stack:
        with _starting:
            ensemble = sickness.start(stack, word, sickness.SMALL_LOG, disks=[sick] if has_disk else [])
            hosts = {"Curator": stack.enter_context(new_curator_host()), "kazoo": stack.enter_context(Host())}
            contests = place(ensemble, hosts, sick, cells)
        # The outcome depends on where the fault falls between two ticks, and between two pings.
        time.sleep(random.uniform(2, 6))
        assert ensemble.leader() == sickness.LEADER and not any(map(Contest.is_lost, contests)), "the machine is too busy"
        began = time.monotonic()
        sickness.FAULTS[fault.name](ensemble, sick, stack)
        time.sleep(max(0.0, began + max(cell.session_seconds for cell in cells) + LATE_SECONDS - time.monotonic()))
        scores = [score(ensemble, [each for each in contests if each.cell == cell]) for cell in cells]
        if word == OURS:
            for lost in filter(Contest.is_lost, contests):
                print(f"{fault}, {lost.story(began)}")
            leader = ensemble.leader()
            assert leader != sick and ensemble[leader].figures()["zk_synced_followers"] == "1", f"{fault} had no effect"
        assert all(host.process.poll() is None for host in hosts.values()), "the clients' process has ended"
        assert not any(each.rival.error or each.rival.over.is_set() for each in contests), "a rival has given up"
        for member in ensemble.members.values():
            assert member.alive(), f"{member.name} has exited"
            member.check_no_panic()
        return scores
