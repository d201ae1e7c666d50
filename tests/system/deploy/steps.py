"""The fixtures and steps of the tests that change one release, step by step. The test module provides the fixture `node`.

Each step first brings the release to the size that it needs, unless the previous step has left that size.
"""

import pytest

from tests.system.deploy.release import Release
from tests.system.deploy.sandbox import Failed


@pytest.fixture(scope="module")
def installed(node):
    with Release(node, "zoo") as release:
        release.begin(3)
        yield release


@pytest.fixture
def release(installed, request):
    """After a failed step, the later ones fail at once instead of waiting for their timeouts."""
    failed = request.session.testsfailed
    assert not installed.problems
    yield installed
    if request.session.testsfailed > failed:
        installed.problems.append(f"{request.node.name} has failed")


def change_tls(release, *modes):
    """Takes three members through these modes of TLS between the servers. An upgrade that skips the first is refused."""
    with pytest.raises(Failed, match="would split the ensemble"):
        release.upgrade(3, f"--set=tls.mode={modes[1]}")
    for mode in modes:
        before = release.uids()
        release.upgrade(3, f"--set=tls.mode={mode}")
        release.settle(3)
        assert not before & release.uids(), f"a pod was not restarted for {mode}"
