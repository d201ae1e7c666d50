"""Puts the server into the wheel: the one that the script `build` has prepared, or else one that cargo compiles now."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class Platform(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        build_data["pure_python"] = False
        if tag := os.environ.get("ZOO_WHEEL_TAG"):
            build_data["tag"] = tag
            build_data["sbom_files"] += sorted(path.name for path in Path(self.root).glob("*.cdx.json"))
        else:
            build_data["infer_tag"] = True
            build_data["force_include"][str(self.compile())] = "zoo_server/bin/zoo-server"

    def compile(self) -> Path:
        if not shutil.which("cargo"):
            raise RuntimeError("this installation compiles the server, so it needs cargo; install Rust, or install a wheel of a release")
        # The folder is removed when the build ends.
        self.folder = tempfile.TemporaryDirectory()
        profile = os.environ.get("ZOO_CARGO_PROFILE", "release")
        command = ["cargo", "install", "--locked", "--path", ".", "--profile", profile, "--root", self.folder.name]
        subprocess.run(command, cwd=Path(self.root).parents[2], check=True)
        return Path(self.folder.name, "bin", "zoo-server")
