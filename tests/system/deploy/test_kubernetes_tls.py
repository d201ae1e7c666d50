"""Changes the Helm chart's TLS between servers on a real Kubernetes node, and checks the writes as test_kubernetes.py does.

The logs go to target/test-logs/kubernetes-tls.
"""

import pytest

from tests.system.deploy.marks import SANDBOXED
from tests.system.deploy.release import cluster
from tests.system.deploy.sandbox import Failed
from tests.system.deploy.steps import installed, release  # noqa: F401

pytestmark = [*SANDBOXED, pytest.mark.micromamba]


@pytest.fixture(scope="module")
def node():
    with cluster("kubernetes-tls", volumes=3) as node:
        yield node


def test_tls_modes(release):
    """Turns TLS between the servers off and on again, step by step. An upgrade that skips a step is refused."""
    release.begin(3)
    for modes in (("preferred", "accepted", "disabled"), ("accepted", "preferred", "required")):
        with pytest.raises(Failed, match="would split the ensemble"):
            release.upgrade(3, f"--set=tls.mode={modes[1]}")
        for mode in modes:
            before = release.uids()
            release.upgrade(3, f"--set=tls.mode={mode}")
            release.settle(3)
            assert not before & release.uids(), f"a pod was not restarted for {mode}"
