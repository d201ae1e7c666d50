"""Tests the server in adverse conditions: full and failing disks, clients that send garbage, disappear or do not read,
unprivileged users, containers, signals, and thousands of idle sessions. It uses real processes, sockets and file
systems.

    tests/py faults                    all cases
    tests/py faults disk_full idle     those whose names contain one of the words
    tests/py faults --list

Mounting (a small ext4 on a loop device, tmpfs, ramfs) needs root. A case that cannot mount prints SKIPPED and the
reason. Lines that begin with FIGURE report measurements. For environment variables, see tests/lib/servers.py.
"""

import sys
import time
import traceback

from tests.faults import common
# Importing these modules registers their cases, in this order.
from tests.faults import disk_full, failed_disk, lost_files, memory, bad_input, slow_readers, surroundings, ending, idle, denials  # noqa: F401
from tests.faults import access, host, listings  # noqa: F401


def main():
    words = sys.argv[1:]
    if words == ["--list"]:
        for name, function in common.CASES:
            print(f"{name:34} {function.__doc__.splitlines()[0]}")
        return 0
    chosen = [(n, f) for n, f in common.CASES if not words or any(word in n for word in words)]
    if not chosen:
        print(f"no case has one of {words} in its name; see --list", file=sys.stderr)
        return 2
    passed, failed, skipped = 0, [], []
    for name, function in chosen:
        begin = time.monotonic()
        try:
            function()
            verdict = "ok"
            passed += 1
        except common.Skip as reason:
            verdict = f"SKIPPED: {reason}"
            skipped.append(name)
        except Exception:  # a case may fail in any way; the others still run
            traceback.print_exc(file=sys.stdout)
            verdict = "FAILED"
            failed.append(name)
        print(f"{name:34} {verdict} ({time.monotonic() - begin:.1f} s)", flush=True)
    if skipped:
        print(f"FIGURE faults: {len(skipped)} SKIPPED on this machine: {' '.join(skipped)}")
    if failed:
        print(f"failed: {' '.join(failed)}")
    print(f"{passed} passed, {len(failed)} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
