"""Puts servers under the load of `zoo-server bench`."""

import contextlib
import json
import subprocess

from tests.system.lib.commands import zoo_server
from tests.system.lib.servers import spawn_child, zoo_binary
from tests.system.lib.wait import wait_for

NO_SNAPSHOTS = {"snapCount": 1 << 30, "snapSizeLimitInKb": 0}


def _arguments(servers, words):
    return ["bench", *map(str, words), "--server", ",".join(server.address for server in servers), "--quiet"]


def bench(servers, *words):
    """Runs a load without any error, and returns its figures."""
    measures = "--prepare-only" not in words
    done = zoo_server(*_arguments(servers, words), *["--json"] * measures, timeout=3600)
    assert done.returncode == 0, done
    return json.loads(done.stdout) if measures else None


def writes(server):
    return int(server.mntr().get("zk_op_setData_latency_cnt", 0))


@contextlib.contextmanager
def writing(servers, *words):
    """Pipelines writes in the background. Yields the process, once its writes arrive."""
    before = writes(servers[0])
    with spawn_child([zoo_binary(), *_arguments(servers, ["set", "--duration", "1h", *words])], stdout=subprocess.DEVNULL) as process:
        try:
            wait_for("the load writes", lambda: writes(servers[0]) > before + 100, every=0.2)
            yield process
        finally:
            process.kill()
