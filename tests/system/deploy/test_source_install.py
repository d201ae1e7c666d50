"""Installs the last commit from a git URL, with cargo and with pip. The profile `dev` keeps the builds short."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.system import ROOT
from tests.system.deploy.marks import ONE_AT_A_TIME

URL = Path(ROOT).as_uri()

pytestmark = [pytest.mark.cargo, pytest.mark.timeout(3600), ONE_AT_A_TIME]


def output(*command, **options):
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, **options).stdout


def test_only_one_package_has_a_program():
    """`cargo install --git` searches all folders that are not hidden, and needs a name if it finds several."""
    found = set()
    for folder, inner, files in os.walk(ROOT):
        inner[:] = [name for name in inner if name != "target" and not name.startswith(".")]
        if "Cargo.toml" in files:
            packages = json.loads(output("cargo", "metadata", "--no-deps", "--offline", "--format-version=1", cwd=folder))["packages"]
            found |= {package["name"] for package in packages if any("bin" in target["kind"] for target in package["targets"])}
    assert found == {"zoo_server"}


@pytest.mark.release
def test_cargo_installs_from_git(tmp_path):
    output("cargo", "install", "--locked", "--debug", "--git", URL, "--root", tmp_path, cwd=tmp_path)
    assert "the configuration is valid" in output(tmp_path / "bin/zoo-server", "run", "--check", cwd=tmp_path)


@pytest.mark.release
def test_pip_installs_from_git(tmp_path):
    output(sys.executable, "-m", "venv", tmp_path)
    variables = os.environ | {"ZOO_CARGO_PROFILE": "dev"}
    output(tmp_path / "bin/pip", "install", f"git+{URL}#subdirectory=src/deploy/python", env=variables, cwd=tmp_path)
    script = "import zoo_server\nwith zoo_server.Server() as server: print(server.hosts)"
    assert output(tmp_path / "bin/python", "-I", "-c", script, cwd=tmp_path).startswith("127.0.0.1:")
