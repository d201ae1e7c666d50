"""HTTP requests to a test server.

with Server("zoo", admin_keys()) as server:
    response = fetch(server, "/commands/ruok")
    assert response.status == 200 and response.json()["error"] is None
"""

import http.client
import json
from typing import NamedTuple

from tests.system.lib.servers import free_port


def admin_keys():
    """The zoo.cfg keys for an admin server on a free loopback port. Each server needs its own."""
    return {"admin.enableServer": "true", "admin.serverAddress": "127.0.0.1", "admin.serverPort": free_port()}


def admin_address(server):
    return f"{server.host}:{server.keys['admin.serverPort']}"


class Response(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self):
        return json.loads(self.body)


def fetch(server, path, method="GET", *, headers=None, body=None, port=None, tls=None, timeout=30.0):
    """Sends one request to the server's admin port, or to `port`. `tls` is an ssl.SSLContext for HTTPS."""
    port = port or server.keys["admin.serverPort"]
    if tls:
        connection = http.client.HTTPSConnection(server.host, port, timeout=timeout, context=tls)
    else:
        connection = http.client.HTTPConnection(server.host, port, timeout=timeout)
    try:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())
    finally:
        connection.close()


def command(server, name, method="GET", **options):
    """Sends an admin command. `name` may end with a query."""
    return fetch(server, f"/commands/{name}", method, timeout=120.0, **options)
