"""Turns the results of the comparison into tables and plots, for the HTML report and for the two README files."""

import statistics
import sys
from pathlib import Path

from benches.compare.lib import capped, machine, plot, threads
from benches.compare.lib import workloads as work
from benches.compare.lib.figures import markdown, number, only_median, spread
from benches.compare.lib.pages import claim, replace_section
from benches.compare.lib.sides import HEAP
from tests.system import ROOT

OURS, EPOLL, APACHE, ETCD = SIDES = ("zoo-server", "zoo-server on epoll", "Apache ZooKeeper", "etcd")
BEGIN = "<!-- benches/compare/run --readme writes this -->"
CLAIM_BEGIN = "<!-- benches/compare/run --readme writes these ratios -->"
CAPPED_SIDES = (OURS, APACHE, ETCD)
CAPPED_BEGIN = "<!-- benches/compare/run --readme --only capped writes this -->"
HEADLINES = [work.LONE_WRITE, work.READS, work.PIPELINED_READS, work.PIPELINED_WRITES, work.PIPELINED_WRITES_THREE]
# The README's ratios cover every workload in which many clients only read, or only write, small znodes.
CLAIMED_READS = [work.READS, work.MANY_READERS, work.PIPELINED_READS]
CLAIMED_WRITES = [work.PIPELINED_WRITES, work.PIPELINED_WRITES_THREE]
GARBAGE = f"Apache runs with {' '.join(HEAP)}, and its memory includes garbage."
LEGEND = "A cell has the median of the rounds, then the lowest and the highest."
CHART = "src/guide/images/throughput.svg"
MISSING = "not measured"


def seconds_of(run):
    """The operations of each whole second. The timeline may omit a second that had none."""
    counts = {second: operations for second, operations, *_ in run["timeline"]}
    return [counts.get(second, 0) for second in range(int(run["seconds"]))]


FIGURES = {
    "Mean": (lambda run: run["per_second"], "/s"),
    "Worst second": (lambda run: min(seconds_of(run)), "/s"),
    "p99": (lambda run: run["latency_us"]["p99"] / 1000, "ms"),
    "p99.9": (lambda run: run["latency_us"]["p999"] / 1000, "ms"),
}


def median(runs, figure):
    return statistics.median(map(figure, runs))


def cell(runs, figure, unit, form=spread):
    if not runs:
        return MISSING
    values = [figure(run) for run in runs]
    # A round without any response reports a latency of 0.
    return form(values, unit) if all(values) or unit != "ms" else "no response"


def typical(runs):
    """The round with the median rate."""
    return sorted(runs, key=lambda run: run["per_second"])[len(runs) // 2]


def conditions(part):
    options = part["options"]
    length = f", with {options['seconds']} s for each measurement" if options["seconds"] else ""
    warning = " This is a smoke test, whose figures mean nothing." * options["quick"]
    facts = machine.in_words(part["machine"], with_load=False, with_disk="caps" not in part)
    setting = (
        capped.in_words(part["caps"]) if "caps" in part else f"The usual tree has {options['keys']:,} znodes of {work.DATA_BYTES} bytes."
    )
    return f"Measured on {facts}. {setting} Rounds: {options['rounds']}{length}.{warning}"


class Report:
    def __init__(self, parts):
        """`parts` has the results of each part, by its name. They may come from different runs."""
        self.parts = parts
        self.results = {
            table: {row: of for part in parts.values() for row, of in part.get(table, {}).items()}
            for table in ("workloads", "memory", "pauses", "threads", "capped")
        }

    def about(self):
        """The paragraphs before the tables."""
        runs, missing = {}, []
        for name, part in self.parts.items():
            runs.setdefault(conditions(part), []).append(name)
            missing += part["missing"] + [f"the rest of the part “{name}”"] * (not part["is_finished"])
        described = [text + f" Parts: {', '.join(names)}." * (len(runs) > 1) for text, names in runs.items()]
        legend = f"{LEGEND} {GARBAGE}" if self.results["memory"] else LEGEND
        return [*described, legend, *(f"Not measured: {what}." for what in missing)]

    def by_workload(self, table, sides, figures):
        """Returns the header and the rows."""
        rows = [
            ["" if side != OURS else f"**{name}**", side, *(cell(of.get(side), *figure) for figure in figures.values())]
            for name, of in self.results[table].items()
            for side in sides
        ]
        return ["Workload", "Server", *figures], rows

    def others(self, form=spread):
        rows = [
            [name, *(cell(of.get(side), float, unit, form) for side in SIDES)]
            for table, unit in (("memory", "MiB"), ("pauses", "s"))
            for name, of in self.results[table].items()
        ]
        return "Failures and resources", ["Figure", *SIDES], rows

    def tables(self):
        fio = self.parts.get("fio", {}).get("fio", [])
        workloads = "Throughput and latency", *self.by_workload("workloads", SIDES, FIGURES)
        volume = "One server on a capped volume", *self.by_workload("capped", CAPPED_SIDES, capped.FIGURES)
        return [table for table in (workloads, self.others(), volume, *threads.tables(self.results["threads"]), *fio) if table[2]]

    def runs(self, name):
        of = self.results["workloads"][name]
        return {side + " (overloaded)" * self.is_overloaded(name, side): typical(of[side]) for side in SIDES if of.get(side)}

    def is_overloaded(self, name, side):
        """Whether the server has missed the fixed rate. Its latency then measures a growing queue."""
        runs = self.results["workloads"].get(name, {}).get(side)
        return bool(runs and median(runs, FIGURES["Mean"][0]) < 0.99 * work.FIXED_RATES.get(name, 0))

    def throughput_plot(self, name):
        series = {side: list(enumerate(seconds_of(run), 1)) for side, run in self.runs(name).items()}
        return plot.lines(f"{name}: throughput over time", "second", "operations per second", series, plot.Linear, plot.Linear)

    def latency_plot(self, name):
        series = {
            side: [(100 / (100 - percent), us / 1000) for percent, us, *_ in run["percentiles"] if percent <= 99.99]
            for side, run in self.runs(name).items()
        }
        return plot.lines(f"{name}: latency by percentile", "percentile", "milliseconds", series, plot.Percentiles)

    def text(self):
        return "\n\n".join(self.about() + [f"### {title}\n\n{markdown(header, rows)}" for title, header, rows in self.tables()])

    def page(self):
        parts = [
            *map(plot.paragraph, self.about()),
            plot.paragraph("“32 × 32” means 32 connections with 32 outstanding requests each. benches/README.md has the method."),
        ]
        for title, header, rows in self.tables():
            parts += [plot.paragraph(title, "h2"), plot.table(header, [[cell.replace("**", "") for cell in row] for row in rows])]
        for name in self.results["workloads"]:
            parts += [plot.paragraph(name, "h2"), self.throughput_plot(name), self.latency_plot(name)]
        return plot.page("zoo-server, Apache ZooKeeper and etcd", parts)

    def chart(self):
        def rates(workload):
            of = self.results["workloads"].get(workload.name, {})
            return {side: median(of[side], FIGURES["Mean"][0]) for side in (OURS, APACHE, ETCD) if of.get(side)}

        groups = {workload.name: of for workload in HEADLINES if (of := rates(workload))}
        return plot.bars("Operations per second. Each workload has its own scale.", groups, number, (OURS,))

    def ratios(self, workloads: list[work.Workload]) -> list[float]:
        """Our median rates divided by Apache's."""
        found = []
        for workload in workloads:
            of = self.results["workloads"].get(workload.name, {})
            ours, apache = (median(of[side], FIGURES["Mean"][0]) if of.get(side) else 0 for side in (OURS, APACHE))
            if not (ours and apache):
                sys.exit(f"benches/compare/run: --readme lacks the rates of “{workload.name}”; repeat its part with --only")
            found.append(ours / apache)
        return found

    def headlines(self):
        """The medians that are no rates, and so are not in the chart."""
        name, facts, options = work.FIXED_RATE.name, self.parts["one"]["machine"], self.parts["one"]["options"]
        runs = self.results["workloads"].get(name, {})
        p99 = ["overloaded" if self.is_overloaded(name, side) else cell(runs.get(side), *FIGURES["p99"], only_median) for side in SIDES]
        rows = [[f"{name}: p99", *p99], *self.others(only_median)[2]]
        table = markdown(["", OURS, EPOLL, f"{APACHE} {facts['apache']}", facts["etcd"]], rows)
        setting = f"The chart and this table show medians of {options['rounds']} rounds, with {options['keys']:,} znodes"
        return f"{setting} of {work.DATA_BYTES} bytes.\n\n{table}\n\n{GARBAGE}"

    def write_readmes(self):
        """The part `capped` has a section of its own, so it can be published without the others."""
        others = dict(self.parts)
        volume = others.pop("capped", None)
        if others:
            report = Report(others)
            reads, writes = report.ratios(CLAIMED_READS), report.ratios(CLAIMED_WRITES)
            replace_section("README.md", CLAIM_BEGIN, claim(reads, writes, others["one"]["machine"]["cores"]))
            replace_section("README.md", BEGIN, report.headlines())
            replace_section("benches/README.md", BEGIN, report.text())
            Path(ROOT, CHART).write_text(report.chart() + "\n")
        if volume:
            replace_section("benches/README.md", CAPPED_BEGIN, Report({"capped": volume}).text())
