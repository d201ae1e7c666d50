"""Finds the tools of a release. Those from PyPI and crates.io are pinned, and are installed into the work folder."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from artifacts.project import ARCHES, HOST, WORK, Failure, emptied, output_of, run, say, target

# zig links against any version of glibc, for any architecture.
PYPI = ("cargo-zigbuild==0.24.1", "ziglang==0.15.2")
CRATES = {"cargo-about": ("0.9.3", "--features=cli"), "cargo-cyclonedx": ("0.5.10",)}

DEBIAN_ALWAYS = ("build-essential", "git")
# The RPM takes its files from the Debian package.
DEBIAN = {"deb": ("debhelper",), "rpm": ("debhelper", "rpm"), "image": ("buildah",)}


def debian_packages(kind, arch):
    yield from DEBIAN_ALWAYS
    yield from DEBIAN.get(kind, ())
    if arch not in (None, HOST):
        yield from ("qemu-user", f"libc6-{ARCHES[arch]}-cross", f"binutils-{arch.replace('_', '-')}-linux-gnu")


def is_installed(package):
    query = subprocess.run(["dpkg-query", "-W", "-f", "${Status}", package], capture_output=True, text=True)
    return query.stdout.endswith("ok installed")


def require(jobs, may_install):
    """Names all missing tools of these jobs at once."""
    if HOST not in ARCHES or not shutil.which("dpkg-query"):
        raise Failure(f"this command needs Debian or Ubuntu on {' or '.join(ARCHES)}; run it in a container or a virtual machine")
    advice = []
    if not shutil.which("cargo"):
        advice.append("install Rust")
    if ("chart", None) in jobs and not shutil.which("helm"):
        advice.append("install Helm, and put `helm` on the PATH")
    missing = [package for package in sorted({each for job in jobs for each in debian_packages(*job)}) if not is_installed(package)]
    if missing and may_install:
        apt = [*(["sudo"] if os.geteuid() else []), "env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-oDPkg::Lock::Timeout=600"]
        run(*apt, "update")
        run(*apt, "install", "--yes", "--no-install-recommends", *missing)
    elif missing:
        advice.append(f"add --install-tools, or run: apt-get install {' '.join(missing)}")
    if advice:
        raise Failure("tools are missing:" + "".join(f"\n  - {each}" for each in advice))


def zig():
    """Returns a Python environment with the packages in `PYPI`."""
    venv = WORK / "venv"
    # The environment's scripts contain its path, so a moved one is installed again.
    marker, wanted = venv / "installed", " ".join([str(venv), *PYPI])
    if not marker.exists() or marker.read_text() != wanted:
        say(f"installing {' and '.join(PYPI)}")
        run(sys.executable, "-m", "venv", "--clear", venv)
        run(venv / "bin/pip", "install", "--disable-pip-version-check", *PYPI)
        marker.write_text(wanted)
    return venv


def cargo_tool(name):
    """Returns the command line of a tool in `CRATES`. cargo does nothing if this version is installed."""
    version, *options = CRATES[name]
    # Optimizing the tools would take longer than their one run.
    run(
        "cargo",
        "install",
        "--locked",
        "--debug",
        "--root",
        WORK / "tools",
        *options,
        f"{name}@{version}",
        env={
            "CARGO_TARGET_DIR": str(WORK / "tools-build"),
            "CARGO_PROFILE_DEV_DEBUG": "0",
            "PATH": f"{WORK}/tools/bin:{os.environ['PATH']}",
        },
    )
    shutil.rmtree(WORK / "tools-build", ignore_errors=True)
    return [WORK / "tools/bin" / name, name.removeprefix("cargo-")]


def rustc(arch):
    """The variables that select a compiler with the standard library for `arch`: the installed one, or else Debian's."""

    def has_library():
        return Path(output_of("rustc", "--print", "target-libdir", "--target", target(arch))).exists()

    debians = WORK / "debian-rust/rustc"
    if has_library():
        return {}
    if not debians.exists():
        if shutil.which("rustup") and subprocess.run(["rustup", "target", "add", target(arch)]).returncode == 0 and has_library():
            return {}
        say(f"rustup cannot add {target(arch)}, so Debian's rustc-web compiles for it")
        try:
            unpack_debians_rustc(arch, debians.parent)
        except Failure as failure:
            raise Failure(f"{failure}\nInstall Rust's standard library for {target(arch)}, or pass --arch {HOST}.") from None
    return {"RUSTC": str(debians)}


def unpack_debians_rustc(arch, root):
    """Uses package lists of its own and installs nothing, so it needs no root."""
    cache = emptied(WORK / "scratch")
    for name in ("lists", "archives"):
        (cache / name / "partial").mkdir(parents=True)
    apt = [
        "apt-get",
        f"-oDir::State::lists={cache}/lists",
        f"-oDir::Cache={cache}",
        "-oDebug::NoLocking=1",
        "-oAcquire::Languages=none",
        *(f"-oAPT::Architectures::={name}" for name in ARCHES.values()),
    ]
    run(*apt, "update")
    run(*apt, "install", "--yes", "--download-only", "--no-install-recommends", "rustc-web")
    run(*apt, "download", f"libstd-rust-web-dev:{ARCHES[arch]}", cwd=cache / "archives")
    new = emptied(cache / "root")
    for package in cache.glob("archives/*.deb"):
        run("dpkg-deb", "--extract", package, new)
    (new / "rustc").write_text(
        f'#!/bin/sh\nusr=${{0%/*}}/usr\nLD_LIBRARY_PATH=$usr/lib/{HOST}-linux-gnu:$usr/lib exec "$usr/bin/rustc" "$@"\n'
    )
    (new / "rustc").chmod(0o755)
    new.rename(root)
