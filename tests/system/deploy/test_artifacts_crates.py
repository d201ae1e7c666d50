"""Packages the crates, and installs the server from them as a user of crates.io does: without the repository."""

import hashlib
import json
import os

import pytest

from tests.system import ROOT
from tests.system.deploy import dist
from tests.system.deploy.marks import INSTALLS
from tests.system.deploy.sandbox import run
from tests.system.lib.servers import Server

pytestmark = [*INSTALLS, pytest.mark.cargo, pytest.mark.kazoo]

# The limit of crates.io.
CRATE_BYTES_MAX = 10 << 20


def test_cargo_install(tmp_path):
    release = dist.build(tmp_path / "dist", "crates")
    top = dist.unpack(dist.only(release, "*-crates.tar.gz"), tmp_path / "crates")
    dist.check_notices(top)

    # A folder stands in for crates.io. It has the packaged crates and their dependencies.
    registry = tmp_path / "registry"
    run("cargo", "vendor", "--locked", registry, cwd=ROOT)
    for name in ("zoo_core", "zoo_runtime", "zoo_tools", "zoo_server"):
        crate = top / f"{name}-{dist.VERSION}.crate"
        assert crate.stat().st_size < CRATE_BYTES_MAX
        run("tar", "--extract", "--file", crate, "--directory", registry)
        assert (registry / crate.stem / "LICENSE").exists()
        checksums = {"files": {}, "package": hashlib.sha256(crate.read_bytes()).hexdigest()}
        (registry / crate.stem / ".cargo-checksum.json").write_text(json.dumps(checksums))
    home = tmp_path / "home"
    home.mkdir()
    (home / "config.toml").write_text(f'source.crates-io.replace-with = "folder"\nsource.folder.directory = "{registry}"\n')

    command = dist.guide_commands("Install with cargo").splitlines()[2].replace("--git URL", "zoo_server").split()
    # The guide's profile must be in the packaged crate. Without optimization, it compiles faster.
    run(*command, cwd=tmp_path, env=os.environ | {"CARGO_HOME": str(home), "CARGO_PROFILE_DIST_OPT_LEVEL": "0"})
    dist.serves_kazoo(Server("zoo", binary=str(home / "bin/zoo-server")))
