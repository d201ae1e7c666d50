"""Measures baseline latency with the responder of `benches/generator`, which answers from templates.

Latency at a fixed rate comes partly from the server and partly from the machine: CPU steal and scheduling delays. The
same load against a server that does nothing shows the machine's part.
"""

import os
import subprocess

from benches.compare.lib import sides  # noqa: F401  (which leads to tests/lib)
from tests.lib.bench_binary import bench_binary


class Responder:
    """Responds at `hosts` while the block runs. With a folder, the responding thread first writes and syncs 4 KiB for
    writes, which is the minimum for any server. With `apart`, a separate thread does that, which is the minimum for a
    server that keeps serving reads."""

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
