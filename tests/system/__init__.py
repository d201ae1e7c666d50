"""Tests with real processes. pytest runs them, and tests/README.md describes them."""

import os

from tests.system.lib.launch import refuse

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
# What tests/system/lib/setup installs.
TEST_ENV = os.path.join(ROOT, os.environ.get("ZOO_TEST_ENV", "target/test-env"))

# ZOO_TEST_FUA makes the disks of every `Server` claim FUA, and ZOO_TEST_LARGE gives it the threads of a large machine.
IS_FUA, IS_LARGE = "ZOO_TEST_FUA" in os.environ, "ZOO_TEST_LARGE" in os.environ

# ZOO_TEST_IO=epoll forbids io_uring as a container does, for this process and for every program that it starts.
IS_EPOLL = {"auto": False, "epoll": True}[os.environ.get("ZOO_TEST_IO", "auto")]
if IS_EPOLL:
    refuse([(f"io_uring_{call}", "EPERM") for call in ("setup", "enter", "register")])
