"""Certificates, probes and checks for ensembles whose members authenticate each other."""

import socket
import ssl
import subprocess
from contextlib import ExitStack

from tests.system.ensemble.writes import check_serve, write
from tests.system.hostile.test_peers import FOLLOWERINFO, hello, learner_info, notification, packet
from tests.system.lib.frames import buffer

ANSWER_SECONDS = 30.0


class Authority:
    """A CA in a folder."""

    def __init__(self, folder, name="ca"):
        self.folder, self.name, self.count = folder, name, 0
        self.certificate, self.key = self._create(name, "basicConstraints=critical,CA:TRUE", "keyUsage=critical,keyCertSign,cRLSign")

    def _create(self, name, *extensions, options=()):
        self.count += 1
        certificate, key = (self.folder / f"{self.name}-{self.count}.{kind}" for kind in ("pem", "key"))
        subprocess.run(
            [
                "openssl",
                "req",
                "-x509",
                "-config",
                "/dev/null",
                "-newkey",
                "ec",
                "-pkeyopt",
                "ec_paramgen_curve:P-256",
                "-nodes",
                "-subj",
                f"/CN={name}",
                "-keyout",
                key,
                "-out",
                certificate,
                *options,
                *(word for extension in extensions for word in ("-addext", extension)),
            ],
            check=True,
            capture_output=True,
        )
        return certificate, key

    def issue(self, names, usage=None, *extensions, days=30):
        """Returns a PEM store for alternative names such as `DNS:zk1.test,IP:127.0.0.1`. `usage` limits it to `serverAuth` or
        `clientAuth`, and is its common name."""
        extensions = [f"subjectAltName={names}", *extensions, *([f"extendedKeyUsage={usage}"] if usage else [])]
        store, key = self._create(usage or "member", *extensions, options=("-CA", self.certificate, "-CAkey", self.key, "-days", str(days)))
        store.write_text(key.read_text() + store.read_text())
        return store

    def keys(self, names="IP:127.0.0.1"):
        """The zoo.cfg keys for TLS between servers."""
        return {"sslQuorum": "true", "ssl.quorum.keyStore.location": self.issue(names), "ssl.quorum.trustStore.location": self.certificate}


def survives_the_loss_of_each_member(ensemble):
    """Kills each member of a running ensemble once, the leader first. No acknowledged write may be lost. Returns the
    kinds of the servers that have led."""
    names, leader = set(), ensemble.leader()
    leaders = {ensemble[leader].kind}
    for identity in sorted(ensemble.ids, key=lambda identity: identity != leader):
        names |= write(ensemble, identity, f"before-{identity}")
        ensemble.kill(identity)
        leaders.add(ensemble[ensemble.wait_settled()].kind)
        names = check_serve(ensemble, ensemble.running(), names)
        ensemble.start([identity])
    check_serve(ensemble, ensemble.ids, names)
    return leaders


def is_answered(member, port, message, store, source=None):
    """Whether the member answers `message`, and does not just close the connection. `store` has the probe's certificate.
    Without one, the probe speaks plaintext if `store` is None, and TLS if it is empty."""
    with ExitStack() as stack:
        sock = stack.enter_context(socket.create_connection((member.host, port), ANSWER_SECONDS, source and (source, 0)))
        try:
            if store is not None:
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
                if store:
                    context.load_cert_chain(store)
                sock = stack.enter_context(context.wrap_socket(sock))
            sock.sendall(message)
            return bool(sock.recv(1))
        except ssl.SSLError, ConnectionError:
            return False


def probe(ensemble, leader, claimed, store, source=None):
    """Poses as the server `claimed`, whose id must be above the leader's. Returns whether it gets a vote from the leader,
    and whether it gets an answer on the quorum port."""
    _, quorum, election = ensemble.network.ports[leader]
    vote = hello(claimed) + buffer(notification(0, claimed, 0, 1, 0))
    return (
        is_answered(ensemble[leader], election, vote, store, source),
        is_answered(ensemble[leader], quorum, packet(FOLLOWERINFO, 0, learner_info(claimed)), store, source),
    )
