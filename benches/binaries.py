"""Builds what the benchmarks run, with the fully optimized profile `dist`."""

import functools
import json
import os
import subprocess

from tests.system import ROOT

BUILD = ["cargo", "build", "--profile", "dist"]
IS_BUILT_HERE = "ZOO_SERVER" not in os.environ


def choose_server(builds, benches=()):
    """Makes the helpers of the tests start target/dist/zoo-server, unless ZOO_SERVER names another binary."""
    if IS_BUILT_HERE:
        os.environ["ZOO_SERVER"] = os.path.join(ROOT, "target", "dist", "zoo-server")
        if builds:
            subprocess.run([*BUILD, "--bins", *(f"--bench={bench}" for bench in benches)], check=True, cwd=ROOT)


@functools.cache
def bench_binary(bench, variable=None):
    """Returns the path of the binary of `bench`, whose name cargo chooses. The environment variable named by `variable` overrides it."""
    if told := os.environ.get(variable or ""):
        return told
    command = [*BUILD, "--bench", bench, "--message-format", "json", "-q"]
    lines = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True, text=True).stdout.splitlines()
    built = [json.loads(line) for line in lines]
    return next(one["executable"] for one in built if one.get("executable") and one["target"]["name"] == bench)
