"""Writes results into the Markdown pages, so that nobody has to update a figure by hand."""

import math
from collections.abc import Sequence
from pathlib import Path

from tests.system import ROOT

# The saved results, from which `--readme` writes the pages.
RESULTS = Path(ROOT, "target", "compare")
END = "<!-- to here -->"


def results_folder(is_quick: bool) -> Path:
    """A smoke test has its own folder, because it must not replace real results."""
    folder = RESULTS / "quick" if is_quick else RESULTS
    folder.mkdir(parents=True, exist_ok=True)
    return folder


def replace_section(page: str, begin: str, text: str) -> None:
    """Replaces the text between the marker `begin` and the next `END`."""
    before, rest = Path(ROOT, page).read_text().split(begin)
    Path(ROOT, page).write_text(f"{before}{begin}\n\n{text}\n\n{rest[rest.index(END) :]}")


def rounded_down(ratio: float) -> str:
    """A claim must not exceed the measurement: 22.9 becomes 22, and 1.99 becomes 1.9."""
    return f"{math.floor(ratio) if ratio >= 10 else math.floor(10 * ratio) / 10:g}"


def claim(reads: Sequence[float], writes: Sequence[float], cores: int) -> str:
    """The sentence at the top of the README. The arguments are our rates divided by Apache's, one for each workload."""
    return (
        f"With many clients, it serves **{rounded_down(min(reads))} to {rounded_down(max(reads))} times the reads "
        f"and up to {rounded_down(max(writes))} times the writes** of Apache ZooKeeper\n"
        f"([measured](#performance) on {cores} cores, with small znodes)."
    )
