"""Compiles the dependencies for a system that is newer than this machine. Needs root and Debian.

The headers are only unpacked, into target/toolchains.
"""

import os
import shlex
import tempfile
from pathlib import Path

import pytest

from tests.system import ROOT
from tests.system.deploy import dist
from tests.system.deploy.marks import INSTALLS
from tests.system.deploy.sandbox import Failed, run

pytestmark = [*INSTALLS, pytest.mark.cargo]

FOLDER = Path(ROOT, "target", "toolchains")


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
    """The C code compiles with the headers of Debian unstable: in the repository, and elsewhere with the guide's variable."""
    mirror = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").split()[0]
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "sid.list").write_text(f"deb {mirror} sid main\n")
        sources = (f"Dir::Etc::sourcelist={folder}/sid.list", "Dir::Etc::sourceparts=-")
        root = unpack(Path(FOLDER, "headers"), ("libc6-dev", "linux-libc-dev"), *sources)
    # The kernel's headers are links into usr/lib, so the copy must follow them.
    if not (include := root / "include").exists():
        run("cp", "--recursive", "--dereference", root / "usr/include", include)

    def check(variable, cwd):
        cargo = f"{variable} cargo check --locked --manifest-path {shlex.quote(ROOT)}/Cargo.toml -p glommio -p aws-lc-sys"
        run(
            "unshare",
            "--mount",
            "sh",
            "-c",
            f"mount --bind {shlex.quote(str(include))} /usr/include && {cargo}",
            cwd=cwd,
            env=os.environ | {"CARGO_TARGET_DIR": str(root / "target")},
        )

    check("", ROOT)
    # cargo reads the folder .cargo only from the working directory and its parents.
    check(dist.guide_commands("Install with cargo").splitlines()[-1].partition(" cargo ")[0], "/")
    # If this compiles, the guide's variable and the folder .cargo are no longer needed.
    with pytest.raises(Failed, match="open_how"):
        check("", "/")
