"""Each way to build gives right code, or is refused. A small program that LLVM 23 miscompiles stands in for the server."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.system import ROOT

pytestmark = [pytest.mark.cargo, pytest.mark.system]

FLAG = "-Cllvm-args=-enable-dfa-jump-thread=false"
RIGHT = "log\nmanifest\npart 1\npart 0\n"


@pytest.fixture(scope="module")
def projects(tmp_path_factory):
    """`clone` has our profiles, our build script and our .cargo folder. `user` depends on it."""
    top, root = tmp_path_factory.mktemp("builds"), Path(ROOT)
    profiles = "[profile" + (root / "Cargo.toml").read_text().split("\n[profile", 1)[1]
    for folder, name, rest in ("clone", "zoo_core", profiles), ("user", "user", '[dependencies]\nzoo_core.path = "../clone"'):
        (top / folder / "src").mkdir(parents=True)
        (top / folder / "Cargo.toml").write_text(f'[package]\nname = "{name}"\nversion = "0.1.0"\nedition = "2024"\n{rest}')
        (top / folder / "src/main.rs").write_text("fn main() { zoo_core::run() }")
    shutil.copy(root / "tests/data/wrong_code.rs", top / "clone/src/lib.rs")
    shutil.copy(root / "src/core/build.rs", top / "clone")
    shutil.copytree(root / ".cargo", top / "clone/.cargo")
    return top


def cargo(folder, words, target, **variables):
    clean = {name: value for name, value in os.environ.items() if "RUSTFLAGS" not in name}
    environment = clean | {"CARGO_TARGET_DIR": str(target)} | variables
    return subprocess.run(["cargo", *words.split()], cwd=folder, env=environment, capture_output=True, text=True)


@pytest.mark.parametrize(
    ("folder", "words", "variables", "outcome"),
    [
        ("clone", "--release", {}, "fast"),
        ("clone", "--release", {"RUSTFLAGS": "-Dwarnings"}, "refused"),
        ("clone", "--profile dist", {"CARGO_ENCODED_RUSTFLAGS": ""}, "refused"),
        ("clone", "", {"RUSTFLAGS": "-C opt-level=2"}, "refused"),
        # As `cargo install --git` does, these do not read .cargo/config.toml.
        (".", "--release --manifest-path clone/Cargo.toml", {}, "slow"),
        (".", "--profile dist --manifest-path clone/Cargo.toml", {}, "refused"),
        ("user", "--release", {}, "refused"),
        ("user", "--release", {"RUSTFLAGS": FLAG.replace("-C", "-C ")}, "fast"),
    ],
)
def test_a_build_is_right_or_refused(projects, tmp_path, folder, words, variables, outcome):
    done = cargo(projects / folder, f"run {words}", tmp_path, **variables)
    if outcome == "refused" and "LLVM version: 23." in subprocess.check_output(["rustc", "-vV"], text=True):
        assert done.returncode != 0 and re.search(f"export RUSTFLAGS=.*{FLAG}", done.stderr), done
    else:
        assert done.stdout == RIGHT, done
        assert ("the server will be slower" in done.stderr) == (outcome == "slow"), done


def test_every_crate_has_the_guard():
    root = Path(ROOT)
    scripts = [root / "src/build.rs", *(manifest.with_name("build.rs") for manifest in root.glob("src/*/Cargo.toml"))]
    assert len(scripts) == 4 and {script.resolve() for script in scripts} == {root.resolve() / "src/core/build.rs"}
