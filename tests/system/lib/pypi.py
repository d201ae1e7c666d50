"""Fetches packages from PyPI that only a few tests need."""

import os
import subprocess
import sys

from tests.system import TEST_ENV


def install(package, *more):
    """Installs NAME==VERSION into a folder of its own, unless it is there. Returns that folder. `more` goes to pip."""
    folder = f"{TEST_ENV}/{package.replace('==', '-')}"
    if not os.path.isdir(folder):
        subprocess.run([sys.executable, "-m", "pip", "install", "--quiet", "--target", folder, package, *more], check=True)
    return folder
