"""Runs the guides' procedures that restore a release, and their mistakes, on a real Kubernetes node.

The commands come from the guides. Each test has a namespace of its own, and checks the writes as test_kubernetes.py does.
The logs go to target/test-logs/kubernetes-restore.
"""

import os
from datetime import UTC, datetime

import pytest

from tests.system.deploy.marks import SANDBOXED
from tests.system.deploy.node import CHART
from tests.system.deploy.procedures import STORE, follow, mount_archive, resume, wait_for_archive, write_more
from tests.system.deploy.release import Release, cluster, health
from tests.system.deploy.sandbox import Failed

pytestmark = [*SANDBOXED, pytest.mark.micromamba]

NAME = "zk-zoo-server"
PODS = [f"{NAME}-{ordinal}" for ordinal in range(3)]


@pytest.fixture(scope="module")
def node():
    with cluster("kubernetes-restore", volumes=40) as node:
        yield node


def install_with_archive(release):
    """Returns the folder that has the archive."""
    folder = release.node.new_folder(f"{release.namespace}/backup", 1000)
    release.upgrade(3, f"--values={mount_archive(release, folder)}", f"--set=backup.store={STORE},backup.interval=1s")
    release.settle(3)
    return folder


def choose_time(release):
    """Returns a time in the archive, the writes before it, and the names of some writes after it."""
    before = list(release.acknowledged)
    write_more(release)
    at = datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    write_more(release)
    count = len(release.acknowledged)
    write_more(release)
    wait_for_archive(release)
    return at, before, {name for _, name in release.acknowledged[count:]}


def expect_waiting(release, reason, times=1):
    """Waits until pod 0 has logged this reason so often. No server may run then."""
    release.wait_for(f"pod 0 to log: {reason}", lambda: release.init_log(0).count(reason) >= times)
    assert not release.endpoints and not any(map(health, release.pods.values()))


def in_init(release, pod, *command):
    return release.kubectl("exec", pod, "-c", "init", "--", *command)


def test_restore(node):
    """All pods and volumes are deleted while the store is unreadable. Later the release goes back in time."""
    with Release(node, "restore") as release:
        folder = install_with_archive(release)
        kept, release.keeps_quorum = list(release.acknowledged), False
        wait_for_archive(release)
        release.is_paused = True
        os.chmod(folder, 0)
        release.delete_with_volumes(0, 1, 2)
        expect_waiting(release, f"cannot tell whether {STORE} has an archive", times=2)
        os.chmod(folder, 0o755)
        expect_waiting(release, f"but {STORE} has an archive")
        follow(release, "operate/kubernetes-backup.md", "Restore a release")
        resume(release, kept)

        at, kept, undone = choose_time(release)
        release.is_paused = True
        # The trials pass, but the last pod cannot set its data aside.
        release.maintenance("stop", NAME)
        in_init(release, PODS[2], "chmod", "0", "/data/zoo-1")
        with pytest.raises(Failed, match=f"incomplete from {PODS[2]} on"):
            release.maintenance("restore", NAME, STORE, "--to-time", at)
        in_init(release, PODS[2], "chmod", "u+rwx", "/data/zoo-1")
        with pytest.raises(Failed, match="a restore is incomplete"):
            release.maintenance("start", NAME)
        follow(release, "operate/kubernetes-backup.md", "Restore a release", at)
        resume(release, kept, undone)

        # Nothing repeats the restore, or stops the servers again.
        release.begin()
        before = release.uids()
        release.helm("upgrade", "zk", CHART, "--reuse-values")
        release.helm("rollback", "zk", "1")
        release.settle(3)
        assert release.uids() == before
        release.delete_pods(1)
        release.settle(3)
        release.delete_with_volumes(0)
        release.settle(3)


def test_failed_restore(node):
    """The release has no backup.store, so only the chart keeps an empty tree from serving."""
    with Release(node, "mistakes") as release:
        release.keeps_quorum = False
        release.upgrade(3, f"--values={mount_archive(release, node.new_folder('mistakes/backup', 1000))}")
        release.settle(3)
        release.kubectl("exec", PODS[0], "--", "zoo-server", "backup", "create", "/conf/zoo.cfg", "--to", STORE)
        # Like any other StatefulSet, this copy has no volume for the ConfigMap other-maintenance.
        other = node.get(f"/apis/apps/v1/namespaces/mistakes/statefulsets/{NAME}")
        node.create(other | {"metadata": {"name": "other", "namespace": "mistakes"}, "spec": other["spec"] | {"replicas": 0}})
        with pytest.raises(Failed, match="is not from the chart"):
            release.maintenance("stop", "other")
        release.kubectl("delete", "statefulset", "other")
        with pytest.raises(Failed, match="is not stopped"):
            release.maintenance("restore", NAME, STORE)
        write_more(release)
        release.maintenance("stop", NAME)
        expect_waiting(release, "maintenance.sh start")
        with pytest.raises(Failed, match="pre-upgrade"):
            release.helm("upgrade", "zk", CHART, "--reuse-values")
        for wrong in (["/backup/misspelled"], [STORE, "--to-time", "2001-01-01T00:00:00Z"]):
            with pytest.raises(Failed, match="has changed no pod's data"):
                release.maintenance("restore", NAME, *wrong)
        # Only the last pod fails.
        in_init(release, PODS[2], "sh", "-c", "mv /data/myid /writable-conf && echo x >/data/myid")
        with pytest.raises(Failed, match=f"{PODS[2]} cannot restore this"):
            release.maintenance("restore", NAME, STORE)
        in_init(release, PODS[2], "mv", "/writable-conf/myid", "/data")
        with pytest.raises(Failed, match="has transactions up to"):
            release.maintenance("restore", NAME, STORE)
        release.maintenance("start", NAME)
        release.settle(3)

        # One discarded member rejoins by itself.
        release.kubectl("exec", PODS[0], "--", "touch", "/data/discard")
        release.delete_pods(0)
        release.settle(3)

        # Three do not, until the operator accepts an empty tree.
        release.is_paused = True
        release.maintenance("stop", NAME)
        for pod in PODS:
            release.maintenance("run", pod, "discard", "/conf/zoo.cfg")
        release.kubectl("delete", "configmap", f"{NAME}-maintenance")
        release.delete_pods(0, 1, 2)
        expect_waiting(release, "data is discarded or was not restored", times=2)
        for pod in PODS:
            in_init(release, pod, "touch", "/data/initialize")
        resume(release, [], {name for _, name in release.acknowledged})


def test_install_from_archive(node):
    """The copy starts beside the original, and neither disturbs the other."""
    with Release(node, "original") as original, Release(node, "copy") as copy:
        folder = install_with_archive(original)
        at, kept, undone = choose_time(original)
        copy.is_paused, copy.keeps_quorum = True, False
        values = mount_archive(copy, folder)
        # A maintenance that ends without a restore leaves no empty ensemble.
        copy.kubectl("create", "configmap", f"{NAME}-maintenance", "--from-literal=reason=test")
        copy.upgrade(1, f"--values={values}", "--no-hooks")
        expect_waiting(copy, "maintenance.sh start")
        copy.kubectl("delete", "configmap", f"{NAME}-maintenance")
        copy.delete_pods(0)
        expect_waiting(copy, "data is discarded or was not restored")
        copy.uninstall()

        follow(copy, "operate/kubernetes-backup.md", "Install from an archive", at, [values])
        resume(copy, kept, undone)
        with copy.client(copy.pods[0]) as client:
            assert b".original." not in client.get("/zookeeper/config").data
        original.settle(3)
