"""`--readme` of the benchmarks writes saved results into the pages. The results here are made up, and the pages are copies."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.system import ROOT

pytestmark = pytest.mark.system

MACHINE = {
    "processor": "a processor",
    "cores": 4,
    "virtual": "no",
    "memory_gib": 8,
    "disk": {"file_system": "xfs", "scheduler": "none", "write_cache": "write back"},
    "kernel": "6.1",
    "java": "Java 17",
    "apache": "3.10.0",
    "etcd": "etcd 3.7",
    "zoo-server": "zoo-server 0.1.0",
    "commit": "abc1234",
    "rustc": "rustc 1.95",
    "load_average_at_start": 3.1,
    "is_ahead_of_others": False,
}
# Apache's rate is always 100.
RATES = {
    "Reads, 64 × 1": 199,
    "Reads, 10,000 × 1": 300,
    "Reads, 32 × 32": 3190,
    "Writes, 32 × 32": 500,
    "Three servers, writes, 32 × 32": 789,
}


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    for folder in ("benches", "tests/system", "src/guide/images"):
        shutil.copytree(Path(ROOT, folder), tmp_path / folder)
    shutil.copy(Path(ROOT, "README.md"), tmp_path)
    (tmp_path / "target/compare").mkdir(parents=True)
    return tmp_path


def publish(clone: Path, module: str, *words: str) -> subprocess.CompletedProcess[str]:
    """With `-E`, no PYTHONPATH can lead to the real pages."""
    return subprocess.run([sys.executable, "-E", "-m", module, *words, "--readme"], cwd=clone, stderr=subprocess.PIPE, text=True)


def save_comparison(clone: Path, rates: dict[str, int]) -> None:
    def rounds(rate: int) -> list[dict[str, object]]:
        return [{"per_second": rate, "seconds": 1, "timeline": [[0, rate]], "latency_us": {"p99": 1000, "p999": 2000}}]

    options = {"seconds": None, "quick": False, "keys": 1000, "rounds": 1}
    workloads = {name: {"zoo-server": rounds(rate), "Apache ZooKeeper": rounds(100)} for name, rate in rates.items()}
    part = {"machine": MACHINE, "options": options, "is_finished": True, "missing": []}
    for name in ("one", "three", "large", "capped", "threads", "fio"):
        (clone / f"target/compare/{name}.json").write_text(json.dumps(part | ({"workloads": workloads} if name == "one" else {})))


def test_the_ratios_of_the_readme_are_rounded_down(clone: Path) -> None:
    save_comparison(clone, RATES)
    assert publish(clone, "benches.compare").stderr == ""
    assert "**1.9 to 31 times the reads and up to 7.8 times the writes**" in (clone / "README.md").read_text()
    details = (clone / "benches/README.md").read_text()
    assert "abc1234" in details and "load average" not in details


def test_a_missing_rate_changes_no_page(clone: Path) -> None:
    save_comparison(clone, RATES | {"Writes, 32 × 32": 0})
    done = publish(clone, "benches.compare")
    assert done.returncode == 1 and "Writes, 32 × 32" in done.stderr
    for page in ("README.md", "benches/README.md"):
        assert (clone / page).read_text() == Path(ROOT, page).read_text()


def test_the_table_of_operations_comes_from_saved_results(clone: Path) -> None:
    assert "lacks results" in publish(clone, "benches.compare.targets", "operations").stderr
    saved = {"machine": MACHINE, "results": [["made up", [[90, 60], [30, 10]]]]}
    (clone / "target/compare/operations.json").write_text(json.dumps(saved))
    for _ in range(2):
        assert publish(clone, "benches.compare.targets", "operations").stderr == ""
    assert (clone / "benches/operations.md").read_text().count("| made up | 90 µs | 60 µs | 30 µs | 10 µs | 3 × |\n") == 1
