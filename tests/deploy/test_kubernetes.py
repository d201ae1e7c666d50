"""Runs the Helm chart on a real Kubernetes node, while a client writes. It takes about 40 minutes.

Each test is a step. It first brings the release to the size that it needs, unless the previous step has left that size.

The namespace enforces the "restricted" pod security standard, io_uring is forbidden, and DNS is cached for 30 s. After
every step, each pod must have all acknowledged writes, and there must never have been two leaders. Steps that keep a
quorum must not interrupt the writes for more than 5 s. The logs go to target/test-logs/kubernetes.
"""

import contextlib
import glob
import http.client
import json
import os
import pathlib
import random
import shutil
import threading
import time

import pytest

from tests import ROOT
from tests.deploy import image
from tests.deploy.marks import SANDBOXED
from tests.deploy.node import CHART, SECCOMP_PROFILE, Node, install_kubernetes
from tests.deploy.sandbox import Failed, Sandbox
from tests.lib.client import OK, Client, Gone, Refused

pytestmark = [*SANDBOXED, pytest.mark.micromamba]

NAMESPACE = "zoo"
NAME = "test-zoo-server"
LOGS = os.path.join(ROOT, "target", "test-logs", "kubernetes")
GAP_SECONDS_MAX = 5
WAIT_SECONDS_MAX = 400


def fetch(address, port, path):
    with contextlib.closing(http.client.HTTPConnection(address, port, timeout=1)) as connection:
        connection.request("GET", path)
        return connection.getresponse().read().decode()


def health(address):
    try:
        return json.loads(fetch(address, 8080, "/health/ready"))
    except (OSError, http.client.HTTPException):
        return {}


def leads(report):
    return report.get("role") == "leader" and report["state"] == "serving"


class Release:
    """The installed chart, and three threads: one lists its pods, one writes, and one looks for a second leader."""

    def __init__(self, node):
        self.node, self.box = node, node.box
        self.pods = {}  # The address of each pod, by ordinal.
        self.endpoints = []  # The addresses to which kube-proxy would send the clients.
        self.acknowledged = []  # (time, name of the znode)
        self.problems = []
        self.sizes = []  # The replicaCount of each revision.
        self.step_start, self.keeps_quorum = time.monotonic(), True
        self.is_over = threading.Event()
        self.threads = [threading.Thread(target=self._repeat, args=(work,))
                        for work in (self._list_pods, self._write, self._compare_leaders)]

    def __enter__(self):
        self.box.run("mkdir", "/var/log/kept")
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.is_over.set()
        for thread in self.threads:
            thread.join()
        with open(os.path.join(LOGS, "objects.log"), "w") as file:
            file.write(self.box.attempt("kubectl", "-n", NAMESPACE, "describe", "pods,jobs,statefulsets").stdout)
        self.box.attempt("cp", "-r", "/var/log/kept", os.path.join(LOGS, "pods"))

    def kubectl(self, *args):
        return self.box.run("kubectl", "-n", NAMESPACE, *args, timeout=2 * WAIT_SECONDS_MAX)

    def helm(self, *args):
        return self.box.run("helm", "-n", NAMESPACE, *args, timeout=2 * WAIT_SECONDS_MAX)

    def upgrade(self, count, *options):
        repository, _, tag = image.NAME.rpartition(":")
        values = {
            "replicaCount": count,
            "image": {"repository": repository, "tag": tag, "pullPolicy": "Never"},
            "podSecurityContext": {"seccompProfile": SECCOMP_PROFILE},
            "resources": {"requests": {"cpu": "100m"}},
        }
        file = self.box.write("values.json", json.dumps(values))
        # After `kubectl scale`, Helm changes the number of pods only by force.
        self.helm("upgrade", "--install", "test", CHART, "--values", file, "--force-conflicts", *options)
        self.sizes.append(count)

    def rollback(self):
        self.helm("rollback", "test")
        self.sizes.append(self.sizes[-2])

    def begin(self, *sizes, keeps_quorum=True):
        """Begins a step. The latest revisions then have these sizes."""
        self.step_start, self.keeps_quorum = time.monotonic(), True
        if self.sizes[-len(sizes):] != list(sizes):
            for size in sizes:
                self.upgrade(size)
                self.settle(size)
        self.keeps_quorum = keeps_quorum

    def wait_for(self, what, condition):
        def is_done():
            assert not self.problems, "; ".join(self.problems)
            return condition()

        return self.box.wait_for(what, is_done, WAIT_SECONDS_MAX)

    def leader(self):
        return self.wait_for("a leader", lambda: [ordinal for ordinal, at in self.pods.items() if leads(health(at))])[0]

    def uids(self):
        pods = self.node.get(f"/api/v1/namespaces/{NAMESPACE}/pods?labelSelector=app.kubernetes.io/component%3Dserver")
        return {pod["metadata"]["uid"] for pod in pods["items"]}

    def delete_with_volumes(self, *ordinals):
        self.kubectl("delete", "pvc", "--wait=false", *(f"data-{NAME}-{ordinal}" for ordinal in ordinals))
        self.kubectl("delete", "pod", "--ignore-not-found", *(f"{NAME}-{ordinal}" for ordinal in ordinals))

    def settle(self, voters, pods=None):
        """Waits until the pods are available and the client writes. Then checks each pod's data and membership,
        and the writes since the step began."""
        pods = pods or voters

        def is_available():
            state = self.node.get(f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{NAME}")
            counts = [state["status"].get(key) for key in ("replicas", "updatedReplicas", "availableReplicas")]
            is_current = state["status"].get("observedGeneration") == state["metadata"]["generation"]
            return is_current and counts == [pods] * 3 and len(self.pods) == len(self.endpoints) == pods

        self.wait_for(f"{pods} available pods", is_available)
        count = len(self.acknowledged)
        self.wait_for("a write", lambda: len(self.acknowledged) > count)
        expected = {name for _, name in list(self.acknowledged)}
        for ordinal, address in self.pods.items():
            client = Client(address, 2181)
            client.sync()
            lost = expected - set(client.children("/"))
            assert not lost, f"pod {ordinal} lacks {len(lost)} acknowledged writes"
            config = client.get("/zookeeper/config")[1].decode()
            ids = sorted(int(line.split("=")[0].removeprefix("server.")) for line in config.split() if ":participant" in line)
            assert ids == list(range(1, voters + 1)), f"pod {ordinal} should have {voters} voters:\n{config}"
            client.end()
        times = [at for at, _ in list(self.acknowledged)]
        gap = max((later - earlier for earlier, later in zip(times, times[1:]) if later > self.step_start), default=0)
        print(f"{pods} pods, {len(times)} writes so far, longest gap {gap:.1f} s")
        assert gap <= GAP_SECONDS_MAX or not self.keeps_quorum

    def _repeat(self, work):
        while not self.is_over.wait(0.1):
            try:
                work()
            except Exception as error:
                self.problems.append(repr(error))
                return

    def _list_pods(self):
        pods, endpoints = {}, []
        for service in (NAME, f"{NAME}-headless"):
            path = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices?labelSelector=kubernetes.io/service-name%3D"
            for piece in self.node.get(path + service)["items"]:
                for endpoint in piece["endpoints"] or []:
                    if service != NAME:
                        pods[int(endpoint["targetRef"]["name"].rpartition("-")[2])] = endpoint["addresses"][0]
                    elif endpoint["conditions"]["ready"]:
                        endpoints.append(endpoint["addresses"][0])
        self.pods, self.endpoints = pods, endpoints
        # The kubelet deletes the logs of a deleted pod, so keep a hard link to each.
        logs = pathlib.Path(f"/proc/{self.box.pid}/root/var/log")
        for file in glob.glob("pods/*/*/*.log", root_dir=logs):
            with contextlib.suppress(OSError):
                os.link(logs / file, logs / "kept" / file.replace("/", "_"))
        self.is_over.wait(0.4)

    def _write(self):
        if not (endpoints := self.endpoints):
            return
        with contextlib.suppress(Gone, Refused):
            client = Client(random.choice(endpoints), 2181, connect_seconds=1, answer_seconds=2)
            with contextlib.closing(client.socket):
                while not self.is_over.wait(0.1):
                    # The name is unique, so that a second ensemble cannot create it again and hide its loss.
                    name = f"write-{time.monotonic_ns()}"
                    error, _ = client.create(f"/{name}")
                    if error != OK:
                        return
                    self.acknowledged.append((time.monotonic(), name))

    def _compare_leaders(self):
        leaders = [address for address in self.pods.values() if leads(health(address))]
        # The pods are asked one after another. Only a first leader that still leads has overlapped with the second.
        assert len(leaders) < 2 or not leads(health(leaders[0])), f"two leaders: {leaders}"
        self.is_over.wait(0.1)


@pytest.fixture(scope="module")
def installed():
    shutil.rmtree(LOGS, ignore_errors=True)
    archive, tools = image.build(), install_kubernetes()
    with Sandbox(logs=LOGS) as box, box.network():
        node = Node(box, tools)
        node.load_image(archive)
        node.add_volumes(12, owner=1000)
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        node.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE, "labels": labels}})
        with Release(node) as release:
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


def test_total_restart(release):
    release.begin(3, keeps_quorum=False)
    release.kubectl("delete", "pods", "-l", "app.kubernetes.io/component=server")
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
    release.helm("uninstall", "test")
    release.sizes.clear()
    release.wait_for("the pods to end", lambda: not release.uids())
    release.upgrade(3)
    release.settle(3)
