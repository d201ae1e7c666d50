"""Turns off the Helm chart's TLS between servers on a real Kubernetes node, and checks the writes as test_kubernetes.py does.

The logs go to target/test-logs/kubernetes-tls-off.
"""

import pytest

from tests.system.deploy.marks import SANDBOXED
from tests.system.deploy.release import cluster
from tests.system.deploy.steps import change_tls

pytestmark = [*SANDBOXED, pytest.mark.micromamba]


@pytest.fixture(scope="module")
def node():
    with cluster("kubernetes-tls-off", volumes=3) as node:
        yield node


def test_tls_off(release):
    """The last step begins the way back, in a release that has had certificates before."""
    release.begin(3)
    change_tls(release, "preferred", "accepted", "disabled", "accepted")
