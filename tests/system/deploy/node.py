"""A Kubernetes cluster with one node, inside a sandbox.

It has no kube-proxy, so only headless Services work, and nothing enforces network policies. Like many real clusters,
it caches DNS records for 30 s. Pods reach the API server, which enforces RBAC.
"""

import json
import os
import ssl
import urllib.request

from tests.system import ROOT
from tests.system.deploy.sandbox import install_conda, install_debian

CHART = os.path.join(ROOT, "src", "deploy", "helm", "zoo-server")
ADDRESS = "10.88.0.1"
# The node's address is outside this range, so a route can cut a pod off from all other pods, but not from the node.
POD_RANGE = "10.88.0.128/25"
# The address of the Service `kubernetes`.
API_ADDRESS = "10.89.0.1"
TOKEN = "test"
# Debian's containerd is so old that its default profile allows io_uring. Pods select this one instead.
SECCOMP_PROFILE = {"type": "Localhost", "localhostProfile": "no-io-uring.json"}
PAUSE_IMAGE = "localhost/pause:1"
PAUSE_PROGRAM = """
#include <signal.h>
#include <unistd.h>
int main(void) { signal(SIGTERM, _exit); signal(SIGCHLD, SIG_IGN); for (;;) pause(); }
"""


def install_helm():
    """Returns the path of `helm`."""
    return os.path.join(install_conda("helm", "kubernetes-helm=4"), "helm")


def install_kubernetes():
    """Installs the programs of a `Node`, and returns their folders."""
    install_debian("containerd", "runc", "containernetworking-plugins", "iptables", "buildah", "gcc", "openssl")
    packages = ("kubernetes-server=1.34", "kubernetes-node=1.34", "kubernetes-client=1.34", "etcd", "coredns")
    return [install_conda("kubernetes", *packages), os.path.dirname(install_helm())]


class Node:
    """Starts the cluster. Use it inside `box.network()`. `tools` is the result of `install_kubernetes`."""

    def __init__(self, box, tools):
        box.env["PATH"] = ":".join([*tools, box.env["PATH"]])
        box.env |= {"KUBECONFIG": box.path("kubeconfig"), "HOME": box.path("home")}
        self.box = box
        box.run("sh", "-ec", f"ip link add cni0 type bridge; ip addr add {ADDRESS}/24 dev cni0; ip link set cni0 up")
        # Otherwise the bridge takes the address of a pod's interface, and changes it when that pod ends.
        box.run("ip", "link", "set", "cni0", "address", "02:00:00:00:00:01")
        self._start_control_plane()
        self._start_containerd()
        self._start_kubelet()
        self._start_dns()
        box.wait_for("the node", lambda: box.succeeds("kubectl", "wait", "--for=condition=Ready", "node/sandbox"), 300)

    def get(self, path):
        """Reads from the API. This is much cheaper than kubectl."""
        request = urllib.request.Request(f"https://127.0.0.1:6443{path}", headers={"Authorization": f"Bearer {TOKEN}"})
        with self._opener.open(request, timeout=60) as response:
            return json.load(response)

    def create(self, *objects):
        self.box.run("kubectl", "create", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def load_image(self, archive):
        self.box.run("ctr", "-n", "k8s.io", "images", "import", archive)

    def add_volumes(self, count, owner):
        """Creates volumes that any claim without a storage class may take. Each is used only once."""
        volumes = []
        for name in (f"volume-{number}" for number in range(count)):
            spec = {"capacity": {"storage": "8Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": self.new_folder(name, owner)}}
            volumes.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec})
        self.create(*volumes)

    def add_folder(self, namespace, claim, folder):
        """Creates a volume with this folder for one claim."""
        spec = {
            "capacity": {"storage": "8Gi"},
            "accessModes": ["ReadWriteOnce"],
            "hostPath": {"path": str(folder)},
            "claimRef": {"namespace": namespace, "name": claim},
        }
        self.create({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"{namespace}-{claim}"}, "spec": spec})

    def share(self, namespace, claim, folder):
        """Creates a claim with this folder. All pods can mount it, because there is only one node."""
        self.add_folder(namespace, claim, folder)
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        metadata = {"namespace": namespace, "name": claim}
        self.create({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec})

    def new_folder(self, name, owner):
        os.makedirs(self.box.path(name))
        os.chown(self.box.path(name), owner, owner)
        return self.box.path(name)

    def cut_off(self, address, is_cut):
        """Separates the pod with this address from all other pods, or joins it again."""
        for name in self.box.run("ls", "/run/netns").split():
            if f" {address}/" in self.box.attempt("ip", "-n", name, "addr").stdout:
                return self.box.run("ip", "-n", name, "route", "add" if is_cut else "del", "blackhole", POD_RANGE)
        raise LookupError(f"no pod has the address {address}")

    def _start_control_plane(self):
        box, cert, key = self.box, self.box.path("cert.pem"), self.box.path("key.pem")
        box.run(
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "rsa:2048",
            "-nodes",
            "-subj",
            "/CN=test",
            "-keyout",
            key,
            "-out",
            cert,
            "-addext",
            f"subjectAltName=IP:127.0.0.1,IP:{ADDRESS},IP:{API_ADDRESS}",
            "-addext",
            "keyUsage=critical,digitalSignature,keyEncipherment,keyCertSign",
        )
        https = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=cert))
        self._opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), https)
        kubeconfig = box.write(
            "kubeconfig",
            json.dumps(
                {
                    "apiVersion": "v1",
                    "kind": "Config",
                    "current-context": "test",
                    "clusters": [{"name": "test", "cluster": {"server": "https://127.0.0.1:6443", "certificate-authority": cert}}],
                    "users": [{"name": "test", "user": {"token": TOKEN}}],
                    "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
                }
            ),
        )
        os.chmod(kubeconfig, 0o600)
        box.spawn("etcd", "--data-dir", box.path("etcd"), "--unsafe-no-fsync", log="etcd.log")
        tokens = box.write("tokens", f"{TOKEN},admin,1,system:masters\n")
        box.spawn(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            f"--advertise-address={ADDRESS}",
            f"--tls-cert-file={cert}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={tokens}",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=test",
            "--service-cluster-ip-range=10.89.0.0/24",
            "--kubelet-preferred-address-types=InternalIP",
            "--authorization-mode=RBAC",
            log="kube-apiserver.log",
        )
        box.run(
            "iptables",
            "-t",
            "nat",
            "-A",
            "PREROUTING",
            "-p",
            "tcp",
            "-d",
            API_ADDRESS,
            "--dport",
            "443",
            "-j",
            "DNAT",
            "--to-destination",
            f"{ADDRESS}:6443",
        )
        box.wait_for("the API server", lambda: box.succeeds("kubectl", "get", "--raw", "/readyz"), 300, pause=2)
        common = [f"--kubeconfig={kubeconfig}", "--leader-elect=false", "--secure-port=0"]
        box.spawn("kube-scheduler", *common, log="kube-scheduler.log")
        box.spawn(
            "kube-controller-manager",
            *common,
            f"--service-account-private-key-file={key}",
            f"--root-ca-file={cert}",
            log="kube-controller-manager.log",
        )

    def _start_containerd(self):
        box = self.box
        addresses = {
            "type": "host-local",
            "routes": [{"dst": "0.0.0.0/0"}],
            "ranges": [[{"subnet": f"{ADDRESS.rpartition('.')[0]}.0/24", "rangeStart": POD_RANGE.partition("/")[0]}]],
        }
        bridge = {"type": "bridge", "bridge": "cni0", "isGateway": True, "ipam": addresses}
        box.write("cni/pods.conflist", json.dumps({"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}))
        config = box.write(
            "containerd.toml",
            f"""
            version = 2
            root = "{box.path("containerd")}"
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "{PAUSE_IMAGE}"
            restrict_oom_score_adj = true
            disable_apparmor = true
            cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "{box.path("cni")}" }}
            [plugins."io.containerd.internal.v1.opt"]
            path = "{box.path("opt")}"
        """,
        )
        box.spawn("containerd", "--config", config, log="containerd.log")
        box.write("pause/Dockerfile", 'FROM scratch\nCOPY pause /\nENTRYPOINT ["/pause"]\n')
        box.run("gcc", "-static", "-o", box.path("pause/pause"), "-x", "c", "-", input=PAUSE_PROGRAM)
        box.run(
            "buildah",
            "--storage-driver",
            "vfs",
            "bud",
            "--isolation",
            "chroot",
            "-t",
            f"docker-archive:{box.path('pause.tar')}:{PAUSE_IMAGE}",
            box.path("pause"),
        )
        box.wait_for("containerd", lambda: box.succeeds("ctr", "version"))
        self.load_image(box.path("pause.tar"))

    def _start_kubelet(self):
        box = self.box
        forbidden = {"names": ["io_uring_setup", "io_uring_enter", "io_uring_register"], "action": "SCMP_ACT_ERRNO"}
        profile = {"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [forbidden]}
        box.write(f"kubelet/seccomp/{SECCOMP_PROFILE['localhostProfile']}", json.dumps(profile))
        config = box.write(
            "kubelet.json",
            json.dumps(
                {
                    "apiVersion": "kubelet.config.k8s.io/v1beta1",
                    "kind": "KubeletConfiguration",
                    "cgroupDriver": "cgroupfs",
                    "failCgroupV1": False,
                    "failSwapOn": False,
                    "oomScoreAdj": 0,
                    "maxOpenFiles": 20000,
                    "makeIPTablesUtilChains": False,
                    "imageGCHighThresholdPercent": 100,
                    "evictionHard": {"memory.available": "10Mi", "nodefs.available": "10Mi"},
                    "clusterDNS": [ADDRESS],
                    "clusterDomain": "cluster.local",
                    "resolvConf": "",
                    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
                    "authorization": {"mode": "AlwaysAllow"},
                }
            ),
        )
        box.spawn(
            "kubelet",
            f"--config={config}",
            f"--kubeconfig={box.path('kubeconfig')}",
            f"--node-ip={ADDRESS}",
            f"--root-dir={box.path('kubelet')}",
            f"--cert-dir={box.path('kubelet/pki')}",
            log="kubelet.log",
        )

    def _start_dns(self):
        config = self.box.write(
            "Corefile",
            f"""
            .:53 {{
                bind {ADDRESS}
                kubernetes cluster.local {{
                    kubeconfig {self.box.path("kubeconfig")}
                    ttl 30
                }}
                cache 30
            }}
        """,
        )
        self.box.spawn("coredns", "-conf", config, log="coredns.log")
