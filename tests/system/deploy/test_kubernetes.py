"""Installs, restarts and scales the Helm chart on a real Kubernetes node, while a client writes.

The namespace enforces the "restricted" pod security standard, io_uring is forbidden, and DNS is cached for 30 s. After
every step, each pod must have all acknowledged writes, and there must never have been two leaders. Steps that keep a
quorum must not interrupt the writes for more than 5 s. The logs go to target/test-logs/kubernetes.
"""

import pytest

from tests.system.deploy.marks import SANDBOXED
from tests.system.deploy.release import cluster, fetch, health

pytestmark = [*SANDBOXED, pytest.mark.micromamba]

NAME = "zk-zoo-server"


@pytest.fixture(scope="module")
def node():
    with cluster("kubernetes", volumes=24) as node:
        yield node


def test_install(release):
    metrics = fetch(release.pods[0], 7000, "/metrics")
    assert "zoo_voters 3" in metrics, "the ServiceMonitor's port lacks the metrics that the alerts use"
    assert '"epoll"' in metrics, "io_uring is not forbidden"


def test_restart(release):
    release.begin(3)
    before = release.uids()
    release.kubectl("rollout", "restart", f"statefulset/{NAME}")
    release.settle(3)
    assert not before & release.uids(), "a pod was not restarted"


def test_grow(release):
    release.begin(3)
    before = release.uids()
    release.upgrade(5)
    release.settle(5)
    assert before < release.uids(), "a change of replicaCount restarted a pod"


def test_shrink(release):
    release.begin(5)
    release.upgrade(3)
    release.settle(3)


def test_old_volumes(release):
    """Grows again, by a rollback."""
    release.begin(5, 3)
    release.rollback()
    release.settle(5)


def test_lost_volume(release):
    """The leader loses its volume. It must rejoin as a voter, although the ensemble has grown since its creation."""
    release.begin(5)
    release.delete_with_volumes(release.leader())
    release.settle(5)


def test_lost_first_volume(release):
    """Pod 0 creates new ensembles. It must not do so now."""
    release.begin(5)
    release.upgrade(3)
    release.delete_with_volumes(0)
    release.settle(3)


def test_kubectl_scale(release):
    """Further pods serve clients, but do not vote."""
    release.begin(3)
    for pods in (4, 3):
        release.kubectl("scale", f"statefulset/{NAME}", f"--replicas={pods}")
        release.settle(3, pods)


def test_total_restart(release):
    release.begin(3, keeps_quorum=False)
    release.delete_pods(0, 1, 2)
    release.settle(3)


def test_partitioned_growth(release):
    """Grows from one to five while pod 0 is cut off. The four other pods are a majority of five, but must not elect."""
    release.begin(3)
    release.upgrade(5)
    # Pods 3 and 4 miss their removal, so their volumes still list five voters.
    release.kubectl("scale", f"statefulset/{NAME}", "--replicas=3")
    release.settle(5, 3)
    release.upgrade(1)
    release.settle(1)
    release.delete_with_volumes(1, 2)
    release.node.cut_off(release.pods[0], True)
    release.upgrade(5, "--no-hooks")
    others = lambda: [health(address) for ordinal, address in release.pods.items() if ordinal != 0]
    release.wait_for("four servers with the old voters", lambda: [report.get("voters") for report in others()] == [5] * 4)
    # Empty members that take the ensemble for a new one would vote after 2 s. This is time for 100 more writes.
    count = len(release.acknowledged) + 100
    release.wait_for("writes on pod 0", lambda: len(release.acknowledged) > count)
    assert not any(report["ready"] for report in others()), "a pod serves without pod 0"
    release.node.cut_off(release.pods[0], False)
    release.upgrade(5)
    release.settle(5)


def test_reinstall(release):
    """The volumes outlive the release, and list more voters than the new one has."""
    release.begin(5, keeps_quorum=False)
    release.uninstall()
    release.upgrade(3)
    release.settle(3)
