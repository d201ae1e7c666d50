"""Plants bugs in a copy of the shard's ordering code, one at a time. The simulator's clients must notice each."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

pytestmark = [pytest.mark.full, pytest.mark.timeout(3600)]

ROOT = Path(__file__).resolve().parents[2]
SEEDS = 2000

# The file in src/core/shard, the right code, and the wrong code.
BUGS = {
    "a response overtakes the events of a burst": (
        "commits/mod.rs", "self.send_pending(fan_out, Watcher(reply.connection.slot));", ""),
    "a watcher is served before its postponed events": (
        "commits/postponed.rs", "|| self.affects_watches(id, watches)", ""),
    "shared events overtake earlier responses": (
        "connection/output.rs", "if !self.tail.is_empty() {", "if false {"),
}


@pytest.fixture(scope="module")
def sources():
    """The copy has a fixed place, so that a later run builds only what has changed."""
    copy = ROOT / "target" / "planted-bugs"
    for folder in ("src", "tests", "benches"):
        shutil.rmtree(copy / folder, ignore_errors=True)
        shutil.copytree(ROOT / folder, copy / folder, ignore=shutil.ignore_patterns("target", "__pycache__"))
    for file in ("Cargo.toml", "Cargo.lock", "README.md"):
        shutil.copy2(ROOT / file, copy)
    return copy


def simulate(sources):
    variables = {"ZOO_SIM_FROM": "0", "ZOO_SIM_SEEDS": str(SEEDS)}
    return subprocess.run(["cargo", "test", "--test", "sim", "--", "--exact", "seeds"], cwd=sources, text=True,
                          env=os.environ | variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)


@pytest.mark.parametrize("bug", BUGS)
def test_the_simulator_finds(sources, bug):
    name, right, wrong = BUGS[bug]
    file = sources / "src/core/shard" / name
    text = file.read_text()
    assert text.count(right) == 1, f"{name} has changed; update this bug"
    file.write_text(text.replace(right, wrong))
    try:
        output = simulate(sources).stdout
    finally:
        file.write_text(text)
    # The same seeds pass without a bug, in `cargo test --release`.
    found = re.search(r"^seed \d+: .*client.*", output, re.MULTILINE)
    assert found, output[-3000:]
    print(f"FIGURE {bug}: {found[0]}")
