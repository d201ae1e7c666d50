"""Checks that the load of `zoo-server bench model` makes a server count what the original has made it count."""

import re

import pytest

from tests.system.lib.bench import bench
from tests.system.lib.commands import zoo_server

OPERATIONS = ("get_data", "exists", "get_children", "set_data", "create", "delete", "multi")


def model(servers, folder):
    done = zoo_server("bench", "model", folder, "--server", ",".join(server.address for server in servers))
    assert done.returncode == 0, done
    return done.stdout


def counted(servers):
    """The requests of each operation, and the count and the bytes of the reads and the writes."""
    answers = [server.mntr() for server in servers]

    def total(pattern):
        return sum(float(value) for answer in answers for key, value in answer.items() if re.fullmatch(f"zk_{pattern}", key))

    sizes = {f"{what}_{kind}": total(f"{what}_.*_{kind}_per_namespace") for what in ("cnt", "sum") for kind in ("read", "write")}
    return sizes | {name: total(f"op_count_{name}") for name in OPERATIONS}


def profile(counts):
    """The share of each operation, and the mean bytes of a read and of a write."""
    requests = sum(counts[name] for name in OPERATIONS)
    sizes = {kind: counts[f"sum_{kind}"] / counts[f"cnt_{kind}"] for kind in ("read", "write")}
    return sizes | {name: counts[name] / requests for name in OPERATIONS}


def replayed(server, file, rate):
    """What a server counts during a run of this load file. The znodes are neither created nor removed in that time."""
    bench([server], "--load", file, "--prepare-only")
    before = counted([server])
    bench([server], "--load", file, "--reuse", "--keep-znodes", "--rate", rate, "--duration", "6s", "--warm-up", "0")
    return {name: count - before[name] for name, count in counted([server]).items()}


def assert_alike(original, replay):
    """Within a tenth. A rare operation may be off by half a percent of all, because the run draws its requests at random."""
    assert profile(replay) == pytest.approx(profile(original), rel=0.1, abs=0.005)
