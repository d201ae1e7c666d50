"""Common setup of the benchmark tools."""

import os
import signal
import subprocess
import sys

from benches.compare.lib.sides import ROOT


def set_up(is_wanted, benches=()):
    """Installs and builds everything before the measurements start, unless `--no-set-up` is given."""
    # Stop the servers and remove their data after a signal too.
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda number, _: sys.exit(128 + number))
    if not is_wanted:
        return
    subprocess.run([os.path.join(ROOT, "tests", "system", "lib", "setup"), "--bench"], check=True)
    if "ZOO_SERVER" not in os.environ:
        subprocess.run(["cargo", "build", "--release", "--bins", *(f"--bench={bench}" for bench in benches)], check=True, cwd=ROOT)
    # Otherwise the kernel would write the build output to disk minutes later, during a measurement.
    os.sync()
