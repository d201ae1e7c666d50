"""The workloads of benches/compare/summary, their targets, and the tables that show them."""

from dataclasses import dataclass

from benches.compare.lib import threads
from benches.compare.lib.figures import markdown, number, with_unit
from benches.compare.lib.stages import RATE, WRITE_PERCENT

BACKENDS = ("io_uring", "epoll")


@dataclass(frozen=True)
class Work:
    what: str
    workload: str
    connections: int
    outstanding: int = 1
    through: str = None  # "leader" or "follower"; by default, the connections are spread over all servers
    rate: int = None

    @property
    def is_pipelined(self):
        return self.outstanding > 1 and not self.rate

    def figure(self, percentile):
        return f"{self.what}: {percentile}"


LONE = Work("One write at a time", "set", 1)
LOCKS = [Work(f"Lock recipe, {count} contender{'s' * (count > 1)}", "lock", count) for count in (1, 8, 64)]
ELECTION = Work("Election recipe, 8 contenders", "election", 8)
SINGLE_READS = Work("Reads, 64 × 1", "get", 64)
FIXED_RATE = Work(f"{RATE:,} requests/s, {WRITE_PERCENT} % writes", "mix", 32, 64, rate=RATE)
READS = Work("Pipelined reads, 32 × 32", "get", 32, 32)
WRITES = Work("Pipelined writes, 32 × 32", "set", 32, 32)
LONE_THREE = [Work(f"Three servers, one write at a time to a {role}", "set", 1, through=role) for role in ("leader", "follower")]
WRITES_THREE = Work("Three servers, pipelined writes, 32 × 32", "set", 32, 32)
FAILOVER = "From a leader's crash to the next acknowledged write"
IDLE, IDLE_THREE = "Idle, share of one core", "Three servers, idle, share of one core"
MEMORY = "Resident memory with a million znodes"


@dataclass(frozen=True)
class Line:
    """A figure, and the bounds of ours divided by that of the other side."""

    figure: str
    unit: str = "/s"
    at_least: float = None
    at_most: float = None

    def is_met(self, ratio):
        return (self.at_least is None or ratio >= self.at_least) and (self.at_most is None or ratio <= self.at_most)


AGAINST = {
    "apache": [
        Line(LONE.what, at_least=1.3),
        Line(LONE.figure("p99"), "us", at_most=1),
        *(Line(work.what, at_least=1.5) for work in LOCKS),
        Line(ELECTION.what),
        Line(SINGLE_READS.what),
        # A latency at a rate that a server does not sustain only measures its queue, so the rate is shown too.
        Line(FIXED_RATE.what),
        Line(FIXED_RATE.figure("p99"), "us"),
        Line(READS.what, at_least=8),
        Line(WRITES.what, at_least=5),
        *(line for work in LONE_THREE for line in (Line(work.what, at_least=1.8), Line(work.figure("p99"), "us", at_most=1))),
        Line(WRITES_THREE.what, at_least=5),
        Line(FAILOVER, "s", at_most=0.33),
        Line(MEMORY, "bytes", at_most=0.2),
        Line(IDLE, "%"),
        Line(IDLE_THREE, "%"),
    ],
    "floor": [Line(LONE.figure("p50"), "us", at_most=1.15)],
    "earlier": [
        *(Line(work.what) for work in (LONE, *LONE_THREE)),
        *(Line(work.what, at_least=0.95) for work in (READS, WRITES, WRITES_THREE)),
    ],
}
HEADLINES = {READS.what, WRITES_THREE.what, LONE.what, LONE_THREE[1].what, LOCKS[1].what, FAILOVER, MEMORY}


def missed(samples, line, other):
    """The backends that miss the line's target."""
    return [backend for backend in BACKENDS if not line.is_met(samples.ratio(line.figure, other, backend))]


def measured(samples, other):
    return [line for line in AGAINST[other] if samples.has(line.figure, other, *BACKENDS)]


def comparison(samples, other, name):
    """Both backends against the side `other`."""
    rows = []
    for line in measured(samples, other):
        row = [line.figure, *(with_unit(samples.median(line.figure, side), line.unit) for side in (other, *BACKENDS))]
        for backend in BACKENDS:
            low, high = samples.ratio_spread(line.figure, other, backend)
            spread = f" ({low:.2f} to {high:.2f})" if low < high else ""
            row.append(f"{samples.ratio(line.figure, other, backend):.2f}{spread}")
        target = f"≥ {line.at_least}" if line.at_least else f"≤ {line.at_most}" if line.at_most else ""
        failed = missed(samples, line, other)
        rows.append([*row, target and f"{target}: " + (f"**missed** by {' and '.join(failed)}" if failed else "met")])
    return rows and markdown(["Workload", name, *BACKENDS, *(f"Ratio, {backend}" for backend in BACKENDS), "Target"], rows)


def headlines(samples, apache):
    """The short table of the main README."""
    rows = [[line.figure, *(with_unit(samples.median(line.figure, side), line.unit) for side in ("apache", BACKENDS[0]))]
            for line in measured(samples, "apache") if line.figure in HEADLINES]
    return markdown(["Workload", apache, "zoo_server"], rows)


def estimates(samples):
    rows = []
    for work in (SINGLE_READS, READS, WRITES, WRITES_THREE):
        if samples.has(work.figure("CPU"), *threads.ROLES):
            cost = {role: samples.median(work.figure("CPU"), role) for role in threads.ROLES}
            limits = (threads.estimate(cost, shards) for shards in threads.SHARDS.values())
            rows.append([work.what, *(f"{value:.2f} µs" for value in cost.values()),
                         *(f"{number(float(f'{rate:.2g}'))} /s ({role})" for rate, role in limits)])
    header = ["CPU time per request", *map(str.capitalize, threads.ROLES)]
    return rows and markdown([*header, *(f"**Estimate** for {cores} cores (bottleneck)" for cores in threads.SHARDS)], rows)
