"""The key exchange, large trust stores, and redirects to revocation lists."""

import http.server
import re
import subprocess
import threading

import pytest

from tests.system.clients.test_certificates import certs, context, is_served, issue, revoke, run, stores
from tests.system.lib.servers import free_port
from tests.system.lib.wait import wait_for

pytestmark = pytest.mark.openssl


def test_the_key_share_of_the_first_hello_is_taken(start_server, tmp_path):
    own = certs(tmp_path, "ca")
    server = start_server({"secureClientPort": free_port(), **stores("ssl", own)})
    for groups, chosen in ("X25519:P-256:P-384", "X25519"), ("P-256:P-384:X25519", "prime256v1"), ("P-384:X25519", "secp384r1"):
        command = ["openssl", "s_client", "-connect", f"127.0.0.1:{server.secure_port}", "-cert", own / "member.pem", "-msg"]
        shown = subprocess.run([*command, "-tls1_3", "-groups", groups], input="", capture_output=True, text=True).stdout
        assert shown.count("ClientHello") == 1 and re.search(f"Temp Key: .*{chosen}", shown), shown


def test_a_trust_store_may_have_more_names_than_a_handshake(start_server, tmp_path):
    own = certs(tmp_path, "ca")
    client = context(own / "ca.pem", own / "member.pem")
    long_name = "".join(f"/OU={part:060}" for part in range(100))
    with (own / "ca.pem").open("a") as trusted:
        for number in range(12):
            trusted.write(run("openssl", "req", "-x509", "-key", "ca/ca.key", "-subj", f"{long_name}/CN={number}", cwd=tmp_path))
    assert is_served(start_server({"secureClientPort": free_port(), **stores("ssl", own)}), client)


def test_a_relative_redirect_leads_to_the_revocation_list(start_server, tmp_path, cleanup):
    own = certs(tmp_path, "ca")
    revoke(own.parent, 4)

    class Web(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            target = {"/list": "/pki/old", "/pki/old": "new"}.get(self.path)
            body = (own.parent / "list").read_bytes() if self.path == "/pki/new" else b""
            self.send_response_only(302 if target else 200)
            self.send_header("Location", target)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    web = cleanup.enter_context(http.server.HTTPServer(("127.0.0.1", 0), Web))
    threading.Thread(target=web.serve_forever, args=[0.05]).start()
    cleanup.callback(web.shutdown)
    good, bad = (issue(own.parent, name, serial, f"http://127.0.0.1:{web.server_port}/list") for name, serial in (("good", 2), ("bad", 4)))
    server = start_server({"secureClientPort": free_port(), "ssl.crl": "true", **stores("ssl", own)})
    wait_for("the client is admitted", lambda: is_served(server, good))
    assert not is_served(server, bad)
