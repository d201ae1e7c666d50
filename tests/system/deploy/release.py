"""A release of the Helm chart on a `Node`, with a client that writes all the time."""

import contextlib
import glob
import http.client
import json
import os
import pathlib
import random
import shutil
import ssl
import threading
import time
from base64 import b64decode

from tests.system import ROOT
from tests.system.deploy import image
from tests.system.deploy.node import CHART, SECCOMP_PROFILE, Node, install_kubernetes
from tests.system.deploy.sandbox import Sandbox
from tests.system.lib.client import OK, Client, Gone, Refused

GAP_SECONDS_MAX = 5
WAIT_SECONDS_MAX = 400


@contextlib.contextmanager
def cluster(name, volumes):
    """A `Node` with the image and this many volumes. Its logs go to target/test-logs/NAME."""
    logs = os.path.join(ROOT, "target", "test-logs", name)
    shutil.rmtree(logs, ignore_errors=True)
    archive, tools = image.build(), install_kubernetes()
    with Sandbox(logs=logs) as box, box.network():
        node = Node(box, tools)
        node.load_image(archive)
        node.add_volumes(volumes, owner=1000)
        yield node


def fetch(address, port, path):
    with contextlib.closing(http.client.HTTPConnection(address, port, timeout=1)) as connection:
        connection.request("GET", path)
        return connection.getresponse().read().decode()


def health(address):
    try:
        return json.loads(fetch(address, 8080, "/health/ready"))
    except OSError, http.client.HTTPException:
        return {}


def leads(report):
    return report.get("role") == "leader" and report["state"] == "serving"


class Release:
    """The release `zk` in a new namespace, and three threads: one lists its pods, one writes, and one looks for a second
    leader. `name` is that of its StatefulSet."""

    def __init__(self, node, namespace, name="zk-zoo-server"):
        self.node, self.box, self.namespace, self.name = node, node.box, namespace, name
        self.tls = None  # With an `ssl.SSLContext`, new clients use the TLS port.
        self.is_paused = False  # Stops the writes.
        self.pods = {}  # The address of each pod, by ordinal.
        self.endpoints = []  # The addresses to which kube-proxy would send the clients.
        self.acknowledged = []  # (time, name of the znode)
        self.problems = []
        self.sizes = []  # The replicaCount of each revision.
        self.step_start, self.keeps_quorum = time.monotonic(), True
        self.is_over = threading.Event()
        self.threads = [
            threading.Thread(target=self._repeat, args=(work,)) for work in (self._list_pods, self._write, self._compare_leaders)
        ]

    def __enter__(self):
        self.box.run("mkdir", "-p", "/var/log/kept")
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.node.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.namespace, "labels": labels}})
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.is_over.set()
        for thread in self.threads:
            thread.join()
        with open(os.path.join(self.box.logs, f"objects-{self.namespace}.log"), "w") as file:
            file.write(self.box.attempt("kubectl", "-n", self.namespace, "describe", "pods,jobs,statefulsets").stdout)
        self.box.attempt("cp", "-rT", "/var/log/kept", os.path.join(self.box.logs, "pods"))
        self.box.attempt("kubectl", "delete", "namespace", "--wait=false", self.namespace)

    def kubectl(self, *args):
        return self.box.run("kubectl", "-n", self.namespace, *args, timeout=2 * WAIT_SECONDS_MAX)

    def helm(self, *args):
        return self.box.run("helm", "-n", self.namespace, *args, timeout=2 * WAIT_SECONDS_MAX)

    def maintenance(self, *args):
        return self.box.run("bash", f"{CHART}/maintenance.sh", "-n", self.namespace, *args, timeout=2 * WAIT_SECONDS_MAX)

    def init_log(self, ordinal):
        """The log of this pod's init container. It is empty until that has started."""
        return self.box.attempt("kubectl", "-n", self.namespace, "logs", f"{self.name}-{ordinal}", "-c", "init").stdout

    def values(self):
        """The file with the values that this node needs."""
        repository, _, tag = image.NAME.rpartition(":")
        values = {
            "image": {"repository": repository, "tag": tag, "pullPolicy": "Never"},
            "podSecurityContext": {"seccompProfile": SECCOMP_PROFILE},
            "resources": {"requests": {"cpu": "100m"}},
        }
        return self.box.write(f"{self.namespace}/values.json", json.dumps(values))

    def upgrade(self, count, *options):
        # After `kubectl scale`, Helm changes the number of pods only by force.
        self.helm(
            "upgrade", "--install", "zk", CHART, f"--values={self.values()}", f"--set=replicaCount={count}", "--force-conflicts", *options
        )
        self.sizes.append(count)

    def rollback(self):
        self.helm("rollback", "zk")
        self.sizes.append(self.sizes[-2])

    def uninstall(self):
        self.helm("uninstall", "zk")
        self.sizes.clear()
        self.wait_for("the pods to end", lambda: not self.uids())

    def begin(self, *sizes, keeps_quorum=True):
        """Begins a step. The latest revisions then have these sizes."""
        self.step_start, self.keeps_quorum = time.monotonic(), True
        if sizes and self.sizes[-len(sizes) :] != list(sizes):
            for size in sizes:
                self.upgrade(size)
                self.settle(size)
        self.keeps_quorum = keeps_quorum

    def wait_for(self, what, condition):
        def is_done():
            assert not self.problems, "; ".join(self.problems)
            return condition()

        return self.box.wait_for(what, is_done, WAIT_SECONDS_MAX)

    def client(self, address, **options):
        return Client(address, 2281 if self.tls else 2181, tls=self.tls, **options)

    def tls_from(self, secret, key="client.pem"):
        """The context of a client with the certificate in this Secret."""
        data = self.node.get(f"/api/v1/namespaces/{self.namespace}/secrets/{secret}")["data"]
        context = ssl.create_default_context(cadata=b64decode(data["ca.crt"]).decode())
        context.load_cert_chain(self.box.write(f"{self.namespace}/client.pem", b64decode(data[key]).decode()))
        return context

    def open_plaintext_ports(self):
        """The pods whose port 2181 pod 0 can reach over the network, itself included."""
        script = 'for at; do if nc -zw 5 "$at" 2181; then echo "$at"; else nc -zw 5 "$at" 2281 || exit; fi; done'
        return self.kubectl("exec", f"{self.name}-0", "--", "sh", "-c", script, "sh", *self.pods.values()).split()

    def leader(self):
        return self.wait_for("a leader", lambda: [ordinal for ordinal, at in self.pods.items() if leads(health(at))])[0]

    def uids(self, *ordinals):
        """Those of these pods, or of all."""
        pods = self.node.get(f"/api/v1/namespaces/{self.namespace}/pods?labelSelector=app.kubernetes.io/component%3Dserver")
        names = [f"{self.name}-{ordinal}" for ordinal in ordinals]
        return {pod["metadata"]["uid"] for pod in pods["items"] if not names or pod["metadata"]["name"] in names}

    def delete_pods(self, *ordinals):
        # kubectl can wait for ever if a pod comes back with the same name.
        old = self.uids(*ordinals)
        assert old, "there is no such pod"
        self.kubectl("delete", "pod", "--wait=false", "--ignore-not-found", *(f"{self.name}-{ordinal}" for ordinal in ordinals))
        self.wait_for("the old pods to end", lambda: not old & self.uids())

    def delete_with_volumes(self, *ordinals):
        self.kubectl("delete", "pvc", "--wait=false", *(f"data-{self.name}-{ordinal}" for ordinal in ordinals))
        if self.uids(*ordinals):
            self.delete_pods(*ordinals)

    def settle(self, voters, pods=None):
        """Waits until the pods are available and the client writes. Then checks each pod's data and membership,
        and the writes since the step began."""
        pods = pods or voters

        def is_available():
            state = self.node.get(f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/{self.name}")
            counts = [state["status"].get(key) for key in ("replicas", "updatedReplicas", "availableReplicas")]
            is_current = state["status"].get("observedGeneration") == state["metadata"]["generation"]
            return is_current and counts == [pods] * 3 and len(self.pods) == len(self.endpoints) == pods

        self.wait_for(f"{pods} available pods", is_available)
        count = len(self.acknowledged)
        self.wait_for("a write", lambda: len(self.acknowledged) > count)
        expected = {name for _, name in list(self.acknowledged)}
        for ordinal, address in self.pods.items():
            client = self.client(address)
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
        for service in (self.name, f"{self.name}-headless"):
            path = f"/apis/discovery.k8s.io/v1/namespaces/{self.namespace}/endpointslices"
            for piece in self.node.get(f"{path}?labelSelector=kubernetes.io/service-name%3D{service}")["items"]:
                for endpoint in piece["endpoints"] or []:
                    if service != self.name:
                        pods[int(endpoint["targetRef"]["name"].rpartition("-")[2])] = endpoint["addresses"][0]
                    elif endpoint["conditions"]["ready"]:
                        endpoints.append(endpoint["addresses"][0])
        self.pods, self.endpoints = pods, endpoints
        # The kubelet deletes the logs of a deleted pod, so keep a hard link to each.
        logs = pathlib.Path(f"/proc/{self.box.pid}/root/var/log")
        for file in glob.glob(f"pods/{self.namespace}_*/*/*.log", root_dir=logs):
            with contextlib.suppress(OSError):
                os.link(logs / file, logs / "kept" / file.replace("/", "_"))
        self.is_over.wait(0.4)

    def _write(self):
        if self.is_paused or not (endpoints := self.endpoints):
            return
        with contextlib.suppress(Gone, Refused):
            client = self.client(random.choice(endpoints), connect_seconds=1, answer_seconds=2)
            with contextlib.closing(client.socket):
                while not self.is_over.wait(0.1) and not self.is_paused:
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
