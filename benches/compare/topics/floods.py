"""How well the fair share and a limit hold a client that floods."""

from benches.compare.lib.measurement import row
from tests.system.admin.test_floods import FLOODS, KEYS, write_beside
from tests.system.lib.bench import bench

SETUPS = {"share": KEYS, "no share": KEYS | {"zoo.fairShare": 0}}


def fair_share(run):
    """The median wait of a write beside a flood. The target is half of that without the fair share."""
    for flood in FLOODS:
        [fair], [unfair] = run.medians(lambda run, side: [write_beside(flood, run.ensemble(SETUPS[side]), run.size(4, 0.2))], SETUPS, 1)
        yield row(flood, fair, "ms", at_most=unfair / 2)


def limit(run):
    """A flood that is limited to 1,000 requests/s."""
    server = run.server(KEYS | {"zoo.limit.1": "127.0.0.1 requests=1000"})
    result = bench(
        [server], "set", "--connections", 32, "--outstanding", 100, "--keep-znodes", "--warm-up", "5s", "--duration", f"{run.size(120, 4)}s"
    )
    yield row("writes", result["per_second"], "/s", at_least=900, at_most=1100)


MEASUREMENTS = [fair_share, limit]
