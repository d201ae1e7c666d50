"""Each test here runs with Debian's Apache ZooKeeper, and in the full suite also with the releases in releases.py."""

import os
import random

import pytest

from tests.system.takeover.releases import SOURCES, fetch

RELEASES = [
    pytest.param(
        name, marks=[pytest.mark.apache, pytest.mark.xdist_group(f"takeover_{name}"), *([pytest.mark.full] if name in SOURCES else [])]
    )
    for name in ("debian", *SOURCES)
]


@pytest.fixture(params=RELEASES)
def release(request):
    """The version of a release, which is downloaded if it is missing."""
    return fetch(request.param).name


@pytest.fixture
def place(temp_folder):
    """A temporary folder that other users can enter."""
    os.chmod(temp_folder, 0o755)
    return temp_folder


@pytest.fixture
def rng(seed, request):
    return random.Random(f"{seed}/{request.node.name}")
