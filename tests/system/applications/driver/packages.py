"""Unpacks Debian's packages into the test environment. Installing them would start their services."""

import os
import subprocess
import sysconfig
import tempfile
from pathlib import Path

from tests.system import TEST_ENV


def unpack_debian(*packages):
    """Adds the dependencies that this machine lacks. Returns the root folder, and the environment in which its programs run."""
    root = Path(TEST_ENV, "debian", packages[0])
    if not root.exists():
        root.parent.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(dir=root.parent) as folder:
            download = ["apt-get", "install", "-qq", "--download-only", "--reinstall", "--no-install-recommends", *packages]
            download.append(f"-oDir::Cache::archives={folder}")
            if subprocess.run(download).returncode != 0:
                # The package lists may be missing or outdated.
                subprocess.run(["apt-get", "update", "-qq"], check=True)
                subprocess.run(download, check=True)
            for package in Path(folder).glob("*.deb"):
                subprocess.run(["dpkg-deb", "--extract", package, f"{folder}/root"], check=True)
            os.rename(f"{folder}/root", root)
    machine = sysconfig.get_config_var("MULTIARCH")
    return root, os.environ | {"LD_LIBRARY_PATH": f"{root}/usr/lib:{root}/usr/lib/{machine}:{root}/lib/{machine}"}
