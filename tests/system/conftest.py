"""What tests may need from the machine, and the fixtures that all tests share."""

import collections
import contextlib
import functools
import os
import random
import resource
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.system import IS_EPOLL, IS_FUA, ROOT, TEST_ENV

# pytest explains failed assertions only in the modules that it knows before they are imported.
_modules = {".".join(path.relative_to(ROOT).with_suffix("").parts) for path in Path(ROOT, "tests/system").glob("*/**/*.py")}
pytest.register_assert_rewrite(*_modules - sys.modules.keys())

from tests.system.lib import curator, kdc, router, servers, tracing
from tests.system.lib.cgroups import new_cgroup
from tests.system.lib.commands import zoo_server
from tests.system.lib.disks import mounted, temporary_folder
from tests.system.lib.ensemble import Ensemble, namespaces_permitted, resets_permitted
from tests.system.lib.servers import Server, zoo_binary
from tests.system.lib.volume import volume

# --- needs ---------------------------------------------------------------------------------------------


class Need(NamedTuple):
    probe: Callable  # returns a false value, or raises OSError, if the need is not met
    advice: str
    is_tool: bool = True  # CI installs all tools, so a missing one is a failure there
    after: tuple = ()  # other needs that come first


def programs(*names):
    return lambda: all(map(shutil.which, names))


def files(*paths):
    return lambda: all(map(os.path.exists, paths))


def succeeds(*command):
    return lambda: subprocess.run(command, capture_output=True, timeout=120).returncode == 0


def python(code):
    return succeeds(sys.executable, "-c", code)


def mounts(kind):
    def probe():
        with mounted(kind):
            return True

    return probe


def has_volumes():
    with volume(16):
        return True


def has_cgroups():
    return any(os.access(f"/sys/fs/cgroup/{file}", os.W_OK) for file in ("memory/cgroup.procs", "cgroup.subtree_control"))


# Each name is a marker.
NEEDS = {
    "java": Need(programs("java"), "install default-jre-headless"),
    "javac": Need(programs("javac"), "install default-jdk-headless"),
    "apache": Need(
        files(servers.APACHE_CLASS_PATH, "/usr/share/zookeeper/bin/zkCli.sh", "/usr/share/java/slf4j-simple.jar"),
        "install zookeeper and libslf4j-java",
        after=("java",),
    ),
    "maven": Need(programs("mvn"), "install maven", after=("javac",)),
    "c_client": Need(files("/usr/lib/zookeeper/bin/cli_mt"), "install zookeeper-bin"),
    "curator": Need(files(*curator.JARS), "install libcurator-recipes-java", after=("apache", "javac")),
    "kazoo": Need(python("import kazoo, puresasl"), "run tests/system/lib/setup"),
    "kdc": Need(kdc.is_installed, "run tests/system/lib/setup"),
    "moto": Need(python("import importlib.util as it; assert it.find_spec('moto')"), "run tests/system/lib/setup"),
    "kazoo_suite": Need(files(f"{TEST_ENV}/kazoo-suite"), "run tests/system/clients/setup", after=("kazoo",)),
    "libssl": Need(files("/usr/include/openssl/ssl.h"), "install libssl-dev"),
    "cc": Need(programs("cc"), "install build-essential"),
    "cargo": Need(programs("cargo"), "install Rust"),
    "go": Need(programs("go"), "install Go"),
    "npm": Need(programs("node", "npm"), "install Node.js"),
    "micromamba": Need(programs("micromamba"), "install micromamba"),
    "chromium": Need(programs("chromium"), "install chromium"),
    "prometheus": Need(files(f"{TEST_ENV}/prometheus/promtool"), "run tests/system/lib/setup"),
    "debhelper": Need(programs("dh", "dpkg-buildpackage"), "install debhelper and build-essential"),
    "qemu": Need(programs("qemu-system-x86_64", "busybox"), "run tests/system/lib/setup --kernels"),
    "copy_tools": Need(programs("rsync", "cpio", "tar"), "install rsync, cpio and tar"),
    "fio": Need(programs("fio"), "install fio"),
    "strace": Need(programs("strace"), "install strace"),
    "curl": Need(programs("curl"), "install curl"),
    "openssl": Need(programs("openssl"), "install openssl"),
    "iproute2": Need(programs("ip", "nsenter", "unshare"), "install iproute2 and util-linux"),
    "e2fsprogs": Need(programs("mkfs.ext4"), "install e2fsprogs"),
    "btrfs_progs": Need(programs("mkfs.btrfs"), "install btrfs-progs"),
    "systemd_analyze": Need(programs("systemd-analyze"), "install systemd"),
    "seccomp": Need(python("import ctypes; ctypes.CDLL('libseccomp.so.2')"), "install libseccomp2"),
    "fault_injection": Need(
        lambda: "fault-injection" in zoo_server("--version").stdout, "build the server with `--features fault-injection`"
    ),
    "root": Need(lambda: os.geteuid() == 0, "run as root", False),
    "apt": Need(programs("apt-get"), "use Debian, because the test installs its tools", False, ("root",)),
    "mounts": Need(mounts("tmpfs"), "allow mounts", False, ("root",)),
    "ext4": Need(mounts("ext4"), "allow loop devices", False, ("mounts", "e2fsprogs")),
    "btrfs": Need(mounts("btrfs"), "allow loop devices, on a kernel with btrfs", False, ("mounts", "btrfs_progs")),
    "volume": Need(has_volumes, "provide /dev/fuse, and make /sys writable", False, ("ext4",)),
    "tracing": Need(tracing.is_available, "use Linux 6.4 or later, with tracefs", False, ("ext4",)),
    "namespaces": Need(lambda: namespaces_permitted() is None, "allow network namespaces", False, ("root", "iproute2")),
    "tun": Need(lambda: os.access(router.TUN, os.W_OK), f"provide {router.TUN}", False, ("namespaces",)),
    "socket_kill": Need(resets_permitted, "use a kernel that supports `ss --kill`", False, ("namespaces",)),
    "cgroups": Need(has_cgroups, "make /sys/fs/cgroup writable", False, ("root",)),
    "io_uring": Need(
        lambda: not IS_EPOLL and python("import ctypes; assert ctypes.CDLL(None).syscall(425, 1, bytes(120)) >= 0")(),
        "allow io_uring",
        False,
    ),
    "two_cores": Need(lambda: len(os.sched_getaffinity(0)) >= 2, "use a machine with two cores", False),
}


@functools.cache
def is_met(name):
    try:
        return bool(NEEDS[name].probe())
    except OSError:
        return False


def require(name):
    need = NEEDS[name]
    for other in need.after:
        require(other)
    if not is_met(name):
        reason = f"needs {name}: {need.advice}"
        if need.is_tool and os.environ.get("CI") == "true":
            pytest.fail(reason, pytrace=False)
        pytest.skip(reason)


# --- groups --------------------------------------------------------------------------------------------

GROUPS = ("short", "system", "full", "release", "applications", "kernels")
# What a short test may need. None of it takes root to install.
BASIC_NEEDS = {"kazoo", "io_uring", "two_cores"}
# The PATH of a short test, so that one without its marker fails on every machine.
BASIC_PATH = f"{TEST_ENV}/basic:{os.path.dirname(sys.executable)}"
FULL_PATH = os.environ["PATH"]


def group_of(item):
    """Each test is in one group: the last that it is marked with, or else the first that meets its needs."""
    markers = {marker.name for marker in item.iter_markers()}
    if "quiet" in markers or markers & (NEEDS.keys() - BASIC_NEEDS):
        markers.add("system")
    return next((group for group in reversed(GROUPS) if group in markers), "short")


# --- hooks ---------------------------------------------------------------------------------------------


def pytest_addoption(parser):
    parser.addoption("--walk-steps", type=int, help="the length of the random walks in tests/system/ensemble/test_walk.py")
    parser.addoption("--group", action="append", choices=GROUPS, help="runs only this group of tests/run; may be repeated")
    parser.addoption("--no-skips", action="store_true", help="fails each test that this machine cannot run")


def pytest_configure(config):
    for name, need in NEEDS.items():
        config.addinivalue_line("markers", f"{name}: skipped unless you {need.advice}")
    # Some tests open thousands of connections.
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    # Some tests run helper modules in processes of their own.
    os.environ["PYTHONPATH"] = ROOT
    os.environ.pop("ZOO_CONNECT", None)  # it may name a real ensemble
    os.environ["ZOO_SERVER"] = zoo_binary()  # those may run in another folder
    if "ZOO_TEST_TMP" in os.environ:
        os.environ["PYTEST_DEBUG_TEMPROOT"] = os.environ["ZOO_TEST_TMP"]  # the parent of `tmp_path`


def pytest_sessionstart(session):
    if not session.config.option.collectonly and not os.access(zoo_binary(), os.X_OK):
        raise pytest.UsageError(
            f"there is no server at {zoo_binary()}: "
            "run `cargo build --profile checked --features fault-injection`, or set ZOO_SERVER. "
            "The server of `tests/run` is target/debug/zoo-server"
        )


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    if groups := config.getoption("group"):
        config.hook.pytest_deselected(items=[item for item in items if group_of(item) not in groups])
        items[:] = [item for item in items if group_of(item) in groups]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    os.environ["PATH"] = FULL_PATH
    if IS_FUA:
        require("mounts")
    for marker in item.iter_markers():
        if marker.name in NEEDS:
            require(marker.name)
    if group_of(item) == "short" and not IS_FUA:
        os.environ["PATH"] = BASIC_PATH


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call():
    """A server that has died fails the test, whatever the test itself has concluded."""
    try:
        return (yield)
    finally:
        servers.check_no_deaths()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown():
    try:
        return (yield)
    finally:
        servers.check_no_deaths()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.skipped and item.config.getoption("no_skips"):
        report.outcome, report.longrepr = "failed", report.longrepr[2]
    if report.failed:
        report.sections += [(f"log of {server.name} at {server.address}", server.log_tail()) for server in servers.unclosed]
    return report


def pytest_terminal_summary(terminalreporter):
    skipped = collections.defaultdict(list)
    for report in terminalreporter.stats.get("skipped", []):
        skipped[report.longrepr[2].removeprefix("Skipped: ")].append(report.head_line)
    for reason, names in sorted(skipped.items()):
        listed = ", ".join(names if terminalreporter.verbosity > 0 or len(names) <= 3 else [*names[:3], "..."])
        terminalreporter.write_line(f"SKIPPED {len(names)} ({reason}): {listed}", yellow=True)
    reports = [report for reports in terminalreporter.stats.values() for report in reports if isinstance(report, pytest.TestReport)]
    for report in (report for report in reports if report.when == "call"):
        for key, reason in report.user_properties:
            if key == "repeat":
                terminalreporter.write_line(f"REPEATED {report.head_line}: {reason}", yellow=True)


# --- fixtures ------------------------------------------------------------------------------------------


@pytest.fixture
def cleanup():
    """An `ExitStack` that ends with the test. The fixtures below share it, so a server stops before its disk goes."""
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def new_server(cleanup):
    """Creates servers, and does not start them. `options` go to `Server`."""

    def new(config=None, kind="zoo", **options):
        return cleanup.enter_context(contextlib.closing(Server(kind, config, **options)))

    return new


@pytest.fixture
def start_server(new_server):
    """Like `new_server`, but the server serves when the call returns."""

    def start(*arguments, **options):
        server = new_server(*arguments, **options)
        server.start()
        return server

    return start


@pytest.fixture
def server(start_server):
    """Our server with the default settings."""
    return start_server()


@pytest.fixture
def new_ensemble(cleanup):
    """Creates ensembles, and does not start them. `options` go to `Ensemble`."""

    def new(kinds=("zoo",) * 3, **options):
        ensemble = cleanup.enter_context(Ensemble(kinds, **options))
        cleanup.callback(lambda: print("actions:", *ensemble.story, sep="\n"))
        return ensemble

    return new


@pytest.fixture
def temp_folder(cleanup):
    """Unlike `tmp_path`, it is always removed, and other users can be given access to it."""
    return cleanup.enter_context(temporary_folder())


@pytest.fixture
def mount(cleanup):
    """Mounts file systems: `mount("ext4", megabytes=160)` returns a folder."""
    return lambda *arguments, **options: cleanup.enter_context(mounted(*arguments, **options))


@pytest.fixture
def new_volume(cleanup):
    """Creates emulated cloud volumes: `new_volume(512)` returns a `Volume` of that many MiB. Mark the test with `volume`."""
    return lambda megabytes: cleanup.enter_context(volume(megabytes))


@pytest.fixture
def cgroup(cleanup):
    """Creates control groups. See `new_cgroup`."""

    def new(limit, controller="memory"):
        try:
            return new_cgroup(cleanup, limit, controller)
        except OSError as error:
            pytest.skip(f"cannot create a control group for {controller}: {error.strerror}")

    return new


@pytest.fixture
def note_repeat(request):
    """A test that repeats anything calls this with the reason, so that the summary shows it."""
    return lambda reason: request.node.user_properties.append(("repeat", " ".join(str(reason).split())[:200]))


@pytest.fixture
def seed():
    """For random choices. A failed test shows it, and ZOO_TEST_SEED repeats it."""
    seed = int(os.environ.get("ZOO_TEST_SEED", random.randrange(1 << 32)))
    print(f"ZOO_TEST_SEED={seed}")
    return seed


@pytest.fixture(scope="module")
def two_shards():
    """For modules that check the order between shards. On a small machine the server has only one by default."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ZOO_TEST_SHARDS", os.environ.get("ZOO_TEST_SHARDS", "2"))
        yield
