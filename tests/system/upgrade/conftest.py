"""Builds the earlier release from the history of this repository."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.system import ROOT
from tests.system.conftest import require

# The release before this one.
EARLIER = "f37a0519"
# Whether the data folders have got a new format since then.
HAS_NEW_FORMAT = True


@pytest.fixture(scope="session")
def earlier():
    """The path of its binary."""
    if binary := os.environ.get("ZOO_EARLIER_SERVER"):
        return binary
    require("cargo")
    folder = Path(ROOT, "target", "test-tools", EARLIER)
    binary = folder / "target/release/zoo-server"
    if not binary.exists():
        source = subprocess.run(["git", "archive", EARLIER], cwd=ROOT, capture_output=True)
        if source.returncode != 0:
            pytest.skip(f"needs the commit {EARLIER}: use a clone with its history, or set ZOO_EARLIER_SERVER")
        folder.mkdir(parents=True, exist_ok=True)
        subprocess.run(["tar", "-x"], cwd=folder, input=source.stdout, check=True)
        # Its speed does not matter.
        quick = ["--config", "profile.release.opt-level=1", "--config", "profile.release.codegen-units=16"]
        subprocess.run(
            ["cargo", "build", "--release", "--locked", "--bin", "zoo-server", "--target-dir", "target", *quick], cwd=folder, check=True
        )
    return str(binary)
