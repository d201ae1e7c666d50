"""The fixtures of the tests that change one release, step by step. The test module provides the fixture `node`.

Each step first brings the release to the size that it needs, unless the previous step has left that size.
"""

import pytest

from tests.system.deploy.release import Release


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
