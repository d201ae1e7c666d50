"""Runs the guides' procedures that repair a release or move one from Bitnami's chart, on a real Kubernetes node.

The commands come from the guides. Each test has a namespace of its own, and checks the writes as test_kubernetes.py does.
The logs go to target/test-logs/kubernetes-guide.
"""

import re

import pytest

from tests.system.deploy import bitnami, image
from tests.system.deploy.marks import SANDBOXED
from tests.system.deploy.procedures import STORE, blocks, follow, mount_archive, resume, wait_for_archive, write_more
from tests.system.deploy.release import Release, cluster, health
from tests.system.deploy.sandbox import Failed

pytestmark = [*SANDBOXED, pytest.mark.micromamba]

NAME = "zk-zoo-server"


@pytest.fixture(scope="module")
def node():
    with cluster("kubernetes-guide", volumes=12) as node:
        yield node


def server_status(release, ordinal):
    pods = release.node.get(f"/api/v1/namespaces/{release.namespace}/pods?fieldSelector=metadata.name%3D{release.name}-{ordinal}")
    return next((status for pod in pods["items"] for status in pod["status"].get("containerStatuses", [])), {})


def test_failed_install(node):
    """An upgrade repairs a misspelled image. A later upgrade whose servers crash stops at the first pod."""
    with Release(node, "failed") as release:
        with pytest.raises(Failed, match="post-install"):
            release.upgrade(3, "--set=image.repository=localhost/misspelled", "--timeout=20s")
        follow(release, "operate/kubernetes.md", "Repair a failed install")
        release.settle(3)

        before = release.uids()
        release.upgrade(3, "--set=extraArgs={--misspelled}")
        release.wait_for("pod 2 to crash again and again", lambda: server_status(release, 2).get("restartCount", 0) >= 3)
        release.kubectl("wait", "--for=condition=Complete", "--timeout=300s", "jobs", "--all")
        assert len(before & release.uids()) == 2, "a server that had a quorum was replaced"
        release.upgrade(3)
        release.settle(3)
        assert len(before & release.uids()) == 2


def test_servers_that_never_become_ready(node):
    """With another ensemble's archive, the servers run but wait. An upgrade must replace all of them."""
    with Release(node, "waiting") as release:
        values = f"--values={mount_archive(release, node.new_folder('waiting/backup', 1000))}"
        release.upgrade(1, values, f"--set=backup.store={STORE},backup.interval=1s")
        release.settle(1)
        wait_for_archive(release)
        release.is_paused, release.keeps_quorum = True, False
        release.uninstall()
        release.kubectl("delete", "pvc", f"data-{NAME}-0")
        # With backup.store, the init container would see the archive, and start no server.
        release.upgrade(3, values, f"--set=extraArgs={{-Dzoo.backup.store={STORE}}}", "--no-hooks")
        release.wait_for("three servers", lambda: [health(address).get("ready") for address in release.pods.values()] == [False] * 3)
        release.upgrade(3, values, "--set=backup.store=/backup/other")
        resume(release, [])


@pytest.mark.apache
@pytest.mark.parametrize("count, has_log_volume", [(3, False), (1, True)], ids=["ensemble", "standalone-with-log-volume"])
def test_from_bitnami(node, count, has_log_volume):
    """The client writes all the time. The ensemble also goes back. The single server first gets incomplete values."""
    with Release(node, f"bitnami-{count}", bitnami.NAME) as release:
        release.keeps_quorum = False
        chart = bitnami.make_chart(node, release.namespace, count, has_log_volume)
        release.helm("install", "zk", chart, "--wait")
        write_more(release)
        heading = "Move from Bitnami's chart"
        values = [node.box.write(f"{release.namespace}/guide.yaml", *blocks("operate/migrate.md", heading, "yaml"))]
        if has_log_volume:
            release.helm("uninstall", "zk", "--wait")
            with pytest.raises(Failed, match="persistence.logSize: set it"):
                release.upgrade(count, f"--values={values[0]}")
            options = f"--values={values[0]}", "--set=persistence.logSize=8Gi"
            release.upgrade(count, *options, "--set=persistence.subPath=", "--no-hooks")
            release.wait_for("the refusal", lambda: "set persistence.subPath=data" in release.init_log(0))
            release.upgrade(count, *options)
            release.settle(count)
            return
        follow(release, "operate/migrate.md", heading, values=values)
        release.settle(count)

        follow(release, "operate/migrate.md", "Go back to Bitnami's chart")
        release.helm("install", "zk", chart, "--wait")
        write_more(release)
        expected = {name for _, name in list(release.acknowledged)}
        for address in release.pods.values():
            with release.client(address) as client:
                client.sync()
                assert not expected - set(client.children("/"))


def test_without_persistence(node):
    """Also selects the image by its digest, and sets a property with extraEnv."""
    with Release(node, "ephemeral") as release:
        ctr = lambda *args: node.box.run("ctr", "-n", "k8s.io", "images", *args)
        digest = re.search(r"sha256:\w+", ctr("ls", f"name=={image.NAME}"))[0]
        ctr("tag", "--force", image.NAME, f"{image.NAME.rpartition(':')[0]}@{digest}")
        release.upgrade(
            3,
            f"--set=persistence.enabled=false,image.tag=missing,image.digest={digest}",
            "--set=extraEnv[0].name=JVMFLAGS,extraEnv[0].value=-Dzookeeper.extendedTypesEnabled=true",
        )
        release.settle(3)
        assert not release.kubectl("get", "pvc", "-o=name")
        release.kubectl("exec", f"{NAME}-0", "--", "zoo-server", "shell", "create", "-t", "60000", "/needs-the-property")
        with pytest.raises(Failed, match="their data would be lost"):
            release.maintenance("stop", NAME)
        release.delete_pods(0)
        release.settle(3)
