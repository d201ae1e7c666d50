"""Common setup of the benchmark tools."""

import os
import signal
import subprocess
import sys

from benches.compare.lib.sides import ROOT


def set_up(is_wanted, benches=()):
    """Installs and builds everything before the measurements start, unless `--no-set-up` is given."""
    # Stop the servers and remove their data on SIGTERM too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    if not is_wanted:
        return
    subprocess.run([os.path.join(ROOT, "tests", "lib", "setup"), "--bench"], check=True)
    if "ZOO_SERVER" not in os.environ:
        subprocess.run(["cargo", "build", "--release", "--bins", *(f"--bench={bench}" for bench in benches)], check=True, cwd=ROOT)
    # Otherwise the kernel would write the build output to disk minutes later, during a measurement.
    os.sync()
