"""Builds a benchmark in `benches/` and finds its binary, whose name cargo chooses."""

import functools
import json
import os
import subprocess

from tests.system import ROOT


@functools.cache
def bench_binary(bench, variable=None):
    """Returns the path of the binary of `bench`. The environment variable named by `variable` overrides it."""
    if told := os.environ.get(variable or ""):
        return told
    command = ["cargo", "build", "--release", "--bench", bench, "--message-format", "json", "-q"]
    lines = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True, text=True).stdout.splitlines()
    built = [json.loads(line) for line in lines]
    return next(one["executable"] for one in built if one.get("executable") and one["target"]["name"] == bench)
