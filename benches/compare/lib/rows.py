"""The rows of the table: their measurements, targets and verdicts.

A row is measured by a *stage* (see stages.py), which puts its figures into `Samples` under the names used here.
"""

from dataclasses import dataclass
from typing import Callable

from benches.compare.lib.figures import Samples, number, with_unit

SWEEP = (1, 2, 4, 8, 16, 32, 64, 128, 256)


@dataclass
class Verdict:
    """One line of the table."""

    what: str
    theirs: str
    ours: str
    ratio: str
    wanted: str
    met: bool
    spread: str = ""
    note: str = ""


@dataclass
class Row:
    """`judge` builds the table lines from the figures. It is called only if the figures exist."""

    name: str
    stage: str
    what: str
    judge: Callable[["Row", Samples], list]

    def verdicts(self, samples):
        return self.judge(self, samples)


def _between(samples, name, unit, side):
    low, high = samples.spread(name, side)
    return f"{with_unit(low, unit)} to {with_unit(high, unit)}"


def _with_spread(told, shown, ends):
    """Formats a ratio, with the lowest and highest ratio of a round."""
    least, greatest = (shown.format(end).removesuffix(" ×") for end in ends)
    return told if least == greatest else f"{told} ({least} to {greatest})"


def _spread(samples, name, unit):
    low, high = samples.ratio_spread(name)
    return f"ratio {low:.2f} to {high:.2f}; Apache {_between(samples, name, unit, 'apache')}; ours {_between(samples, name, unit, 'zoo')}"


def _against_apache(unit, shown, wanted, is_met):
    """Divides our figure by Apache's. Returns the formatted ratio, the target as text, and whether the target is
    met."""

    def judge(row, samples):
        if not samples.has(row.name, "apache", "zoo"):
            return []
        theirs, ours = (with_unit(samples.median(row.name, side), unit) for side in ("apache", "zoo"))
        ratio = samples.ratio(row.name)
        spread = _spread(samples, row.name, unit)
        told = _with_spread(shown.format(ratio), shown, samples.ratio_spread(row.name))
        return [Verdict(row.what, theirs, ours, told, wanted, is_met(ratio), spread)]

    return judge


def at_least(times, unit="/s"):
    return _against_apache(unit, "{:.1f} ×", f"at least {times} ×", lambda ratio: ratio >= times)


def at_most(part, words, unit):
    return _against_apache(unit, "{:.3f}", words, lambda ratio: ratio <= part)


def fixed_rate(part, words):
    """Like `at_most`, but also shows the latency of a server that does nothing."""
    judge_ratio = at_most(part, words, "us")

    def judge(row, samples):
        found = judge_ratio(row, samples)
        if found and samples.has(row.name, "nothing"):
            nothing, waiting, ours = (samples.median(row.name, side) for side in ("nothing", "device", "zoo"))
            syncs = samples.median("rate syncs", "zoo")
            found[0].note = (
                f"for comparison: while fio makes as many writes durable as our log did ({number(syncs)} /s), the same load takes "
                f"{with_unit(nothing, 'us')} of a server that answers from templates and touches no disk ({nothing / ours:.2f} of ours), "
                f"and waiting for fio's current write takes {with_unit(waiting, 'us')}"
            )
        return found

    return judge


def lone(row, samples):
    """One write at a time: against the device, and against Apache."""
    if not samples.has("lone", "apache", "zoo", "device"):
        return []
    theirs, ours, device = (samples.median("lone", side) for side in ("apache", "zoo", "device"))
    low, high = samples.ratio_spread("lone", over="device")
    least, apart = (samples.median("lone", side) for side in ("nothing", "apart"))
    return [
        Verdict(
            row.what,
            with_unit(theirs, "us"),
            with_unit(ours, "us"),
            _with_spread(f"{ours / device:.2f} × the device's", "{:.2f}", (low, high)),
            f"at most 1.5 × the device's {with_unit(device, 'us')}",
            ours <= 1.5 * device,
            f"ratio {low:.2f} to {high:.2f}; device {_between(samples, 'lone', 'us', 'device')}; Apache "
            f"{_between(samples, 'lone', 'us', 'apache')}; ours {_between(samples, 'lone', 'us', 'zoo')}",
            f"ours is {ours / theirs:.2f} of Apache's; a server of one thread that writes 4 KiB, syncs and answers from a template, and "
            f"does nothing else, takes {with_unit(least, 'us')}, {least / device:.2f} × the device's; with a thread for the log, so that reads go "
            f"on meanwhile, {with_unit(apart, 'us')}, {apart / device:.2f} × the device's, and ours is {ours / apart:.2f} × that",
        )
    ]


def sweep(row, samples):
    """Reports the point with our smallest lead."""
    points = [
        (work, clients)
        for work in ("get", "set")
        for clients in SWEEP
        if samples.has(f"sweep {work} {clients}", "apache", "zoo")
    ]
    if not points:
        return []
    worst = min(points, key=lambda point: samples.ratio(f"sweep {point[0]} {point[1]}"))
    name = f"sweep {worst[0]} {worst[1]}"
    ratio = samples.ratio(name)
    return [
        Verdict(
            f"{row.what}; the least: {worst[0]}, {worst[1]} client{'s' * (worst[1] > 1)}",
            with_unit(samples.median(name, "apache"), "/s"),
            with_unit(samples.median(name, "zoo"), "/s"),
            _with_spread(f"{ratio:.2f} ×", "{:.2f}", samples.ratio_spread(name)),
            "at least 1 × at every point",
            ratio >= 1,
            _spread(samples, name, "/s"),
        )
    ]


def snapshot(row, samples):
    """Compares our server with and without a running snapshot."""
    if not samples.has("snapshot with", "zoo") or not samples.has("snapshot without", "zoo"):
        return []

    def told(side):
        if not samples.has("snapshot with", side):
            return "", 0.0
        without, while_written = (samples.median(f"snapshot {which}", side) for which in ("without", "with"))
        return f"{with_unit(without, 'us')} → {with_unit(while_written, 'us')}", while_written / without

    ours, ratio = told("zoo")
    theirs, their_ratio = told("apache")
    pairs = [one / other for one, other in zip(samples.of["snapshot with"]["zoo"], samples.of["snapshot without"]["zoo"])]
    note = f"a snapshot was being written for {100 * samples.median('snapshot share', 'zoo'):.0f} % of the time"
    if their_ratio:
        note += f" (Apache: {100 * samples.median('snapshot share', 'apache'):.0f} %, {their_ratio:.2f} × its own without)"
    return [
        Verdict(
            row.what,
            theirs,
            ours,
            _with_spread(f"{ratio:.2f} × without", "{:.2f}", (min(pairs), max(pairs))),
            "at most 1.2 × without",
            ratio <= 1.2,
            f"ratio {min(pairs):.2f} to {max(pairs):.2f}",
            note,
        )
    ]


def takeover(row, samples):
    """Compares our first start with Apache's restart, and its peak memory with that of a later, idle start."""
    if not samples.has("import memory", "zoo", "serving"):
        return []
    peak, serving = (samples.median("import memory", side) for side in ("zoo", "serving"))
    low, high = samples.ratio_spread("import memory", over="serving")
    memory = Verdict(
        "peak memory of that import",
        "",
        with_unit(peak, "bytes"),
        _with_spread(f"{peak / serving:.2f} × serving", "{:.2f}", (low, high)),
        f"at most 1.5 × the {with_unit(serving, 'bytes')} of serving",
        peak <= 1.5 * serving,
        f"ratio {low:.2f} to {high:.2f}",
    )
    return [*at_most(1, "at most 1.0 ×", "s")(row, samples), memory]


ROWS = [
    Row("reads", "one", "pipelined reads, one server, 32 × 32", at_least(8)),
    Row("writes", "one", "pipelined durable writes, one server, 32 × 32", at_least(5)),
    Row("writes-three", "three", "pipelined durable writes, three servers, 32 × 32", at_least(5)),
    Row("lone", "one", "one client, one durable write at a time, median", lone),
    Row("sweep", "beside", "one outstanding, 1 to 256 clients", sweep),
    Row("rate-p99", "million", "p99 at a fixed rate both sustain, 1M znodes", fixed_rate(1 / 5, "at most a fifth")),
    Row("rate-p999", "million", "p99.9 at that rate", fixed_rate(1 / 10, "at most a tenth")),
    Row("memory", "million", "resident memory at 1M znodes of 100 B", at_most(1 / 5, "at most a fifth", "bytes")),
    Row(
        "restart",
        "million",
        "killed with 1M znodes: from start to the first answered read",
        at_most(1 / 3, "at most a third", "s"),
    ),
    Row("import", "takeover", "Apache's folder with 1M znodes: from start to the first answered read", takeover),
    Row("snapshot", "million", "p99 while a snapshot of 1M znodes is written", snapshot),
    Row("failover", "failover", "leader killed, to the next acknowledged write", at_most(1 / 3, "at most a third", "s")),
]
