"""The Python package in src/deploy/python: first from its source, and then as an installed wheel."""

import contextlib
import errno
import importlib.metadata
import json
import os
import platform
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
import tomllib
import zipfile
from pathlib import Path

import pytest

from tests.system import ROOT
from tests.system.deploy.marks import ONE_AT_A_TIME
from tests.system.lib.client import OK, Client
from tests.system.lib.servers import zoo_binary
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for

SOURCE = Path(ROOT, "src/deploy/python")
VERSION = tomllib.loads(Path(ROOT, "Cargo.toml").read_text())["workspace"]["package"]["version"]
ARCH = platform.machine()
OTHER_ARCH = {"x86_64": "aarch64", "aarch64": "x86_64"}[ARCH]
REPOSITORY = "https://example.org/zoo"
CHECKERS = ["twine==7.0.0", "check-wheel-contents==0.6.3", "mypy==2.5.0"]
GEVENT = "gevent==26.9.0"


def run(*command, code=0, cwd=None, **variables):
    """Returns the result of a command that sees neither this repository's modules nor this run of pytest."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "PYTEST"))}
    done = subprocess.run(command, env=inherited | variables, cwd=cwd, capture_output=True, text=True, timeout=600)
    assert done.returncode == code, done.stdout + done.stderr
    return done


def connect(member):
    return Client("127.0.0.1", member.port)


def processes_in(folder):
    """The ids of the servers and janitors whose arguments name this folder."""
    found = []
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            if os.fsencode(folder) in file.read_bytes():
                found.append(int(file.parent.name))
    return found


def crash(member):
    # A server answers a moment before it logs its start.
    wait_for("the log line", lambda: "server started" in member.log())
    os.kill(member.pid, signal.SIGKILL)
    wait_for("the server ends", lambda: member.pid is None)


# --- from the source -----------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A folder with the package, laid out as in the wheel."""
    folder = tmp_path_factory.mktemp("site")
    shutil.copytree(SOURCE / "zoo_server", folder / "zoo_server")
    (folder / "zoo_server/bin").mkdir()
    (folder / "zoo_server/bin/zoo-server").symlink_to(zoo_binary())
    return folder


@pytest.fixture(scope="module")
def package(site):
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(site)
        return importlib.import_module("zoo_server")


@pytest.fixture
def tmpdir_of_servers(temp_folder, monkeypatch):
    """The servers' TMPDIR, with a name that needs quoting. Nothing may be left of them after the test."""
    folder = Path(temp_folder, "a b\\n'ü")
    folder.mkdir()
    monkeypatch.setenv("TMPDIR", str(folder))
    monkeypatch.setattr("tempfile.tempdir", None)
    yield folder
    left = processes_in(folder)
    for pid in left:
        os.kill(pid, signal.SIGKILL)
    assert (left, list(folder.iterdir())) == ([], [])


@pytest.fixture
def zoo(package, tmpdir_of_servers):
    return package


def test_a_server_keeps_its_port_and_data(zoo, monkeypatch):
    monkeypatch.setenv("JVMFLAGS", "-Dzookeeper.jute.maxbuffer=10")
    with zoo.Server() as server:
        assert connect(server).create("/a", b"one").err == OK
        server.kill()
        assert server.pid is None
        # The server must outlive the thread that starts it.
        thread = threading.Thread(target=server.start)
        thread.start()
        thread.join()
        assert connect(server).get("/a").data == b"one"
        server.pause()
        assert "State:\tT" in Path(f"/proc/{server.pid}/status").read_text()
        server.restart()
        assert server.command("ruok") == "imok"
    assert server.log().count("shutting down") == 1
    with pytest.raises(zoo.ServerError, match="is closed"):
        server.start()


def test_the_port_is_held_while_no_server_runs(zoo):
    # After a start, closed connections would hold the port too.
    with contextlib.closing(zoo.Server()) as server, socket.socket() as thief, pytest.raises(OSError) as refusal:
        thief.bind(("127.0.0.1", server.port))
    assert refusal.value.errno == errno.EADDRINUSE


def test_an_ensemble_loses_and_regains_its_quorum(zoo):
    with zoo.Ensemble(3, observers=1) as ensemble:
        assert ensemble.hosts.split(",") == [f"127.0.0.1:{member.port}" for member in ensemble.members]
        assert connect(ensemble.members[3]).create("/a", b"one").err == OK
        first = ensemble.leader()
        first.kill()
        second, [third] = ensemble.leader(), ensemble.followers()
        assert {first, second, third} == set(ensemble.members[:3])
        second.kill()
        third.restart()
        with pytest.raises(zoo.ServerError, match="no majority"):
            ensemble.leader()
        first.start()
        assert [connect(member).get("/a").data for member in (first, third, ensemble.members[3])] == [b"one"] * 3


def test_a_session_is_ended(zoo):
    for servers in zoo.Server(), zoo.Ensemble():
        with servers:
            member = getattr(servers, "members", [servers])[-1]
            holder, witness = connect(member), connect(member)
            assert holder.create("/lock", flags=1).err == OK
            with pytest.raises(zoo.ServerError, match="super user"):
                servers.end_session(holder.session, login="super:wrong")
            servers.end_session(holder.session)
            assert witness.sync() == OK and witness.exists("/lock") is None
            with pytest.raises(zoo.ServerError, match="no such session"):
                servers.end_session(holder.session)


def test_errors_have_the_servers_message(zoo):
    with pytest.raises(zoo.ServerError, match="unknown keys: tikTime"):
        zoo.Ensemble(config={"tikTime": 100})
    with pytest.raises(ValueError, match="cannot set clientPort"):
        zoo.Server(config={"zookeeper.clientPort": 2181})
    with socket.create_server(("127.0.0.1", 0)) as taken:
        server = zoo.Server(config={"admin.enableServer": True, "admin.serverPort": taken.getsockname()[1]})
        with pytest.raises(zoo.ServerError, match="(?s)exit code 4.*in use"), server:
            pass


def test_a_crash_is_reported(zoo):
    with pytest.raises(zoo.ServerError, match="(?s)signal 9.*server started"), zoo.Server() as server:
        crash(server)
        with pytest.raises(zoo.ServerError, match="signal 9"):
            server.start()
        server.start()
        crash(server)


OWNER = """
import os, signal, sys, zoo_server
# A test run in the background inherits an ignored SIGINT.
signal.signal(signal.SIGINT, signal.default_int_handler)
with zoo_server.Server() as server:
    if os.fork() == 0:
        sys.exit()
    os.wait()
    assert server.command("ruok") == "imok"
    server.pause()
    if os.fork() == 0:
        os.setsid()
        print("ready", flush=True)
        os._exit(len(sys.stdin.read()))
    sys.stdin.read()
"""


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT], ids=lambda number: number.name)
def test_nothing_outlives_python(site, tmpdir_of_servers, number):
    """One forked child leaves the `with` block early, and another outlives its parent."""
    with subprocess.Popen(
        [sys.executable, "-c", OWNER], cwd=site, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
    ) as owner:
        assert owner.stdout.readline() == b"ready\n"
        assert len(processes_in(tmpdir_of_servers)) == 2
        os.killpg(owner.pid, number)
        assert owner.wait(WAIT_SECONDS_MAX) == -number
        wait_for("the server and the janitor end", lambda: not processes_in(tmpdir_of_servers))


@pytest.mark.full
def test_a_paused_leader_is_replaced(zoo):
    with zoo.Ensemble() as ensemble:
        old = ensemble.leader()
        old.pause()
        assert connect(ensemble.leader()).create("/a", b"one").err == OK
        old.resume()
        assert old in ensemble.followers()
        assert connect(old).get("/a").data == b"one"


@pytest.mark.full
@pytest.mark.iproute2
def test_all_ports_are_on_loopback(zoo):
    config = {
        "admin.enableServer": True,
        "admin.serverPort": 0,
        "metricsProvider.httpPort": 0,
        "metricsProvider.className": "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider",
    }
    with zoo.Server(config=config) as server, zoo.Ensemble(1, config=config) as ensemble:
        for member, count in ((server, 3), (ensemble.leader(), 5)):

            def hosts():
                lines = run("ss", "--listening", "--tcp", "--numeric", "--processes").stdout.splitlines()
                return [line.split()[3].rpartition(":")[0] for line in lines if f"pid={member.pid}," in line]

            wait_for(lambda: f"{count} ports on loopback, not {hosts()}", lambda: hosts() == ["127.0.0.1"] * count)


@pytest.mark.full
def test_a_server_that_is_not_ready_times_out(zoo):
    with zoo.Ensemble() as ensemble:
        frozen = ensemble.followers()[0]
        os.kill(frozen.pid, signal.SIGSTOP)
        wait_for("the server freezes", lambda: "State:\tT" in Path(f"/proc/{frozen.pid}/status").read_text())
        # A short limit from the beginning would fail the start on a busy machine.
        ensemble.members[0]._timeout = 0.1
        with pytest.raises(zoo.ServerError, match=f"(?s)timeout of 0.1 s.*{frozen} is in the state silent"):
            ensemble.leader()
        ensemble.members[0]._timeout = WAIT_SECONDS_MAX


@pytest.mark.full
@pytest.mark.mounts
def test_a_small_disk(package, mount, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", mount("tmpfs", megabytes=49))
    with pytest.raises(package.ServerError, match="MiB free, but 144 MiB are needed.*TMPDIR"):
        package.Ensemble()
    with package.Server() as server:
        server.restart()
        assert connect(server).create("/a").err == OK
        assert "disk_full" not in server.command("srvr")


# --- the wheel -----------------------------------------------------------------------------------------


def wheel_test(test):
    return pytest.mark.release(ONE_AT_A_TIME(test))


@pytest.fixture(scope="module")
def notices(tmp_path_factory):
    folder = tmp_path_factory.mktemp("notices")
    (folder / "THIRD-PARTY.txt").write_text("The licenses of the crates.\n")
    (folder / "zoo-server.cdx.json").write_text(json.dumps({"bomFormat": "CycloneDX", "specVersion": "1.5"}))
    return folder


def build(notices, output, *options, code=0, **variables):
    return run(
        SOURCE / "build",
        "--binary",
        zoo_binary(),
        "--arch",
        ARCH,
        "--notices",
        notices,
        "--output",
        output,
        *options,
        code=code,
        SOURCE_DATE_EPOCH="1700000000",
        **variables,
    )


@pytest.fixture(scope="module")
def wheel(notices, tmp_path_factory):
    return Path(build(notices, tmp_path_factory.mktemp("wheel"), "--repository", REPOSITORY).stdout.removesuffix("\n"))


@pytest.fixture(scope="module")
def venv(wheel, tmp_path_factory):
    """The `bin` folder of a user's environment, which is not activated. It has the tests' own versions of the packages."""
    folder = tmp_path_factory.mktemp("venv")
    run(sys.executable, "-m", "venv", folder)
    run(folder / "bin/pip", "install", "--no-index", wheel)
    pinned = [f"{name}=={importlib.metadata.version(name)}" for name in ("kazoo", "pytest", "pytest-xdist")]
    run(folder / "bin/pip", "install", "--no-compile", *pinned)
    return folder / "bin"


@wheel_test
def test_the_wheel_is_valid(wheel, venv, tmp_path):
    assert wheel.name == f"zoo_server-{VERSION}-py3-none-manylinux_2_28_{ARCH}.whl"
    run(venv / "pip", "install", "--no-compile", *CHECKERS)
    run(venv / "twine", "check", "--strict", wheel)
    run(venv / "check-wheel-contents", wheel)
    run(venv / "mypy", "--strict", "--package", "zoo_server", cwd=tmp_path)
    with zipfile.ZipFile(wheel) as archive:
        info = zipfile.Path(archive, f"zoo_server-{VERSION}.dist-info/")
        assert (info / "licenses/LICENSE").read_text() == Path(ROOT, "LICENSE").read_text()
        assert (info / "licenses/third-party/THIRD-PARTY.txt").exists() and (info / "sboms/zoo-server.cdx.json").exists()
        metadata = (info / "METADATA").read_text()
    assert "License-File: third-party/THIRD-PARTY.txt\n" in metadata
    assert re.findall(r"https?://\S+", metadata) == [REPOSITORY]


@wheel_test
def test_the_wheel_is_reproducible(wheel, notices, tmp_path):
    again = build(notices, tmp_path, "--repository", REPOSITORY, TZ="Asia/Tokyo", TMPDIR=str(tmp_path)).stdout.strip()
    assert Path(again).read_bytes() == wheel.read_bytes()


@wheel_test
def test_the_build_checks_its_input(notices, tmp_path):
    assert f"is not a program for {OTHER_ARCH}" in build(notices, tmp_path, "--arch", OTHER_ARCH, code=1).stderr
    assert "has no CycloneDX file" in build(tmp_path, tmp_path, code=1).stderr
    assert not list(tmp_path.iterdir())


@wheel_test
def test_the_command_is_the_server(venv, tmp_path):
    assert run(venv / "zoo-server", "--version").stdout == run(zoo_binary(), "--version").stdout
    run(venv / "python", "-m", "zoo_server", "no-such-command", code=2, cwd=tmp_path)


@wheel_test
@pytest.mark.parametrize("scheme", ["user", "target"])
def test_other_ways_to_install(wheel, venv, tmp_path, scheme):
    # Only an environment with the system's packages accepts --user.
    run(sys.executable, "-m", "venv", "--without-pip", "--system-site-packages", tmp_path / "venv")
    python, home = tmp_path / "venv/bin/python", str(tmp_path / "home")
    option, variables = ("--user", {"PYTHONUSERBASE": home}) if scheme == "user" else (f"--target={home}", {"PYTHONPATH": home})
    run(venv / "pip", "--python", python, "install", "--no-index", option, wheel, **variables)
    script = "import zoo_server\nwith zoo_server.Server() as server: print(zoo_server.BINARY)"
    assert run(python, "-c", script, cwd=tmp_path, PATH="", **variables).stdout.startswith(home)
    run(f"{home}/bin/zoo-server", "--version", **variables)


@wheel_test
def test_the_examples_in_the_readme_and_the_guide(venv, tmp_path, tmpdir_of_servers):
    pages = (SOURCE / "README.md").read_text() + (SOURCE / "../../guide/develop/pytest.md").read_text()
    script, *tests = re.findall(r"(?ms)^```python\n(.*?)^```$", pages)
    run(venv / "python", "-c", script, cwd=tmp_path)
    for number, text in enumerate(tests):
        (tmp_path / f"test_{number}.py").write_text(text)
    # Every worker runs every test, at the same time.
    done = run(venv / "pytest", "-n4", "--dist=each", f"--basetemp={tmp_path}/base", cwd=tmp_path)
    assert f" {4 * len(tests)} passed in " in done.stdout


UNDER_GEVENT = """
from gevent import monkey
monkey.patch_all()
import zoo_server
with zoo_server.Server() as server:
    server.pause()
    server.restart()
    server.kill()
"""


@wheel_test
def test_gevent(venv, tmp_path, tmpdir_of_servers):
    """kazoo supports gevent, which replaces `subprocess`."""
    run(venv / "pip", "install", "--no-compile", "--only-binary=:all:", GEVENT)
    run(venv / "python", "-c", UNDER_GEVENT, cwd=tmp_path)


FAILING_TESTS = """
import os, pytest
from zoo_server import Server

# A shutdown flushes the log.
def test_fixture(zoo_ensemble):
    for member in zoo_ensemble.members:
        member.restart()
    assert False

def test_with():
    with Server() as server:
        server.restart()
        assert False

@pytest.mark.parametrize("zoo_config", [{"tickTime": 123}])
def test_crash(zoo_server):
    assert "tickTime=123" in zoo_server.command("conf")
    zoo_server.restart()
    pid = zoo_server.pid
    os.kill(pid, 9)
    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
"""


@wheel_test
def test_a_failed_test_shows_the_logs_of_its_own_servers(venv, tmp_path, tmpdir_of_servers):
    (tmp_path / "test_user.py").write_text(FAILING_TESTS)
    output = run(venv / "pytest", "-rN", code=1, cwd=tmp_path).stdout
    assert " 2 failed, 1 passed, 1 error in " in output
    parts = re.split(r"(?m)^_+ (.*test_\w+).* _+$", output)
    reports = dict(zip(parts[1::2], parts[2::2]))
    logs = {name: len(re.findall(r"Captured log of <server", text)) for name, text in reports.items()}
    assert logs == {"test_fixture": 3, "test_with": 1, "ERROR at teardown of test_crash": 1}
    assert "server started" in reports["test_with"]
    assert "ended unexpectedly with signal 9" in reports["ERROR at teardown of test_crash"]
