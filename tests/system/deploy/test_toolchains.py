"""Builds the server for systems other than this machine. Needs root and Debian.

The headers and the compiler are only unpacked, into target/toolchains.
"""

import os
import shlex
import tempfile
from pathlib import Path

import pytest

from tests.system import ROOT
from tests.system.deploy.marks import INSTALLS
from tests.system.deploy.sandbox import install_debian, run
from tests.system.lib.client import Client
from tests.system.lib.servers import Server

pytestmark = [*INSTALLS, pytest.mark.cargo]

FOLDER = Path(ROOT, "target", "toolchains")
AARCH64 = "aarch64-unknown-linux-gnu"


def unpack(root, packages, *apt_options):
    """Unpacks Debian packages into `root`, with package lists of its own."""
    if root.exists():
        return root
    FOLDER.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=FOLDER) as folder:
        os.makedirs(f"{folder}/lists/partial")
        options = (f"Dir::State::lists={folder}/lists", f"Dir::Cache={folder}", "Acquire::Languages=none", *apt_options)
        apt = ["apt-get", *(f"-o{option}" for option in options)]
        run(*apt, "update")
        run(*apt, "download", *packages, cwd=folder)
        for package in Path(folder).glob("*.deb"):
            run("dpkg-deb", "--extract", package, f"{folder}/root")
        os.rename(f"{folder}/root", root)
    return root


def test_newest_headers():
    """The C code of the dependencies compiles with the headers of Debian unstable."""
    mirror = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").split()[0]
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "sid.list").write_text(f"deb {mirror} sid main\n")
        sources = (f"Dir::Etc::sourcelist={folder}/sid.list", "Dir::Etc::sourceparts=-")
        root = unpack(Path(FOLDER, "headers"), ("libc6-dev", "linux-libc-dev"), *sources)
    # The kernel's headers are links into usr/lib, so the copy must follow them.
    if not (include := root / "include").exists():
        run("cp", "--recursive", "--dereference", root / "usr/include", include)
    check = f"mount --bind {shlex.quote(str(include))} /usr/include && cargo check -p glommio -p ring"
    environment = os.environ | {"CARGO_TARGET_DIR": str(root / "target")}
    run("unshare", "--mount", "sh", "-c", check, cwd=ROOT, env=environment)


def aarch64_compiler():
    """The variables that select a compiler with the standard library for aarch64: the installed one, or Debian's."""
    if Path(run("rustc", "--print", "target-libdir", "--target", AARCH64).strip()).exists():
        return {}
    # `unpack` downloads the newest compiler, and the names of its libraries must be as new.
    run("apt-get", "update")
    libraries = run("apt-cache", "depends", "libstd-rust-web-dev").split("Depends: ")[1].split()[0]
    llvm = next(word for word in run("apt-cache", "depends", libraries).split() if word.startswith("libllvm"))
    install_debian(llvm)
    packages = ("rustc-web", libraries, "libstd-rust-web-dev", "libstd-rust-web-dev:arm64")
    root = unpack(FOLDER / "rustc", packages, "APT::Architectures::=amd64", "APT::Architectures::=arm64")
    return {"RUSTC": f"{root}/usr/bin/rustc", "RUSTFLAGS": f"--sysroot={root}/usr",
            "LD_LIBRARY_PATH": f"{root}/usr/lib/x86_64-linux-gnu:{root}/usr/lib"}


class Emulated(Server):
    def command(self):
        binary = f"{FOLDER}/target/{AARCH64}/debug/zoo-server"
        return ["qemu-aarch64", "-L", "/usr/aarch64-linux-gnu", binary, "run", self.config_file]


def test_aarch64():
    """The server compiles for aarch64, and keeps its data through a crash under emulation."""
    install_debian("gcc-aarch64-linux-gnu", "libc6-dev-arm64-cross", "qemu-user")
    environment = os.environ | aarch64_compiler() | {
        "CARGO_TARGET_DIR": f"{FOLDER}/target", "CARGO_PROFILE_DEV_DEBUG": "0", "CARGO_INCREMENTAL": "0",
        "CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER": "aarch64-linux-gnu-gcc"}
    run("cargo", "build", "--locked", "--target", AARCH64, cwd=ROOT, env=environment)
    with Emulated("zoo") as server:
        client = Client(server)
        for number in range(200):
            assert client.create(f"/{number}", b"%d" % number) == (0, f"/{number}")
        server.kill()
        server.start()
        client = Client(server)
        assert [client.get(f"/{number}")[1] for number in range(200)] == [b"%d" % number for number in range(200)]
