"""A mistake in a new file fails the checks. Each test adds untracked files to a repository of its own."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.system import ROOT, TEST_ENV

PYTHON = 'def double(number: int) -> int:\n    return 2 * number\n\n\ndouble("1")\n'
SCRIPT = "#!/usr/bin/env python3\n"
JAVASCRIPT = "const total = 1;\nexport const twice = total + totl;\n"
CONSOLE = "src/tools/http/console/page"


@pytest.fixture
def check(tmp_path):
    """`check(tool, files)` writes the files, and runs the tool with the real settings."""
    shutil.copytree(Path(ROOT, "tests/lint"), tmp_path / "tests/lint")
    for name in (".biome.json", ".gitignore", ".mypy.ini", ".ruff.toml"):
        shutil.copy(Path(ROOT, name), tmp_path)
    # In a hook, git's variables name the real repository.
    variables = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")} | {"ZOO_TEST_ENV": TEST_ENV}
    subprocess.run(["git", "init", "--quiet", tmp_path], env=variables, check=True)

    def run(tool, files):
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text)
        command = [tmp_path / "tests/lint/check", tool]
        return subprocess.run(command, env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    return run


def test_a_wrong_argument_type(check):
    result = check("mypy", {"src/new.py": PYTHON, "benches/script": SCRIPT + PYTHON, "tests/test_new.py": PYTHON})
    assert result.returncode == 1
    assert {line.partition(":")[0] for line in result.stdout.splitlines() if "[arg-type]" in line} == {"src/new.py", "benches/script"}
    assert check("mypy", {name: PYTHON.replace('"1"', "1") for name in ("src/new.py", "benches/script")}).returncode == 0


@pytest.mark.parametrize(("tool", "name"), [("biome", "src/new.js"), ("biome", "tests/new.js"), ("tsc", "src/new.js")])
def test_a_misspelled_name_in_javascript(check, tool, name):
    result = check(tool, {name: JAVASCRIPT})
    assert result.returncode == 1 and name in result.stdout and "totl" in result.stdout
    assert check(tool, {name: JAVASCRIPT.replace("totl", "total")}).returncode == 0


def test_a_misspelled_name_in_a_script_of_the_tests(check):
    result = check("ruff", {"tests/script": SCRIPT + "print(totl)\n"})
    assert result.returncode == 1 and "totl" in result.stdout


def test_a_new_file_of_the_console_uses_the_names_of_the_exempt_ones(check):
    new = f"{CONSOLE}/new.js"
    files = {f"{CONSOLE}/dom.js": "const total = 1 + unknown;\n", new: "const twice = 2 * total;\n"}
    assert [check(tool, files).returncode for tool in ("biome", "tsc")] == [0, 0]
    result = check("tsc", {new: "const twice = 2 * totl;\n"})
    assert result.returncode == 1 and "totl" in result.stdout and "unknown" not in result.stdout
