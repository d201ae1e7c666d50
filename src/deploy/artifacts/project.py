"""The project's paths, version and addresses, and how the release runs programs."""

import os
import platform
import shlex
import shutil
import subprocess
import sys
import time
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
DEPLOY = ROOT / "src/deploy"
WORK = ROOT / "target/artifacts-work"

# Each architecture, with Debian's name for it.
ARCHES = {"x86_64": "amd64", "aarch64": "arm64"}
HOST = platform.machine()

_workspace = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]
VERSION = _workspace["package"]["version"]
REPOSITORY = _workspace["package"]["repository"]
REGISTRY = _workspace["metadata"]["release"]["registry"]
CONTACT = _workspace["metadata"]["release"]["contact"]

_start = time.monotonic()


class Failure(Exception):
    """The message says what went wrong, and what to do."""


def target(arch):
    return f"{arch}-unknown-linux-gnu"


def say(text):
    minutes, seconds = divmod(int(time.monotonic() - _start), 60)
    print(f"==> {minutes}:{seconds:02} {text}", file=sys.stderr, flush=True)


def run(*command, env=None, cwd=ROOT, stdout=sys.stderr):
    """Runs a program, and shows its output as progress. `env` adds variables."""
    command = list(map(str, command))
    done = subprocess.run(command, env=os.environ | (env or {}), cwd=cwd, stdout=stdout, text=True)
    if done.returncode != 0:
        raise Failure(f"this command failed with exit code {done.returncode}; see its output above: {shlex.join(command)}")
    return done.stdout


def output_of(*command, **options):
    return run(*command, stdout=subprocess.PIPE, **options).strip()


def emptied(folder):
    if folder.exists():
        shutil.rmtree(folder)
    folder.mkdir(parents=True)
    return folder


def _git(*arguments):
    """None if the source is not a clone."""
    if shutil.which("git") and (ROOT / ".git").exists():
        done = subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True)
        return done.stdout.strip() if done.returncode == 0 else None


COMMIT = _git("rev-parse", "HEAD")
# The time of all packaged files.
EPOCH = int(os.environ.get("SOURCE_DATE_EPOCH") or _git("log", "-1", "--format=%ct") or time.time())


def missing_addresses():
    addresses = {"repository": REPOSITORY, "registry": REGISTRY, "contact": CONTACT}
    return [f"`{key}` is empty in Cargo.toml. The owner of the project fills it in." for key in addresses if not addresses[key]]


def source_problems():
    if not COMMIT:
        return ["git does not know the commit of this source."]
    return ["The source has changes that are not committed."] if _git("status", "--porcelain") else []
