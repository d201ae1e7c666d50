"""The command `zoo-server`, also available as `python -m zoo_server`."""

import os
import signal
import sys

from ._process import BINARY


def main() -> None:
    """Replaces this process with the binary, so that signals and the exit code are the server's own."""
    # Python ignores these signals, and the binary would inherit that.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    os.execv(BINARY, [str(BINARY), *sys.argv[1:]])


if __name__ == "__main__":
    main()
