"""Each test here runs with Debian's Apache ZooKeeper. Where releases differ, `full` adds those in lib/releases.py."""

import os
import random

import pytest

from tests.system.lib.releases import NEWEST, VERSIONS, fetch


def case(name):
    # The tests of one release share its folders.
    marks = [pytest.mark.apache, pytest.mark.xdist_group(f"takeover_{name}")]
    return pytest.param(name, marks=marks + [pytest.mark.full, pytest.mark.maven] * (name in VERSIONS))


every_release = pytest.mark.parametrize("release", [case(name) for name in ("debian", *VERSIONS)], indirect=True)
also_newest_release = pytest.mark.parametrize("release", [case("debian"), case(NEWEST)], indirect=True)


@pytest.fixture(params=[case("debian")])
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
