"""Builds a release for aarch64, and runs the server of each artifact under qemu, in a root with only glibc 2.28."""

import shutil
import sys

import pytest

from tests.system.deploy import dist
from tests.system.deploy.dist import only
from tests.system.deploy.marks import INSTALLS
from tests.system.deploy.sandbox import install_debian, run
from tests.system.lib.servers import Server

pytestmark = [*INSTALLS, pytest.mark.cargo, pytest.mark.kazoo, pytest.mark.micromamba]


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return dist.build(tmp_path_factory.mktemp("release") / "dist", "archive", "deb", "rpm", "wheel", "--arch=aarch64")


@pytest.fixture
def root(release, tmp_path):
    """The emulator needs the machine's libraries, so it runs outside, and takes the server's libraries from this root."""
    install_debian("qemu-user", "rpm", "cpio")
    return dist.OldRoot(release, "aarch64", tmp_path / "root")


def check(root, folder):
    dist.check_notices(folder)
    server = Server("zoo")
    binary = only(folder, "**/bin/zoo-server")
    server.command = lambda: ["qemu-aarch64", "-L", root.root, binary, "run", server.config_file]
    dist.serves_kazoo(server)


def test_archive(root):
    assert "version 2.28" in run("qemu-aarch64", "-L", root.root, root.root / "lib64/libc.so.6")
    check(root, root.top)


def test_deb(release, root, tmp_path):
    file = only(release, "*_arm64.deb")
    assert run("dpkg-deb", "--field", file, "Architecture", "Depends") == "Architecture: arm64\nDepends: passwd, libc6 (>= 2.28)\n"
    run("dpkg-deb", "--extract", file, tmp_path / "deb")
    check(root, tmp_path / "deb")


def test_rpm(release, root, tmp_path):
    file = only(release, "*.aarch64.rpm")
    assert run("rpm", "--query", "--queryformat", "%{ARCH}", "--package", file) == "aarch64"
    run("sh", "-ec", 'mkdir rpm; rpm2cpio "$0" | cpio --extract --make-directories --directory rpm', file, cwd=tmp_path)
    check(root, tmp_path / "rpm")


def test_wheel(release, root, tmp_path):
    run(
        sys.executable,
        "-m",
        "pip",
        "install",
        "--no-index",
        "--platform=manylinux_2_28_aarch64",
        "--only-binary=:all:",
        "--target",
        tmp_path / "wheel",
        only(release, "*_aarch64.whl"),
    )
    # This is the command that pip has generated, not the server.
    shutil.rmtree(tmp_path / "wheel/bin")
    check(root, tmp_path / "wheel")
