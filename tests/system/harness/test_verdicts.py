"""The tests' own machinery must not hide a fault. Each test here runs faulty tests in another pytest."""

import os
import subprocess
import sys
from xml.etree import ElementTree

import pytest

from tests.system import ROOT
from tests.system.clients import test_kazoo_suite

pytestmark = pytest.mark.system

HEAD = """
import contextlib, os, resource, signal, time, pytest
from tests.system.hostile.arena import DELAY_MAX
from tests.system.lib.wait import wait_for

resource.setrlimit(resource.RLIMIT_CORE, (0, 0))

def crash(server, sign=signal.SIGABRT):
    os.kill(server.pid, sign)
    wait_for("its end", lambda: not server.alive())
"""

DEATHS = """
def test_unnoticed(server):
    crash(server)

def test_out_of_memory(server):
    crash(server, signal.SIGKILL)

def test_exit(server):
    crash(server, signal.SIGTERM)

def test_restarted_by_a_test_that_ignores_errors(server):
    with contextlib.suppress(Exception):
        crash(server)
        server.kill()
        server.start()

def test_crash_instead_of_an_exit(server):
    crash(server)
    assert server.wait_ended() != 0

def test_member(new_ensemble):
    ensemble = new_ensemble()
    ensemble.start()
    crash(ensemble[1])
    ensemble.kill(1)

def test_teardown(server, cleanup):
    cleanup.callback(crash, server)

def test_survived_panic(server):
    with open(server.log_file, "a") as log:
        log.write("thread 'zoo-archiver' panicked at")

def test_intended(server):
    server.kill()
    server.start()
    server.stop()
"""

ATTACKS = """
def test_crash(arena):
    crash(arena.server)

def test_lost_connections(arena):
    arena.server.kill()
    arena.server.start()

def test_stall(arena):
    def strike():
        arena.server.pause()
        time.sleep(6 * DELAY_MAX)  # waits for a core are subtracted
        arena.server.send_signal(signal.SIGCONT)

    arena.check_latency(strike)
"""


def run_tests(folder, source, *plugins):
    """Returns each failed test with its message."""
    (folder / "test_inner.py").write_text(HEAD + source)
    environment = {key: value for key, value in os.environ.items() if not key.startswith("PYTEST_")}
    environment["PYTEST_PLUGINS"] = ",".join(["tests.system.conftest", *plugins])
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "--junitxml=report.xml", "test_inner.py"],
        cwd=folder,
        env=environment | {"PYTHONPATH": ROOT},
        capture_output=True,
        text=True,
        timeout=600,
    )
    print(done.stdout, done.stderr)
    cases = list(ElementTree.parse(folder / "report.xml").iter("testcase"))
    assert len({case.get("name") for case in cases}) == source.count("def test_")
    return {case.get("name"): found.get("message") for case in cases for found in case if found.tag in ("failure", "error")}


def check_failures(failed, expected):
    assert failed.keys() == expected.keys()
    for name, words in expected.items():
        assert words in failed[name], name


def test_a_server_that_dies_fails_its_test(tmp_path):
    failed = run_tests(tmp_path, DEATHS)
    aborted = (
        "test_unnoticed",
        "test_restarted_by_a_test_that_ignores_errors",
        "test_crash_instead_of_an_exit",
        "test_member",
        "test_teardown",
    )
    check_failures(
        failed,
        dict.fromkeys(aborted, "died with signal 6")
        | {"test_out_of_memory": "died with signal 9", "test_exit": "died with exit code 0", "test_survived_panic": "panicked"},
    )


def test_an_attack_that_harms_others_fails_its_test(tmp_path):
    check_failures(
        run_tests(tmp_path, ATTACKS, "tests.system.hostile.conftest"),
        {"test_crash": "died with signal 6", "test_lost_connections": "lost its connection", "test_stall": "the slowest requests"},
    )


@pytest.mark.kazoo_suite
def test_a_server_that_dies_fails_kazoos_suite(tmp_path):
    (tmp_path / "test_inner.py").write_text("""
from kazoo.testing import KazooTestCase

class TestInner(KazooTestCase):
    def test_death(self):
        self.client.stop()
        self.cluster[0].process.kill()
        self.cluster[0].process.wait()
        self.cluster[0].stop()
        self.cluster[0].run()
""")
    with pytest.raises(AssertionError, match="died with signal 9"):
        test_kazoo_suite.run(tmp_path, 1, [str(tmp_path / "test_inner.py")])
