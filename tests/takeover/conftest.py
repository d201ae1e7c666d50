"""Each test here runs with Debian's Apache ZooKeeper, and in the full suite also with the releases in releases.py."""

import os
import random

import pytest

from tests.lib.disks import temporary_folder
from tests.takeover.apache import debian_version
from tests.takeover.releases import SOURCES, fetch

RELEASES = [pytest.param(name, marks=[pytest.mark.apache, pytest.mark.xdist_group(f"takeover_{name}"),
                                      *([pytest.mark.full] if name in SOURCES else [])]) for name in ("debian", *SOURCES)]


@pytest.fixture(params=RELEASES)
def release(request):
    """The version of a release, which is downloaded if it is missing."""
    if request.param == "debian":
        return debian_version()
    fetch(request.param)
    return request.param


@pytest.fixture
def place(cleanup):
    """A temporary folder. Unlike `tmp_path`, other users can enter it."""
    folder = cleanup.enter_context(temporary_folder())
    os.chmod(folder, 0o755)
    return folder


@pytest.fixture
def rng(seed, request):
    return random.Random(f"{seed}/{request.node.name}")
