"""The time of every operation and command, beside Apache."""

import json
import os
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from benches.compare.lib import cases, machine
from benches.compare.lib import workloads as work
from benches.compare.lib.cases import Case, Cases
from benches.compare.lib.figures import markdown, number, plain, with_unit
from benches.compare.lib.load import Load
from benches.compare.lib.measurement import MET, MISSED, Row, Run
from benches.compare.lib.pages import RESULTS, replace_section, results_folder
from benches.compare.lib.sides import HEAP, QUIET, in_turns, server_binary
from benches.compare.lib.wire import SESSION_MS
from tests.system.lib.releases import NEWEST, fetch
from tests.system.lib.servers import Server, check_no_deaths
from tests.system.lib.tls import tls_keys
from tests.system.lib.web import admin_keys

RATIO_MIN = 2
ROUNDS = 5
ROUND_SECONDS = 0.03
# The JVM compiles the code of each row, and before that the code that all share.
ROW_WARM_UP_SECONDS = 0.4
LOAD_SECONDS, LOAD_WARM_UP_SECONDS, LOAD_ROUNDS = 0.5, 4, 3
LOADS = [work.LIST_MIX, work.PIPELINED_READS, work.PIPELINED_WRITES, work.READS]
KEYS = {"maxClientCnxns": 0, "maxSessionTimeout": SESSION_MS}
NETTY = {"serverCnxnFactory": "org.apache.zookeeper.server.NettyServerCnxnFactory"}
SAVED = "operations.json"
PAGE, BEGIN = "benches/operations.md", "<!-- benches/compare/targets operations --readme writes this -->"


class Cost(NamedTuple):
    """Of one operation, in µs."""

    wall: float
    cpu: float


# The name of a row, and its cost on each server.
Result = tuple[str, list[Cost]]


def cpu_seconds(server: Server) -> float:
    """Reads the clock that `clock_getcpuclockid` names. /proc counts only whole ticks."""
    return time.clock_gettime(~server.pid << 3 | 2)


def cost_of(server: Server, case: Case, seconds: float) -> Cost:
    """Repeats a case for this long, and at least once."""
    walls: list[float] = []
    cpu, end = 0.0, time.monotonic() + seconds
    while not walls or time.monotonic() < end:
        if case.before:
            case.before()
        cpu -= cpu_seconds(server)
        # Reading the clock of a process takes several µs.
        for _ in range(1 if case.before or not walls or walls[0] > seconds / 20 else 10):
            begin = time.perf_counter()
            case.timed()
            walls.append(time.perf_counter() - begin)
        cpu += cpu_seconds(server)
    return Cost(1e6 * statistics.median(walls) / case.operations, 1e6 * cpu / len(walls) / case.operations)


def medians(count: int, rounds: int, measure: Callable[[int], Cost]) -> list[Cost]:
    found: list[list[Cost]] = [[] for _ in range(count)]
    for side in in_turns(range(count), rounds):
        found[side].append(measure(side))
    return [Cost(*map(statistics.median, zip(*costs))) for costs in found]


def start(run: Run, keys: Callable[[], dict[str, Any]], apache_keys: dict[str, str]) -> list[Server]:
    """Apache, our server, and the other builds."""
    apache = run.server(KEYS | keys() | apache_keys, f"apache@{fetch(NEWEST).class_path}", jvm_flags=[*HEAP, *QUIET])
    return [apache, *(run.server(KEYS | keys(), binary=os.path.abspath(binary)) for binary in (server_binary(), *run.other_builds))]


def timed(run: Run, servers: list[Server], group: Callable[[Server, int], Cases]) -> Iterator[Result]:
    print(f"  {group.__name__}", file=sys.stderr, flush=True)
    for sides in zip(*(group(server, run.size(100_000, 2000)) for server in servers), strict=True):
        if not run.is_wanted(sides[0].name):
            continue
        for server, case in zip(servers, sides):
            cost_of(server, case, run.size(ROW_WARM_UP_SECONDS if server.kind == "apache" else 0, 0))
        yield sides[0].name, medians(len(sides), run.size(ROUNDS), lambda at: cost_of(servers[at], sides[at], ROUND_SECONDS))


def loaded(run: Run, servers: list[Server], workload: work.Workload) -> Result:
    """The time is that of the whole server, for one of its many requests."""
    generator = Load(server_binary(), run.folder())

    def measure(side: int, seconds: float = LOAD_SECONDS) -> Cost:
        server = servers[side]
        before = cpu_seconds(server), int(server.mntr()["zk_packets_received"])
        options = {"duration": f"{round(seconds * 1000)}ms", "warm_up": "0s", **workload.options}
        rate = generator.run(workload.command, [server.address], name="load", **options)["per_second"]
        return Cost(1e6 / rate, 1e6 * (cpu_seconds(server) - before[0]) / (int(server.mntr()["zk_packets_received"]) - before[1]))

    measure(0, run.size(LOAD_WARM_UP_SECONDS, LOAD_SECONDS))
    return workload.name, medians(len(servers), run.size(LOAD_ROUNDS), measure)


def ratio(result: Result) -> float:
    apache, ours, *_ = result[1]
    return apache.wall / ours.wall


def cells(result: Result) -> list[str]:
    return [*(with_unit(figure, "us") for cost in result[1] for figure in cost), f"{number(ratio(result))} ×"]


def table(run: Run, results: list[Result]) -> Iterator[Row]:
    header = [f"{name}{figure}" for name in ("Apache", "ours", *run.other_builds) for figure in ("", " CPU")]
    header, *lines = plain(["", *header, "ratio"], [["", *cells(result)] for result in results]).splitlines()
    yield Row("", header, "", "")
    for result, line in zip(results, lines):
        yield Row(result[0], line, f"≥ {RATIO_MIN} ×", MET if ratio(result) >= RATIO_MIN else MISSED)


def save(run: Run, results: list[Result]) -> None:
    """Keeps the costs of Apache and of our server for `publish`, without those of other builds."""
    facts = machine.describe(os.environ["ZOO_TEST_TMP"], server_binary()) | {"apache": NEWEST}
    saved = {"machine": facts, "results": [(name, costs[:2]) for name, costs in results]}
    (results_folder(run.is_quick) / SAVED).write_text(json.dumps(saved))


def publish() -> None:
    if not (RESULTS / SAVED).exists():
        sys.exit("benches/compare/targets: --readme lacks results; first run `benches/compare/targets operations`")
    saved = json.loads((RESULTS / SAVED).read_text())
    rows = [[name, *cells((name, [Cost(*cost) for cost in costs]))] for name, costs in saved["results"]]
    header = ["Operation", "Apache: time", "Apache: CPU", "zoo-server: time", "zoo-server: CPU", "Ratio"]
    about = f"Measured on {machine.in_words(saved['machine'], with_load=False)}."
    legend = "The ratio is Apache's time divided by ours, so Apache is faster below 1. The lowest ratio comes first."
    replace_section(PAGE, BEGIN, f"{about}\n\n{legend}\n\n{markdown(header, rows)}")


def operations(run: Run) -> Iterator[Row]:
    """Every operation and command beside the newest Apache, the worst ratio first."""
    with Run(run.is_quick, run.other_builds) as plain_run:
        servers = start(plain_run, admin_keys, {})
        results = [loaded(run, servers, workload) for workload in LOADS if run.is_wanted(workload.name)]
        results += [result for group in cases.PLAIN for result in timed(run, servers, group)]
    # Apache needs Netty for TLS, which would also replace its default for the plain port.
    with Run(run.is_quick, run.other_builds) as tls_run:
        results += timed(run, start(tls_run, tls_keys, NETTY), cases.tls)
    results.sort(key=ratio)
    # A death voids the figures, and a selection of rows must not replace the whole table.
    check_no_deaths()
    if not run.rows:
        save(run, results)
    yield from table(run, results)


MEASUREMENTS = [operations]
