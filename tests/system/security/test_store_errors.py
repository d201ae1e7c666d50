"""The error page of a store or a proxy may repeat a request's secrets."""

import base64
import http.server
import threading
from urllib.parse import quote

from tests.system.backup.helpers import archiving
from tests.system.lib.client import Client
from tests.system.lib.wait import wait_for

TOKEN = "IQoJb3JpZ2luX2VjEXAMPLE/madeUpSessionToken0123+onlyForThisTest456=="


class Proxy(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        token = self.headers["x-amz-security-token"]
        forms = f"{quote(token, safe='')} {base64.b64encode(token.encode()).decode()} {token.encode().hex()}"
        page = f"<Error><Code>AccessDenied</Code><Message>echo {forms}</Message></Error>".encode()
        self.send_response_only(403)
        self.send_header("Content-Length", str(len(page)))
        self.end_headers()
        self.wfile.write(page)


def test_only_the_code_of_an_error_page_is_shown(start_server, cleanup):
    proxy = cleanup.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Proxy))
    threading.Thread(target=proxy.serve_forever, args=[0.05]).start()
    cleanup.callback(proxy.shutdown)
    server = start_server()
    assert Client(server).create("/data").path
    server.stop()
    server.keys |= archiving("s3://bucket/zk")
    server.environment = {
        "AWS_ACCESS_KEY_ID": "key",
        "AWS_SECRET_ACCESS_KEY": "secret",
        "AWS_SESSION_TOKEN": TOKEN,
        "AWS_ALLOW_HTTP": "true",
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{proxy.server_port}",
    }
    server.start()
    wait_for("the warning", lambda: "AccessDenied" in server.log())
    assert "echo" not in server.log() + server.four_letters("admp") and "madeUp" not in server.log()
