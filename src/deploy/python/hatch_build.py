"""Gives hatchling the settings that differ between the wheels of one release."""

import os
from pathlib import Path

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class Platform(BuildHookInterface):
    def initialize(self, version, build_data):
        build_data["tag"] = os.environ["ZOO_WHEEL_TAG"]
        build_data["pure_python"] = False
        build_data["sbom_files"] += sorted(path.name for path in Path(self.root).glob("*.cdx.json"))
