"""Runs the guides' procedures for the Helm chart on a real Kubernetes node, while a client writes. It takes about 45 minutes.

The commands come from the guides. Each test has a namespace of its own, and checks the writes as test_kubernetes.py does.
The logs go to target/test-logs/kubernetes-guide.
"""

import json
import re
from datetime import datetime, timezone
from pathlib import Path

import pytest

from tests.system import ROOT
from tests.system.deploy import bitnami, image
from tests.system.deploy.marks import SANDBOXED
from tests.system.deploy.node import CHART
from tests.system.deploy.release import WAIT_SECONDS_MAX, Release, cluster, health
from tests.system.deploy.sandbox import Failed

pytestmark = [*SANDBOXED, pytest.mark.micromamba]

NAME = "zk-zoo-server"
STORE = "/backup/zk"


@pytest.fixture(scope="module")
def node():
    with cluster("kubernetes-guide", volumes=40) as node:
        yield node


def blocks(page, heading, language="sh"):
    """The code below this heading, up to the next one."""
    text = Path(ROOT, "src/guide", page).read_text().partition(f"# {heading}\n")[2]
    found = re.findall(rf"(?ms)^```{language}\n(.*?)^```$", re.split(r"(?m)^##", text)[0])
    assert found, f"{page} has no such code below {heading}"
    return found


def follow(release, page, heading, at=None, values=()):
    """Runs the commands below this heading. `at` is the time to restore, and `values` are the files for values.yaml."""
    script = "".join(blocks(page, heading))
    for example, real in {
        "src/deploy/helm/zoo-server": CHART,
        "s3://bucket/zk": STORE,
        "REGISTRY/zoo-server": image.NAME.rpartition(":")[0],
        "--to-time 2026-12-18T20:00:00Z": f"--to-time {at}" if at else "",
        "--values values.yaml": " ".join(f"--values {file}" for file in (release.values(), *values)),
    }.items():
        script = script.replace(example, real)
    in_namespace = "".join(f'{tool}() {{ command {tool} -n {release.namespace} "$@"; }}\n' for tool in ("helm", "kubectl"))
    release.box.run("bash", "-euxc", in_namespace + script, timeout=2 * WAIT_SECONDS_MAX)


def mount_archive(release, folder):
    """Returns a file with the values that put `folder` at /backup."""
    release.node.share(release.namespace, "backup", folder)
    return release.box.write(f"{release.namespace}/backup.yaml", """
        extraVolumes: [{name: backup, persistentVolumeClaim: {claimName: backup}}]
        extraVolumeMounts: [{name: backup, mountPath: /backup}]
    """)


def install_with_archive(release):
    """Returns the folder that has the archive."""
    folder = release.node.new_folder(f"{release.namespace}/backup", 1000)
    release.upgrade(3, f"--values={mount_archive(release, folder)}", f"--set=backup.store={STORE},backup.interval=1s")
    release.settle(3)
    return folder


def write_more(release):
    count = len(release.acknowledged) + 20
    release.wait_for("more writes", lambda: len(release.acknowledged) > count)


def wait_for_archive(release):
    history = lambda: release.kubectl("exec", f"{NAME}-0", "--", "zoo-server", "backup", "history", STORE, f"/{name}")
    _, name = release.acknowledged[-1]
    release.wait_for("the archive to have the last write", lambda: f"create /{name}" in history())


def choose_time(release):
    """Returns a time in the archive, the writes before it, and the names of some writes after it."""
    before = list(release.acknowledged)
    write_more(release)
    at = datetime.now(timezone.utc).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    write_more(release)
    count = len(release.acknowledged)
    write_more(release)
    wait_for_archive(release)
    return at, before, {name for _, name in release.acknowledged[count:]}


def resume(release, kept, undone=frozenset()):
    """Lets the client write again after a restore. Checks which writes the pods have."""
    release.acknowledged[:], release.is_paused = kept, False
    release.settle(3)
    for address in release.pods.values():
        with release.client(address) as client:
            assert not undone & set(client.children("/")), "the restore has kept later writes"


def server_status(release, ordinal):
    pods = release.node.get(f"/api/v1/namespaces/{release.namespace}/pods?fieldSelector=metadata.name%3D{release.name}-{ordinal}")
    return next((status for pod in pods["items"] for status in pod["status"].get("containerStatuses", [])), {})


def three_servers_wait(release):
    return [health(address).get("ready") for address in release.pods.values()] == [False] * 3


def lose_nodes(release, *ordinals):
    """Ties the volumes of these pods to a node that does not exist, so that the pods stay pending."""
    lost_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["lost"]}]}
    patch = json.dumps({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [lost_node]}}}})
    for ordinal in ordinals:
        volume = release.kubectl("get", "pvc", f"data-{NAME}-{ordinal}", "-o=jsonpath={.spec.volumeName}")
        release.kubectl("patch", "pv", volume, "-p", patch)
    release.kubectl("delete", "pod", *(f"{NAME}-{ordinal}" for ordinal in ordinals))


def test_failed_install(node):
    """An upgrade repairs a misspelled image. A later upgrade whose servers crash stops at the first pod."""
    with Release(node, "failed") as release:
        with pytest.raises(Failed, match="post-install"):
            release.upgrade(3, "--set=image.repository=localhost/misspelled", "--timeout=20s")
        follow(release, "deployment.md", "Repair a failed install")
        release.settle(3)

        before = release.uids()
        release.upgrade(3, "--set=extraArgs={--misspelled}")
        release.wait_for("pod 2 to crash again and again", lambda: server_status(release, 2).get("restartCount", 0) >= 3)
        release.kubectl("wait", "--for=condition=Complete", "--timeout=300s", "jobs", "--all")
        assert len(before & release.uids()) == 2, "a server that had a quorum was replaced"
        release.upgrade(3)
        release.settle(3)
        assert len(before & release.uids()) == 2


def test_restore(node):
    """All pods and volumes are deleted. Later the release goes back in time. Nothing repeats a restore."""
    with Release(node, "restore") as release:
        install_with_archive(release)
        kept, release.keeps_quorum = list(release.acknowledged), False
        wait_for_archive(release)
        release.is_paused, old = True, release.uids()
        release.delete_with_volumes(0, 1, 2)
        release.wait_for("three new servers", lambda: not old & release.uids() and three_servers_wait(release))
        follow(release, "deployment.md", "Restore a release")
        resume(release, kept)

        at, kept, undone = choose_time(release)
        release.is_paused = True
        follow(release, "deployment.md", "Restore a release", at)
        resume(release, kept, undone)

        release.begin()
        release.helm("upgrade", "zk", CHART, "--reuse-values")
        release.kubectl("delete", "pod", f"{NAME}-1")
        release.settle(3)
        release.delete_with_volumes(0)
        release.settle(3)


def test_install_from_archive(node):
    """The copy starts beside the original, and neither disturbs the other."""
    with Release(node, "original") as original, Release(node, "copy") as copy:
        folder = install_with_archive(original)
        at, kept, undone = choose_time(original)
        copy.is_paused, copy.keeps_quorum = True, False
        follow(copy, "deployment.md", "Install from an archive", at, [mount_archive(copy, folder)])
        resume(copy, kept, undone)
        with copy.client(copy.pods[0]) as client:
            assert b".original." not in client.get("/zookeeper/config").data
        original.settle(3)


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
        release.upgrade(3, values, f"--set=backup.store={STORE}", "--no-hooks")
        release.wait_for("three servers", lambda: three_servers_wait(release))
        release.upgrade(3, values, "--set=backup.store=/backup/other")
        resume(release, [])


def test_lost_quorum(node):
    with Release(node, "quorum") as release:
        release.begin(3, keeps_quorum=False)
        # The survivor has these writes, and may lack later ones.
        kept = list(release.acknowledged)
        release.settle(3)
        release.is_paused = True
        lose_nodes(release, 0, 1)
        release.wait_for("the quorum to be lost", lambda: list(release.pods) == [2] and not release.endpoints)
        follow(release, "deployment.md", "Continue after a lost quorum")
        resume(release, kept)
        assert ".replaced" in release.kubectl("exec", f"{NAME}-2", "--", "ls", "/data/zoo-1"), "`recover` has not run"


def test_two_survivors_without_rbac(node):
    """The operator deletes the outdated pods. The survivors serve while the two lost pods are still pending."""
    with Release(node, "survivors") as release:
        release.keeps_quorum = False
        release.upgrade(4, "--set=rbac.create=false")
        release.settle(4)
        kept = list(release.acknowledged)
        release.settle(4)
        release.is_paused = True
        lose_nodes(release, 0, 3)

        def set_maintenance(value):
            release.helm("upgrade", "zk", CHART, "--reuse-values", f"--set=maintenance={value}", "--no-hooks")
            release.kubectl("delete", "pods", "-l", "app.kubernetes.io/component=server")
            release.wait_for("the survivors' pods", lambda: all(server_status(release, ordinal).get("ready") for ordinal in (1, 2)))

        set_maintenance("true")
        run_in = lambda ordinal, command: release.kubectl("exec", f"{NAME}-{ordinal}", "--", *command.split())
        last = run_in(1, "zoo-server recover /conf/zoo.cfg").split()[5]
        advice = run_in(1, f"zoo-server recover /conf/zoo.cfg --members 2,3 --accept {last} --yes")
        run_in(2, advice.splitlines()[-1])
        set_maintenance("false")
        release.acknowledged[:], release.is_paused = kept, False
        write_more(release)
        release.delete_with_volumes(0, 3)
        release.helm("upgrade", "zk", CHART, "--reuse-values")
        release.settle(4)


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
        values = [node.box.write(f"{release.namespace}/guide.yaml", *blocks("migrating.md", heading, "yaml"))]
        if has_log_volume:
            release.helm("uninstall", "zk", "--wait")
            with pytest.raises(Failed, match="persistence.logSize: set it"):
                release.upgrade(count, f"--values={values[0]}")
            options = f"--values={values[0]}", "--set=persistence.logSize=8Gi"
            release.upgrade(count, *options, "--set=persistence.subPath=", "--no-hooks")
            logs = lambda: node.box.attempt("kubectl", "-n", release.namespace, "logs", f"{release.name}-0", "-c", "init").stdout
            release.wait_for("the refusal", lambda: "set persistence.subPath=data" in logs())
            release.upgrade(count, *options)
            release.settle(count)
            return
        follow(release, "migrating.md", heading, values=values)
        release.settle(count)

        follow(release, "migrating.md", "Go back to Bitnami's chart")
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
        release.upgrade(3, f"--set=persistence.enabled=false,image.tag=missing,image.digest={digest}",
                        "--set=extraEnv[0].name=JVMFLAGS,extraEnv[0].value=-Dzookeeper.extendedTypesEnabled=true")
        release.settle(3)
        assert not release.kubectl("get", "pvc", "-o=name")
        release.kubectl("exec", f"{NAME}-0", "--", "zoo-server", "shell", "create", "-t", "60000", "/needs-the-property")
        release.kubectl("delete", "pod", f"{NAME}-0")
        release.settle(3)
