"""Runs the Helm chart on a real Kubernetes node, while a client writes. It takes about 20 minutes.

    tests/py deploy.kubernetes                  all steps
    tests/py deploy.kubernetes grow shrink      `install`, and then these steps

The namespace enforces the "restricted" pod security standard, io_uring is forbidden, and DNS is cached for 30 s. After
every step, each pod must have all acknowledged writes, and there must never have been two leaders. Steps that keep a
quorum must not interrupt the writes for more than 5 s. The logs go to target/test-logs/kubernetes.
"""

import argparse
import contextlib
import glob
import http.client
import json
import os
import pathlib
import random
import shutil
import signal
import sys
import threading
import time

from tests import ROOT
from tests.deploy import image
from tests.deploy.chart import CHART
from tests.deploy.node import SECCOMP_PROFILE, Node, install_kubernetes
from tests.deploy.sandbox import Failed, Sandbox
from tests.lib.client import OK, Client, Gone, Refused

NAMESPACE = "zoo"
NAME = "test-zoo-server"
LOGS = os.path.join(ROOT, "target", "test-logs", "kubernetes")
GAP_SECONDS_MAX = 5
WAIT_SECONDS_MAX = 400


def check(condition, problem):
    if not condition:
        raise Failed(problem)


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

    def wait_for(self, what, condition):
        def is_done():
            check(not self.problems, "; ".join(self.problems))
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
        """Waits until the pods are available and the client writes. Then checks each pod's data and membership."""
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
            check(not lost, f"pod {ordinal} lacks {len(lost)} acknowledged writes")
            config = client.get("/zookeeper/config")[1].decode()
            ids = sorted(int(line.split("=")[0].removeprefix("server.")) for line in config.split() if ":participant" in line)
            check(ids == list(range(1, voters + 1)), f"pod {ordinal} should have {voters} voters:\n{config}")
            client.end()

    def longest_gap(self, start):
        """The longest time without an acknowledgment that ended after `start`."""
        times = [at for at, _ in list(self.acknowledged)]
        return max(later - earlier for earlier, later in zip(times, times[1:]) if later > start)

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
        check(len(leaders) < 2 or not leads(health(leaders[0])), f"two leaders: {leaders}")
        self.is_over.wait(0.1)


def install(release):
    release.upgrade(3)
    release.settle(3)
    metrics = fetch(release.pods[0], 7000, "/metrics")
    check("zoo_voters 3" in metrics, "the ServiceMonitor's port lacks the metrics that the alerts use")
    check('"epoll"' in metrics, "io_uring is not forbidden")


def restart(release):
    before = release.uids()
    release.kubectl("rollout", "restart", f"statefulset/{NAME}")
    release.settle(3)
    check(not before & release.uids(), "a pod was not restarted")


def grow(release):
    before = release.uids()
    release.upgrade(5)
    release.settle(5)
    check(before < release.uids(), "a change of replicaCount restarted a pod")


def shrink(release):
    release.upgrade(3)
    release.settle(3)


def old_volumes(release):
    """Grows again, by a rollback."""
    release.helm("rollback", "test")
    release.settle(5)


def lost_volume(release):
    """The leader loses its volume. It must rejoin as a voter, although the ensemble has grown since its creation."""
    voters = len(release.pods)
    release.delete_with_volumes(release.leader())
    release.settle(voters)


def lost_first_volume(release):
    """Pod 0 creates new ensembles. It must not do so now."""
    release.upgrade(3)
    release.delete_with_volumes(0)
    release.settle(3)


def kubectl_scale(release):
    """Further pods serve clients, but do not vote."""
    for pods in (4, 3):
        release.kubectl("scale", f"statefulset/{NAME}", f"--replicas={pods}")
        release.settle(3, pods)


def total_restart(release):
    release.kubectl("delete", "pods", "-l", "app.kubernetes.io/component=server")
    release.settle(3)


def partitioned_growth(release):
    """Grows from one to five while pod 0 is cut off. The four other pods are a majority of five, but must not elect."""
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
    check(not any(report["ready"] for report in others()), "a pod serves without pod 0")
    release.node.cut_off(release.pods[0], False)
    release.upgrade(5)
    release.settle(5)


def reinstall(release):
    """The volumes outlive the release, and list more voters than the new one has."""
    release.helm("uninstall", "test")
    release.wait_for("the pods to end", lambda: not release.uids())
    release.upgrade(3)
    release.settle(3)


STEPS = (restart, grow, shrink, old_volumes, lost_volume, lost_first_volume, kubectl_scale, total_restart,
         partitioned_growth, reinstall)
WITHOUT_QUORUM = (total_restart, reinstall)


def run(node, steps):
    node.add_volumes(12, owner=1000)
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    node.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE, "labels": labels}})
    with Release(node) as release:
        for step in (install, *steps):
            start = time.monotonic()
            step(release)
            gap = release.longest_gap(start)
            print(f"FIGURE {step.__name__}: {time.monotonic() - start:.0f} s, longest gap {gap:.1f} s, "
                  f"{len(release.acknowledged)} writes so far", flush=True)
            check(gap <= GAP_SECONDS_MAX or step in WITHOUT_QUORUM, f"{step.__name__}: no write for {gap:.1f} s")


def main():
    steps = {step.__name__: step for step in STEPS}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("steps", nargs="*", default=list(steps), metavar="STEP", help=", ".join(steps))
    chosen = parser.parse_args().steps
    if unknown := set(chosen) - set(steps):
        parser.error(f"no such step: {', '.join(unknown)}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    shutil.rmtree(LOGS, ignore_errors=True)
    archive, tools = image.build(), install_kubernetes()
    with Sandbox(logs=LOGS) as box, box.network():
        node = Node(box, tools)
        node.load_image(archive)
        run(node, [steps[name] for name in chosen])
    print("ok")


if __name__ == "__main__":
    main()
