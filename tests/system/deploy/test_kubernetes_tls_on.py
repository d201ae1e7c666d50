"""Turns on the Helm chart's TLS between servers on a real Kubernetes node, and checks the writes as test_kubernetes.py does.

The logs go to target/test-logs/kubernetes-tls-on.
"""

import pytest

from tests.system.deploy.marks import SANDBOXED
from tests.system.deploy.release import Release, cluster
from tests.system.deploy.steps import change_tls

pytestmark = [*SANDBOXED, pytest.mark.micromamba]


@pytest.fixture(scope="module")
def node():
    with cluster("kubernetes-tls-on", volumes=3) as node:
        yield node


def test_tls_on(node):
    with Release(node, "zoo") as release:
        release.begin()
        release.upgrade(3, "--set=tls.mode=disabled")
        release.settle(3)
        change_tls(release, "accepted", "preferred", "required")
