"""What latency costs here without a server: answers from templates, by the responder of `benches/generator`.

A fixed rate's percentiles are made of what the server does and of what the machine does to any process: cores that the
host takes away, threads that wait for one. The same load against a server that does nothing shows the second part.
"""

import os
import subprocess

from benches.compare.lib import sides  # noqa: F401  (which leads to tests/lib)
from tests.lib.bench_binary import bench_binary


class Responder:
    """Answers while the block runs, at `hosts`. With a folder it makes writes durable in there first: 4 KiB and a sync, by the thread
    that answers; no server can do less. `apart`: by a thread of its own; no server can do less that goes on with reads meanwhile."""

    def __init__(self, folder=None, apart=False):
        self.log = folder and os.path.join(folder, "responder.log")
        self.apart = apart

    def __enter__(self):
        words = ["--log", self.log, *(["--apart"] if self.apart else [])] if self.log else []
        self.process = subprocess.Popen(
            [bench_binary("generator", "ZOO_RESPONDER"), "--serve", *words], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        address = self.process.stdout.readline().strip()
        if not address:
            self.process.wait()
            raise RuntimeError(f"the responder ended with {self.process.returncode}")
        self.hosts = [address]
        return self

    def __exit__(self, *_):
        self.process.communicate()
        if self.log and os.path.exists(self.log):
            os.remove(self.log)
