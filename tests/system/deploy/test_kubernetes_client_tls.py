"""Changes the Helm chart's TLS for clients on a real Kubernetes node, and checks the writes as test_kubernetes.py does.

The logs go to target/test-logs/kubernetes-client-tls.
"""

import pytest

from tests.system.deploy.marks import SANDBOXED
from tests.system.deploy.release import cluster
from tests.system.deploy.sandbox import Failed

pytestmark = [*SANDBOXED, pytest.mark.micromamba]


@pytest.fixture(scope="module")
def node():
    with cluster("kubernetes-client-tls", volumes=12) as node:
        yield node


def test_client_tls_modes(release):
    """Closes the plaintext client port and opens it again. While it is closed, the hooks and the init container work."""
    release.begin(3)
    accepted, required = "--set=clientTls.mode=accepted", "--set=clientTls.mode=required"
    with pytest.raises(Failed, match="upgrade to accepted first"):
        release.upgrade(3, required)
    with pytest.raises(Failed, match="lower replicaCount in another upgrade"):
        release.upgrade(1, accepted)
    release.upgrade(3, accepted)
    release.settle(3)
    assert len(release.open_plaintext_ports()) == 3
    release.tls = release.tls_from(f"{release.name}-client-tls")
    for count in (3, 4, 3):
        release.upgrade(count, required)
        release.settle(count)
        assert not release.open_plaintext_ports()
    release.upgrade(3, accepted)
    release.settle(3)
    assert len(release.open_plaintext_ports()) == 3
    release.tls = None
    release.upgrade(3)
    release.settle(3)
