"""An S3 server (moto), and proxies in front of it that fail in the ways that networks and services do."""

import collections
import http.client
import http.server
import random
import socket
import ssl
import subprocess
import sys
import threading

from tests.system.lib.servers import free_port, spawn_child
from tests.system.lib.tls import store
from tests.system.lib.wait import wait_for

BUCKET = "bucket"
# `unsent` closes the connection before the request reaches S3, `lost` after it has taken effect, and `cut` within the
# response's body.
FAULTS = ("delay", "500", "503", "unsent", "lost", "cut")


class S3:
    def __init__(self):
        self.port = free_port()
        self.process = spawn_child(
            [sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(self.port)],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        # moto checks the condition of a write and writes in two steps.
        self.lock = threading.Lock()
        wait_for("moto has created the bucket", self._creates_bucket, every=0.2)

    def _creates_bucket(self):
        assert self.process.poll() is None, "moto has ended"
        try:
            return self.send("PUT", f"/{BUCKET}")[0] == 200
        except OSError:
            return False

    def send(self, method, path, body=b"", headers=None):
        """Returns the status, the headers and the body."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=60)
        try:
            with self.lock:
                connection.request(method, path, body, headers or {})
                response = connection.getresponse()
                return response.status, response.getheaders(), response.read()
        finally:
            connection.close()

    def close(self):
        self.process.kill()
        self.process.wait()


class Proxy(http.server.ThreadingHTTPServer):
    """Forwards requests. The test may change the fields below at any time."""

    fault_rate = 0.0  # the share of requests that get one of FAULTS
    is_away = False  # requests get no response until this changes
    drops_conditions = False
    page_len = None  # the most names in one response to a listing
    drops_tokens = False  # a listing does not say how to get its next page
    gate = None  # is called with the path before each write
    refusal = None  # is called with each request, and may return the status and the error code that answer it

    def __init__(self, s3, seed=0, tls=False):
        super().__init__(("127.0.0.1", 0), Handler)
        self.s3, self.chance = s3, random.Random(seed)
        self.seen = collections.Counter()  # faults by name, "log" for new log objects, and (method, KMS key)
        self.changed = threading.Condition()
        self.environment = {
            "AWS_ENDPOINT_URL": f"http{'s' * tls}://127.0.0.1:{self.server_port}",
            "AWS_ALLOW_HTTP": str(not tls).lower(),
            "AWS_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "hidden-secret",
        }
        if tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(store("server.pem"))
            self.socket = context.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def come_back(self):
        with self.changed:
            self.is_away = False
            self.changed.notify_all()

    def handle_error(self, *_):
        """Servers are killed in the middle of their requests."""

    def close(self):
        self.come_back()
        self.shutdown()
        self.server_close()


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def forward(self):
        proxy = self.server
        length = int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(length)
        if proxy.gate and self.command == "PUT":
            proxy.gate(self.path)
        if refused := proxy.refusal and proxy.refusal(self):
            return self.respond(refused[0], [], f"<Error><Code>{refused[1]}</Code><Message>refused</Message></Error>".encode())
        fault = proxy.chance.choice(FAULTS) if proxy.chance.random() < proxy.fault_rate else None
        with proxy.changed:
            if proxy.is_away or len(body) < length:
                fault = "unsent"
            proxy.changed.wait_for(lambda: not proxy.is_away)
            proxy.seen[fault] += 1
            if fault == "delay":
                proxy.changed.wait(0.3)
        if fault in ("500", "503"):
            return self.respond(int(fault), [], b"<Error><Code>SlowDown</Code></Error>")
        if fault != "unsent":
            headers = {
                name: value for name, value in self.headers.items() if not (proxy.drops_conditions and name.lower() == "if-none-match")
            }
            page = f"&max-keys={proxy.page_len}" if proxy.page_len and "list-type=" in self.path else ""
            status, headers, body = proxy.s3.send(self.command, self.path + page, body, headers)
            if proxy.drops_tokens:
                body = body.replace(b"NextContinuationToken>", b"NextMarker>")
            proxy.seen[self.command, self.headers.get("x-amz-server-side-encryption-aws-kms-key-id")] += 1
            proxy.seen["log"] += (self.command, status) == ("PUT", 200) and "/log/" in self.path
            if fault != "lost":
                self.respond(status, headers, body, len(body) // 2 if fault == "cut" else None)
        if fault in ("unsent", "lost", "cut"):
            self.close_connection = True
            self.connection.shutdown(socket.SHUT_RDWR)

    def respond(self, status, headers, body, end=None):
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("connection", "content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body[:end])

    do_GET = do_PUT = do_POST = do_DELETE = forward

    def log_message(self, *_):
        pass
