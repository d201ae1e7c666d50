"""Runs the Helm chart on a real Kubernetes node, while a client writes. It takes about an hour.

Each test is a step. It first brings the release to the size that it needs, unless the previous step has left that size.

The namespace enforces the "restricted" pod security standard, io_uring is forbidden, and DNS is cached for 30 s. After
every step, each pod must have all acknowledged writes, and there must never have been two leaders. Steps that keep a
quorum must not interrupt the writes for more than 5 s. The logs go to target/test-logs/kubernetes.
"""

import pytest

from tests.system.deploy.marks import SANDBOXED
from tests.system.deploy.release import Release, cluster, fetch, health
from tests.system.deploy.sandbox import Failed

pytestmark = [*SANDBOXED, pytest.mark.micromamba]

NAME = "zk-zoo-server"


@pytest.fixture(scope="module")
def node():
    with cluster("kubernetes", volumes=24) as node:
        yield node


@pytest.fixture(scope="module")
def installed(node):
    with Release(node, "zoo") as release:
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


def open_plaintext_ports(release):
    """The pods whose port 2181 pod 0 can reach over the network, itself included."""
    script = 'for at; do if nc -zw 5 "$at" 2181; then echo "$at"; else nc -zw 5 "$at" 2281 || exit; fi; done'
    return release.kubectl("exec", f"{NAME}-0", "--", "sh", "-c", script, "sh", *release.pods.values()).split()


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
    assert len(open_plaintext_ports(release)) == 3
    release.tls = release.tls_from(f"{NAME}-client-tls")
    for count in (3, 4, 3):
        release.upgrade(count, required)
        release.settle(count)
        assert not open_plaintext_ports(release)
    release.upgrade(3, accepted)
    release.settle(3)
    assert len(open_plaintext_ports(release)) == 3
    release.tls = None
    release.upgrade(3)
    release.settle(3)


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
    release.uninstall()
    release.upgrade(3)
    release.settle(3)


def test_install_with_client_tls(node):
    """The port is closed from the start, also on volumes whose member list still names it."""
    with Release(node, "closed") as release:
        release.keeps_quorum = False
        for mode in ("required", "accepted", "required"):
            release.upgrade(3, f"--set=clientTls.mode={mode}")
            release.tls = release.tls_from(f"{NAME}-client-tls")
            release.settle(3)
            assert len(open_plaintext_ports(release)) == (0 if mode == "required" else 3)
            assert "zookeeper" in release.kubectl("exec", f"{NAME}-0", "--", "zoo-server", "shell", "ls", "/")
            release.uninstall()


def test_own_client_stores(node):
    """The servers and the scripts use a PKCS12 store from extraVolumes."""
    with Release(node, "stores") as release:
        box, folder = node.box, node.box.path("stores")
        box.run("sh", "-ec", f"""mkdir -p {folder}; cd {folder}
            openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca.key -out ca.crt
            openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=zk -keyout zk.key -out zk.crt -CA ca.crt -CAkey ca.key \\
                -addext basicConstraints=CA:FALSE \\
                -addext 'subjectAltName=DNS:localhost,DNS:*.{NAME}-headless.stores.svc.cluster.local'
            cat zk.key zk.crt >client.pem
            openssl pkcs12 -export -in client.pem -passout pass:changeit -out zk.p12""")
        files = (f"--from-file={folder}/{name}" for name in ("ca.crt", "zk.p12", "client.pem"))
        release.kubectl("create", "secret", "generic", "own", *files)
        values = box.write("stores/own.yaml", """
            clientTls: {mode: required}
            config: {ssl.keyStore.location: /own/zk.p12, ssl.keyStore.password: changeit,
                     ssl.trustStore.location: /own/ca.crt, ssl.trustStore.type: PEM}
            extraVolumes: [{name: own, secret: {secretName: own}}]
            extraVolumeMounts: [{name: own, mountPath: /own}]
        """)
        release.tls = release.tls_from("own")
        for count in (1, 2, 1):
            release.upgrade(count, f"--values={values}")
            release.settle(count)
            assert not open_plaintext_ports(release)
