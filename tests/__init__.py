"""Tests with real processes. `tests/py` runs a module of this package, and tests/README.md describes them."""

import os

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
