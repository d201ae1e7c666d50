"""Common setup of the benchmark tools."""

import os
import signal
import subprocess
import sys

from benches.binaries import choose_server
from benches.compare.lib.sides import ROOT


def set_up(is_wanted, benches=()):
    """Installs and builds everything before the measurements start, unless `--no-set-up` is given."""
    # Stop the servers and remove their data after a signal too.
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda number, _: sys.exit(128 + number))
    if is_wanted:
        subprocess.run([os.path.join(ROOT, "tests", "system", "lib", "setup"), "--bench"], check=True)
    choose_server(is_wanted, benches)
    if is_wanted:
        # Otherwise the kernel would write the build output to disk minutes later, during a measurement.
        os.sync()
