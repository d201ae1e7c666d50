"""Divides the tests among the parts of `tests/run full`, so that the parts take about equally long.

After a run of all parts, `python3 -m tests.system.shares` updates the table of durations.
"""

import collections
from pathlib import Path

from tests.system import ROOT

TABLE = Path(__file__).with_name("durations.txt")
# Shorter tests are not in the table. Each counts as SECONDS_SHORT.
SECONDS_MIN = 20
SECONDS_SHORT = 5


def unit_of(test):
    """The tests of one unit are in the same share. In these folders, the tests of a file share costly fixtures."""
    file = test.partition("::")[0]
    return file if Path(file).parent.name in ("deploy", "matrix") else test


def read(*files):
    """Sums the lines `SECONDS UNIT`. A unit may run in several steps."""
    durations = collections.Counter()
    for line in (line for file in files for line in file.read_text().splitlines()):
        seconds, unit = line.split(maxsplit=1)
        durations[unit] += float(seconds)
    return durations


def deal(units, count, durations):
    """Maps each unit to its share, from 0 on. All steps deal out the whole table, so their long units do not meet."""
    shares, loads = {}, [0] * count
    durations = dict.fromkeys(units, SECONDS_SHORT) | durations
    for unit in sorted(durations, key=lambda unit: (-durations[unit], unit)):
        shares[unit] = loads.index(min(loads))
        loads[shares[unit]] += durations[unit]
    return shares


if __name__ == "__main__":
    measured = read(*Path(ROOT, "target/test-logs").glob("part-*/*.durations"))
    table = dict(read(TABLE)) | measured
    TABLE.write_text("".join(f"{round(seconds)} {unit}\n" for unit, seconds in sorted(table.items()) if seconds >= SECONDS_MIN))
    print(f"{len(measured)} measured units took {sum(measured.values()) / 60:.0f} minutes")
