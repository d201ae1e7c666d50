"""The table of choices in tests/README.md stays true when files and tests are renamed."""

import re
from pathlib import Path

import pytest

from tests.system import ROOT

pytestmark = pytest.mark.system


def rows():
    section = Path(ROOT, "tests/README.md").read_text().split("### What the machine decides\n")[1].split("\n#")[0]
    found = [line.strip("|").split("|") for line in section.splitlines() if line.startswith("|")][2:]
    assert found
    return found


def test_each_outcome_names_tests_that_exist():
    sources = "".join(path.read_text() for path in Path(ROOT, "tests/system").rglob("test_*.py"))
    for _, outcome, tests in rows():
        names = re.findall(r"`(test_\w+)`", tests)
        assert names, outcome
        assert [name for name in names if f"\ndef {name}(" not in sources] == []


def test_each_choice_names_files_that_exist():
    for choice in (choice for choice, *_ in rows() if choice.strip()):
        files = re.findall(r"`(\S+\.rs)`", choice)
        assert files and all(any(Path(ROOT, "src").rglob(file)) for file in files), choice
