"""The benchmarks import helpers of the tests, so a change to the tests can break them."""

import subprocess
from pathlib import Path

import pytest

from tests.system import ROOT

pytestmark = pytest.mark.system


@pytest.mark.parametrize("name", ["compare/run", "compare/builds", "compare/targets", "counts"])
def test_a_benchmark_shows_its_help(name):
    assert subprocess.check_output([Path(ROOT, "benches", name), "--help"], text=True).startswith("usage:")
