"""The fio profiles need no preparation, and their report says what to expect from a disk."""

import json
import re
import subprocess
from pathlib import Path

import pytest

from benches.fio import percentile
from tests.system import ROOT
from tests.system.lib.disks import claim_disk
from tests.system.lib.servers import launched

pytestmark = [pytest.mark.fio, pytest.mark.full]

PROFILES = Path(ROOT, "fio-profiles")


@pytest.mark.io_uring
@pytest.mark.parametrize("profile", sorted(path.name for path in PROFILES.glob("*.fio")))
def test_a_profile_runs_as_it_is(profile, tmp_path):
    said = subprocess.check_output(["fio", PROFILES / profile], cwd=tmp_path, text=True)
    jobs = re.findall(r"^\[(?!global)", (PROFILES / profile).read_text(), re.M)
    assert len(re.findall(r"(?:read|write): IOPS=", said)) == len(jobs), said
    assert not list(tmp_path.iterdir())


def test_the_report_says_what_to_expect(tmp_path):
    said = subprocess.check_output(
        [PROFILES / "run", "--only", "latency", "--rounds", "1", "--seconds", "0.1", "--folder", tmp_path], text=True
    )
    [(_, header, rows)] = json.loads((tmp_path / "result.json").read_text())["tables"]
    lone = dict(zip(header, rows[0], strict=True))
    assert f"commit latency of {lone['p50']} (p99 {lone['p99']}, p99.9 {lone['p99.9']}), and a write rate of up to {lone['Rate']}" in said


@pytest.mark.ext4
@pytest.mark.seccomp
@pytest.mark.io_uring
@pytest.mark.parametrize(
    "fua, cache, has_ring, used",
    [
        (1, "write back", True, "io_uring with DSYNC"),
        (0, "write through", True, "io_uring with DSYNC"),
        (1, "write back", False, "blocking write with DSYNC"),
        (0, "write back", True, "blocking write, then fdatasync"),
    ],
)
def test_the_report_compares_the_methods(mount, fua, cache, has_ring, used):
    """tests/system/choices/test_commits.py shows the same choices in the server."""
    disk = mount("ext4")
    launch = claim_disk(disk, fua=fua, write_cache=cache) + ([] if has_ring else ["--refuse", "io_uring_setup", "EPERM"])
    command = [PROFILES / "run", "--only", "methods", "--rounds", "1", "--seconds", "0.1", "--folder", disk]
    subprocess.run(launched(launch, command), check=True)
    [(_, _, rows)] = json.loads(Path(disk, "result.json").read_text())["tables"]
    assert [name for name, *_, is_used in rows if is_used == "yes"] == [used]
    assert [all(time[0].isdigit() for time in times) for _, *times, _ in rows] == [has_ring, True, True]


def test_a_percentile_needs_enough_appends():
    writes = {"total_ios": 500, "clat_ns": {"percentile": {"99.000000": 250_000, "99.900000": 900_000}}}
    assert (percentile(writes, 99), percentile(writes, 99.9)) == ("250 µs", "unknown")
