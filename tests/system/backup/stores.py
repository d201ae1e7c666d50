"""Installs and runs the servers of other projects that speak the protocols of the three clouds."""

import base64
import hmac
import http.client
import http.server
import json
import os
import subprocess
import threading
import time
import urllib.parse
from pathlib import Path

from tests.system import ROOT
from tests.system.deploy.sandbox import install_conda
from tests.system.lib.servers import free_port, spawn_child
from tests.system.lib.wait import wait_for

BUCKET = "bucket"
USER = "operator"
# Azure needs base64.
SECRET, WRONG_SECRET = (base64.b64encode(text).decode() for text in (b"the hidden secret.", b"yet another secret"))


def send(port, method, path, body=b"", headers=None):
    """Returns the response and its body."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return response, response.read()
    finally:
        connection.close()


class Store:
    """A server with one bucket, whose objects outlast `stop`. A subclass has a `scheme`, and these methods:

    - `command()` installs the server, and returns its arguments and variables.
    - `create_bucket()` returns whether the bucket exists.
    - `environment(secret)` returns the variables with which our server reaches it."""

    def __init__(self, folder):
        self.folder, self.port, self.process = folder, free_port(), None
        self.address = f"{self.scheme}://{BUCKET}/zk"

    def start(self):
        command, variables = self.command()
        log = Path(self.folder, "store.log")
        Path(self.folder, "data").mkdir(exist_ok=True)
        with log.open("ab") as output:
            environment = os.environ | variables | {"HOME": str(self.folder)}
            self.process = spawn_child(command, env=environment, cwd=self.folder, stdout=output, stderr=output)

        def is_ready():
            assert self.process.poll() is None, log.read_text()[-3000:]
            try:
                return self.create_bucket()
            except OSError:
                return False

        wait_for(lambda: f"the store has its bucket:\n{log.read_text()[-3000:]}", is_ready, 180, every=0.3)

    def stop(self):
        self.process.terminate()
        self.process.wait(120)

    def close(self):
        if self.process:
            self.process.kill()
            self.process.wait()


class S3Store(Store):
    scheme = "s3"

    def environment(self, secret=SECRET):
        endpoint = {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{self.port}", "AWS_ALLOW_HTTP": "true"}
        return endpoint | {"AWS_ACCESS_KEY_ID": USER, "AWS_SECRET_ACCESS_KEY": secret}

    def create_bucket(self):
        # moto brings this package.
        from botocore import auth, awsrequest, credentials

        request = awsrequest.AWSRequest("PUT", f"http://127.0.0.1:{self.port}/{BUCKET}")
        auth.S3SigV4Auth(credentials.Credentials(USER, SECRET), "s3", "us-east-1").add_auth(request)
        return send(self.port, "PUT", f"/{BUCKET}", headers=dict(request.headers))[0].status in (200, 409)


class MinIO(S3Store):
    def command(self):
        program = install_conda("minio", "minio-server=2025.01.20.14.49.07") + "/minio"
        variables = {"MINIO_ROOT_USER": USER, "MINIO_ROOT_PASSWORD": SECRET, "MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
        return [program, "server", "data", "--address", f"127.0.0.1:{self.port}"], variables


class SeaweedFS(S3Store):
    def __init__(self, folder):
        super().__init__(folder)
        names = [f"{part}.port{kind}" for part in ("master", "volume", "filer") for kind in ("", ".grpc")]
        self.ports = [f"-{name}={free_port()}" for name in [*names, "s3.port.grpc"]]

    def command(self):
        program = install_conda("seaweedfs", "seaweedfs=4.18") + "/weed"
        options = ["-dir=data", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-master.volumeSizeLimitMB=16"]
        options += ["-volume.max=30", "-volume.preStopSeconds=0", "-s3", f"-s3.port={self.port}", "-s3.port.iceberg=0"]
        return [program, "server", *options, *self.ports], {"AWS_ACCESS_KEY_ID": USER, "AWS_SECRET_ACCESS_KEY": SECRET}


class Azurite(Store):
    scheme = "az"

    def command(self):
        folder = Path(ROOT, "target/test-tools/azurite-3.38.0")
        program = folder / "node_modules/.bin/azurite-blob"
        if not program.exists():
            install = ["npm", "install", "--silent", "--ignore-scripts", "--no-audit", "--prefix", folder, "azurite@3.38.0"]
            subprocess.run(install, check=True)
        options = ["--location", "data", "--blobHost", "127.0.0.1", "--blobPort", str(self.port), "--disableTelemetry"]
        return ["node", program, *options], {"AZURITE_ACCOUNTS": f"{USER}:{SECRET}"}

    def environment(self, secret=SECRET):
        endpoint = {"AZURE_STORAGE_ENDPOINT": f"http://127.0.0.1:{self.port}/{USER}", "AZURE_ALLOW_HTTP": "true"}
        return endpoint | {"AZURE_STORAGE_ACCOUNT_NAME": USER, "AZURE_STORAGE_ACCOUNT_KEY": secret}

    def create_bucket(self):
        headers = {"x-ms-date": time.strftime("%a, %d %b %Y %H:%M:%S GMT", time.gmtime()), "x-ms-version": "2023-11-03"}
        lines = ["PUT", *[""] * 11, *map(":".join, headers.items()), f"/{USER}/{USER}/{BUCKET}", "restype:container"]
        signature = hmac.digest(base64.b64decode(SECRET), "\n".join(lines).encode(), "sha256")
        headers["Authorization"] = f"SharedKey {USER}:{base64.b64encode(signature).decode()}"
        return send(self.port, "PUT", f"/{USER}/{BUCKET}?restype=container", headers=headers)[0].status in (201, 409)


class FakeGcs(Store):
    """fake-gcs-server, behind `GcsFront`."""

    scheme = "gs"
    drops_conditions = False

    def __init__(self, folder):
        super().__init__(folder)
        self.front = http.server.ThreadingHTTPServer(("127.0.0.1", 0), GcsFront)
        # An error closes the connection, as it should while the emulator is stopped.
        self.front.store, self.front.handle_error = self, lambda *_: None
        threading.Thread(target=self.front.serve_forever, args=(0.05,), daemon=True).start()

    def command(self):
        folder = Path(ROOT, "target/test-tools/fake-gcs-server-1.56.1")
        if not (folder / "fake-gcs-server").exists():
            install = ["go", "install", "github.com/fsouza/fake-gcs-server@v1.56.1"]
            subprocess.run(install, env=os.environ | {"GOBIN": str(folder), "CGO_ENABLED": "0"}, check=True)
        options = ["-scheme=http", "-host=127.0.0.1", f"-port={self.port}", f"-public-host=127.0.0.1:{self.port}"]
        return [folder / "fake-gcs-server", *options, "-backend=filesystem", "-filesystem-root=data"], {}

    def environment(self, secret=SECRET):
        endpoint = {"GOOGLE_BASE_URL": f"http://127.0.0.1:{self.front.server_port}", "GOOGLE_ALLOW_HTTP": "true"}
        return endpoint | {"GOOGLE_BEARER_TOKEN": secret}

    def create_bucket(self):
        return send(self.port, "POST", "/storage/v1/b", json.dumps({"name": BUCKET}))[0].status in (200, 409)

    def close(self):
        self.front.shutdown()
        self.front.server_close()
        super().close()


class GcsFront(http.server.BaseHTTPRequestHandler):
    """The emulator lists, reads and deletes with Google's XML API, but takes writes only with the JSON API, and checks no
    credentials. So this checks the token, and renames the parts of a write. The emulator itself decides on the condition."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def forward(self):
        store, body = self.server.store, self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.headers.get("Authorization") != f"Bearer {SECRET}":
            return self.respond(401, [], b"<Error><Code>AuthenticationRequired</Code></Error>")
        if self.command == "PUT":
            _, bucket, name = urllib.parse.unquote(self.path).split("/", 2)
            query = {"uploadType": "media", "name": name}
            if "x-goog-if-generation-match" in self.headers and not store.drops_conditions:
                query["ifGenerationMatch"] = self.headers["x-goog-if-generation-match"]
            response, body = send(store.port, "POST", f"/upload/storage/v1/b/{bucket}/o?{urllib.parse.urlencode(query)}", body)
            return self.respond(response.status, [("ETag", json.loads(body).get("etag", ""))], b"")
        response, body = send(
            store.port, self.command, self.path, headers={"Range": self.headers["Range"]} if "Range" in self.headers else {}
        )
        return self.respond(response.status, response.getheaders(), body)

    def respond(self, status, headers, body):
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("connection", "content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_DELETE = forward
