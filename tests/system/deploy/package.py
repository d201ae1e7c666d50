"""Builds the Debian package from the binary in ZOO_SERVER."""

import os

from tests.system import ROOT
from tests.system.deploy.sandbox import run
from tests.system.lib.servers import zoo_binary

BUILD = os.path.join(ROOT, "src", "deploy", "debian", "build")


def build(folder, *options):
    """Returns the path of a new package in `folder`. It is not compressed, to save time."""
    environment = os.environ | {"DPKG_DEB_COMPRESSOR_TYPE": "none"}
    return run(BUILD, "--binary", zoo_binary(), "--output", folder, *options, env=environment).strip()
