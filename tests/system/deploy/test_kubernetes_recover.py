"""Runs the guides' procedures after a lost quorum, on a real Kubernetes node.

The commands come from the guides. Each test has a namespace of its own, and checks the writes as test_kubernetes.py does.
The logs go to target/test-logs/kubernetes-recover.
"""

import json

import pytest

from tests.system.deploy.marks import SANDBOXED
from tests.system.deploy.node import CHART
from tests.system.deploy.procedures import follow, resume, write_more
from tests.system.deploy.release import Release, cluster

pytestmark = [*SANDBOXED, pytest.mark.micromamba]

NAME = "zk-zoo-server"
PODS = [f"{NAME}-{ordinal}" for ordinal in range(3)]


@pytest.fixture(scope="module")
def node():
    with cluster("kubernetes-recover", volumes=12) as node:
        yield node


def lose_nodes(release, *ordinals):
    """Ties the volumes of these pods to a node that does not exist, so that the pods stay pending."""
    lost_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["lost"]}]}
    patch = json.dumps({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [lost_node]}}}})
    for ordinal in ordinals:
        volume = release.kubectl("get", "pvc", f"data-{NAME}-{ordinal}", "-o=jsonpath={.spec.volumeName}")
        release.kubectl("patch", "pv", volume, "-p", patch)
    release.delete_pods(*ordinals)


def test_lost_quorum(node):
    with Release(node, "quorum") as release:
        release.begin(3, keeps_quorum=False)
        # The survivor has these writes, and may lack later ones.
        kept = list(release.acknowledged)
        release.settle(3)
        release.is_paused = True
        lose_nodes(release, 0, 1)
        release.wait_for("the quorum to be lost", lambda: list(release.pods) == [2] and not release.endpoints)
        follow(release, "operate/kubernetes-backup.md", "Continue after a lost quorum")
        resume(release, kept)
        assert ".replaced" in release.kubectl("exec", f"{NAME}-2", "--", "ls", "/data/zoo-1"), "`recover` has not run"


def test_two_survivors_without_rbac(node):
    """The survivors serve while the two lost pods are still pending."""
    with Release(node, "survivors") as release:
        release.keeps_quorum = False
        release.upgrade(4, "--set=rbac.create=false")
        release.settle(4)
        kept = list(release.acknowledged)
        release.settle(4)
        release.is_paused = True
        lose_nodes(release, 0, 3)
        release.maintenance("stop", NAME)
        recover = lambda pod, *options: release.maintenance("run", pod, "recover", "/conf/zoo.cfg", *options)
        advice = recover(PODS[1], "--member-list", "2,3", "--accept", recover(PODS[1]).split()[5], "--yes")
        release.maintenance("run", PODS[2], *advice.splitlines()[-1].split()[1:])
        release.kubectl("delete", "configmap", f"{NAME}-maintenance")
        release.acknowledged[:], release.is_paused = kept, False
        write_more(release)
        release.delete_with_volumes(0, 3)
        release.helm("upgrade", "zk", CHART, "--reuse-values")
        release.settle(4)
