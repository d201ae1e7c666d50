"""Round trip: each Apache release serves the data that our server exports, and our server imports it again.

    tests/py takeover.export                        every installed release
    tests/py takeover.export --releases 3.5,3.9     only these

For each release, our server is killed under load, and `zoo-server export` converts its data. The release must recover
the same znodes, sessions and zxid. It is then killed under load too, and our server must recover the same state as the
release. The exit code is 1 if anything differs.
"""

import argparse
import os
import random
import subprocess
import sys
import tempfile
import time

from tests.lib.servers import zoo_binary
from tests.takeover.apache import Host, chosen_releases
from tests.takeover.folders import every_kind, under_load
from tests.takeover.oracle import copy_folder, differences, outcome, shown

# Clients have to reconnect to Apache's server.
CONFIGS = {"zoo": {"snapCount": 500, "zoo.sessionPasswords": "apache"}, "apache": {"snapCount": 500}}
OPERATIONS = 3000


def work_and_kill(kind, folder, work):
    host = Host(kind, folder, CONFIGS["zoo" if kind == "zoo" else "apache"])
    try:
        host.start()
        work(host)
    finally:
        host.kill()
    return host


def compare(folder, first, other):
    """Starts two servers on copies of a folder. Returns the first server's outcome, and the differences."""
    found = []
    for number, kind in enumerate((first, other)):
        copy_folder(folder, f"{folder}-{kind}-{number}")
        found.append(outcome(kind, f"{folder}-{kind}-{number}"))
    return found[0], differences(*found)


def round_trip(release, place):
    """Returns (what was compared, its outcome, differences) for the export and for the import."""
    rng, folder = random.Random(release), os.path.join(place, release)
    os.makedirs(os.path.join(folder, "data"))

    def work(host):
        every_kind(host, release)
        under_load(host, rng, OPERATIONS)
    host = work_and_kill("zoo", folder, work)
    own = f"{folder}-before"
    copy_folder(folder, own)
    subprocess.run([zoo_binary(), "export", host.config_file], check=True)
    copy_folder(folder, f"{folder}-exported")
    before, after = outcome("zoo", own), outcome(release, f"{folder}-exported")
    yield "exported", before, differences(before, after)
    work_and_kill(release, folder, lambda host: under_load(host, rng, OPERATIONS))
    yield "taken over again", *compare(folder, release, "zoo")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--releases", help="Apache releases, as in 3.8,3.9 (default: all installed)")
    options = parser.parse_args()
    failed, passed, begin = 0, 0, time.monotonic()
    with tempfile.TemporaryDirectory(prefix="zoo-export-", dir=os.environ.get("ZOO_TEST_TMP")) as place:
        for release in chosen_releases(options.releases):
            for what, found, wrong in round_trip(release, place):
                failed, passed = failed + bool(wrong), passed + (not wrong)
                print(f"TABLE export {release:7} {what:17} {'DIFFERS' if wrong else 'same':8} {found}", flush=True)
                if wrong:
                    print(shown(wrong), flush=True)
    print(f"FIGURE export: {passed} passed, {failed} failed, {time.monotonic() - begin:.0f} s")
    return 1 if failed or not passed else 0


if __name__ == "__main__":
    sys.exit(main())
