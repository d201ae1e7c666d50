"""What the tools here do before they measure."""

import os
import signal
import subprocess
import sys

from benches.compare.lib.sides import ROOT
from tests.lib.bench_binary import bench_binary


def set_up(is_wanted):
    """What is missing is installed, and all is built, so that nothing has to be while something is measured; not with `--no-set-up`."""
    # Whoever ends us by SIGTERM has the servers ended and their data removed, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    if not is_wanted:
        return
    subprocess.run([os.path.join(ROOT, "tests", "lib", "setup"), "--bench"], check=True)
    if "ZOO_SERVER" not in os.environ:
        subprocess.run(["cargo", "build", "--release", "-q"], check=True, cwd=ROOT)
    bench_binary("generator", "ZOO_RESPONDER")
    # What was built would go to the disk some minutes later, in the middle of a measurement.
    os.sync()
