"""Installs the Helm chart with TLS for clients on a real Kubernetes node, and checks the writes as test_kubernetes.py does.

The logs go to target/test-logs/kubernetes-client-tls-install.
"""

import pytest

from tests.system.deploy.marks import SANDBOXED
from tests.system.deploy.release import Release, cluster

pytestmark = [*SANDBOXED, pytest.mark.micromamba]


@pytest.fixture(scope="module")
def node():
    with cluster("kubernetes-client-tls-install", volumes=12) as node:
        yield node


def test_install_with_client_tls(node):
    """The port is closed from the start, also on volumes whose member list still names it."""
    with Release(node, "closed") as release:
        release.keeps_quorum = False
        for mode in ("required", "accepted", "required"):
            release.upgrade(3, f"--set=clientTls.mode={mode}")
            release.tls = release.tls_from(f"{release.name}-client-tls")
            release.settle(3)
            assert len(release.open_plaintext_ports()) == (0 if mode == "required" else 3)
            assert "zookeeper" in release.kubectl("exec", f"{release.name}-0", "--", "zoo-server", "shell", "ls", "/")
            release.uninstall()


def test_own_client_stores(node):
    """The servers and the scripts use a PKCS12 store from extraVolumes."""
    with Release(node, "stores") as release:
        box, folder = node.box, node.box.path("stores")
        box.run(
            "sh",
            "-ec",
            f"""mkdir -p {folder}; cd {folder}
            openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca.key -out ca.crt -addext keyUsage=keyCertSign
            openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=zk -keyout zk.key -out zk.crt -CA ca.crt -CAkey ca.key \\
                -addext basicConstraints=CA:FALSE \\
                -addext 'subjectAltName=DNS:localhost,DNS:*.{release.name}-headless.stores.svc.cluster.local'
            cat zk.key zk.crt >client.pem
            openssl pkcs12 -export -in client.pem -passout pass:changeit -out zk.p12""",
        )
        files = (f"--from-file={folder}/{name}" for name in ("ca.crt", "zk.p12", "client.pem"))
        release.kubectl("create", "secret", "generic", "own", *files)
        values = box.write(
            "stores/own.yaml",
            """
            clientTls: {mode: required}
            config: {ssl.keyStore.location: /own/zk.p12, ssl.keyStore.password: changeit,
                     ssl.trustStore.location: /own/ca.crt, ssl.trustStore.type: PEM}
            extraVolumes: [{name: own, secret: {secretName: own}}]
            extraVolumeMounts: [{name: own, mountPath: /own}]
        """,
        )
        release.tls = release.tls_from("own")
        for count in (1, 2, 1):
            release.upgrade(count, f"--values={values}")
            release.settle(count)
            assert not release.open_plaintext_ports()
