"""What snapshots, archiving, TLS and watches that catch up cost the writers."""

import statistics

from benches.compare.lib.measurement import row
from tests.system.backup.helpers import figure
from tests.system.ensemble.secured import Authority
from tests.system.lib.bench import NO_SNAPSHOTS, bench
from tests.system.lib.ensemble import SAMPLE_CONFIG


def pipelined_writes(run, members, setup, seconds, *words):
    """Returns the mean rate, the worst second as a percentage of the median one, and the p99."""
    config = setup(run)
    servers = [run.server(config)] if members == 1 else list(run.ensemble(SAMPLE_CONFIG | config).members.values())
    result = bench(servers, "set", "--keep-znodes", "--duration", f"{run.size(seconds, 2)}s", *words)
    if setup is with_archive:
        # An archiver that does not keep up would look cheap.
        assert all(figure(server, "gaps") == 0 for server in servers)
        assert min(figure(server, "lag_ms") for server in servers) < 30_000
    rates = [second[1] for second in result["timeline"]]
    return result["per_second"], 100 * min(rates) / statistics.median(rates), result["latency_us"]["p99"]


def default(_):
    return {}


def without_snapshots(_):
    return NO_SNAPSHOTS


def with_archive(run):
    return {"zoo.backup.store": run.folder()}


def with_tls(run):
    return Authority(run.folder()).keys()


def without_catch_up(_):
    return {"zoo.watchCatchUp": "false"}


def snapshots(run):
    """Peak writes to a million znodes, with snapshots and with archiving."""
    keys, setups = run.size(1_000_000, 10_000), [without_snapshots, default, with_archive]
    for name, members in ("one server", 1), ("three servers", 3):
        found = run.medians(lambda run, setup: pipelined_writes(run, members, setup, 120, "--keys", keys), setups, 3)
        (bare, *_), (rate, worst, p99), (archived, *_) = found
        yield row(f"{name}: writes", rate, "/s")
        yield row(f"{name}: p99", p99, "us")
        yield row(f"{name}: with snapshots, against none", 100 * rate / bare, "%", at_least=85)
        yield row(f"{name}: the worst second, against the median", worst, "%", at_least=60)
        yield row(f"{name}: with archiving, against none", 100 * archived / rate, "%", at_least=90)


def archiving(run):
    """Peak writes to a small tree, with archiving."""
    (rate, *_), (archived, *_) = run.medians(lambda run, setup: pipelined_writes(run, 1, setup, 40), [default, with_archive], 6)
    yield row("writes", archived, "/s")
    yield row("against no archiving", 100 * archived / rate, "%", at_least=95)


def tls(run):
    """Peak writes with TLS between three servers."""
    (rate, *_), (secure, *_) = run.medians(lambda run, setup: pipelined_writes(run, 3, setup, 5), [default, with_tls], 4)
    yield row("writes", secure, "/s")
    yield row("against plaintext", 100 * secure / rate, "%", at_least=80)


def catch_up(run):
    """Peak writes to a million znodes, against zoo.watchCatchUp=false."""
    keys, setups = run.size(1_000_000, 10_000), [without_catch_up, default]
    (rate, *_), (listed, *_) = run.medians(lambda run, setup: pipelined_writes(run, 1, setup, 15, "--keys", keys), setups, 6)
    yield row("writes", listed, "/s")
    yield row("against no catch-up", 100 * listed / rate, "%", at_least=97)


def lone_write(run):
    """The latency of one write at a time. The targets are Apache's results."""

    def latencies(run, kind):
        server, length = run.server({}, kind, jvm_flags=[]), f"{run.size(30)}s"
        result = bench([server], "set", "--connections", 1, "--outstanding", 1, "--warm-up", length, "--duration", length)
        return [result["latency_us"][key] for key in ("p50", "p99", "p999")]

    ours, apache = run.medians(latencies, ["zoo", "apache"], 3)
    yield row("median", ours[0], "us", at_most=apache[0])
    yield row("p99", ours[1], "us", at_most=apache[1])
    yield row("p99.9", ours[2], "us")
    yield row("Apache's p99.9", apache[2], "us")


MEASUREMENTS = [snapshots, archiving, tls, catch_up, lone_write]
