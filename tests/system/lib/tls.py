"""TLS for servers and clients, with the key stores and certificates in tests/data/stores."""

import os
import ssl

from tests.system import ROOT
from tests.system.lib.servers import free_port

PASSWORD = "apassword"


def store(name):
    return os.path.join(ROOT, "tests", "data", "stores", name)


def tls_keys(keys="server_keytool.jks", trust="trust.jks"):
    """The zoo.cfg keys for a secure client port. Each server needs its own."""
    return {
        "secureClientPort": free_port(),
        "secureClientPortAddress": "127.0.0.1",
        "ssl.keyStore.location": store(keys),
        "ssl.keyStore.password": PASSWORD,
        "ssl.trustStore.location": store(trust),
        "ssl.trustStore.password": PASSWORD,
    }


def client_context(certificate=None, version=None):
    """A client's context that verifies the server's name and certificate chain."""
    context = ssl.create_default_context(cafile=store("ca.pem"))
    # Like many in use, the intermediate CA of these stores names no key usage.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if certificate:
        context.load_cert_chain(store(certificate))
    if version:
        context.minimum_version = context.maximum_version = version
    return context
