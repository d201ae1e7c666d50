"""Start and stop servers for the tests: Debian's Apache ZooKeeper ("apache") or ours ("zoo").

    with Server("zoo", {"tickTime": 500}) as server:      # a free port, data under a temporary folder
        ... server.host, server.port ...
        server.kill()                                     # SIGKILL, by pid; the data stays
        server.start()                                    # again, on the same port and data
                                                          # leaving the block stops it and removes the data

Both kinds start from the same zoo.cfg. Apache reads some keys only as Java system properties (jute.maxbuffer,
znode.container.checkIntervalMs). It gets those with -D, and our server gets them in zoo.cfg.

A test fails if our server panics, or ends in a way that the test did not cause. So signal it with `send_signal`, `stop`
or `kill`, and wait for an expected exit with `wait_ended`. No test expects a crash, such as SIGSEGV or SIGABRT.

Environment:
    ZOO_SERVER        the binary of "zoo" (default: target/checked/zoo-server of this clone)
    ZOO_APACHE_CP     the class path of "apache" (default: Debian's zookeeper.jar), to compare another release
    ZOO_TEST_SHARDS   the number of shards of "zoo", unless a test sets it (default: the server's own choice)
    ZOO_TEST_LARGE    if set, "zoo" has eight shards and a separate replica thread, unless a test sets its threads
    ZOO_TEST_FUA      if set, the disks of "zoo" claim FUA; a test whose data is on no disk is skipped
    ZOO_TEST_IO       `epoll` forbids io_uring, so that "zoo" falls back to epoll (see tests/__init__.py)
    ZOO_TEST_TMP      where the data folders go (default: the system's temporary folder)
    ZOO_TEST_PORTS    the ports that servers may take, as in 34000-34999 (default: 20001-32000)
"""

import atexit
import contextlib
import ctypes
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest import SkipTest

from tests.system import IS_FUA, IS_LARGE, ROOT
from tests.system.lib.client import OK, Client
from tests.system.lib.compression import find
from tests.system.lib.disks import claim_fua, disk_queue
from tests.system.lib.logs import DEBUG_NOTATION, LINE
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for

APACHE_CLASS_PATH = "/usr/share/java/zookeeper.jar"
# Debian's zookeeper.jar names only a part of the jars that Netty needs.
NETTY_CLASS_PATH = ":".join(
    [
        APACHE_CLASS_PATH,
        *(
            f"/usr/share/java/netty-{part}.jar"
            for part in (
                "buffer",
                "codec",
                "common",
                "handler",
                "resolver",
                "transport",
                "transport-native-epoll",
                "transport-native-unix-common",
            )
        ),
    ]
)
APACHE_MAIN = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
# A small heap and only the first JIT compiler: several servers share a small machine, and startup time matters.
JVM_FLAGS = ["-Xmx512m", "-Xms64m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xshare:auto"]
# Keys that Apache knows only as Java system properties, under exactly these names.
PROPERTY_ONLY = (
    "java.security.auth.login.config",
    "jute.maxbuffer",
    "znode.container.checkIntervalMs",
    "znode.container.maxPerMinute",
    "znode.container.maxNeverUsedIntervalMs",
)
HTTP_KEYS = {"admin.serverPort", "metricsProvider.httpPort"}
# Our server's startup message, as text or JSON.
BANNER = re.compile(rb'serves as ZooKeeper|"log":.*"server started"')

# Beyond this number the oldest claims are released, because their servers stopped long ago.
CLAIMS_MAX = 256

# The servers that were started and not yet closed. A failed test shows their logs.
unclosed = []
# How our servers have died since the last `check_no_deaths`.
_deaths = []
_claims = []
# One long-lived thread starts all children. The kernel sends the parent-death signal when the forking thread exits, and
# a test's own threads may exit early.
_spawner = ThreadPoolExecutor(1, thread_name_prefix="spawner")


def claim(name):
    """Reserves `name` among all tests on this machine until this process exits. Returns False if it is taken. A
    restarting server must find its port free. The claim is an abstract socket, so it leaves no file."""
    holder = socket.socket(socket.AF_UNIX)
    try:
        holder.bind(f"\0zoo-test-{name}")
    except OSError:
        holder.close()
        return False
    _claims.append(holder)
    if len(_claims) > CLAIMS_MAX:
        _claims.pop(0).close()
    return True


def claim_port(port):
    """Claims a loopback port. Returns False if it is claimed or in use."""
    if not claim(f"port-{port}"):
        return False
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def free_port():
    """Claims an unused loopback port above 20000 and outside the ephemeral range."""
    first, last = map(int, os.environ.get("ZOO_TEST_PORTS", "20001-32000").split("-"))
    for _ in range(1000):
        if claim_port(port := random.randint(first, last)):
            return port
    raise RuntimeError("no free port found")


def four_letters(host, port, word, timeout=5.0):
    """Sends a four-letter command, and reads the response until the server closes the connection."""
    with socket.create_connection((host, port), timeout=timeout) as sock:
        answer = b""
        try:
            sock.sendall(word)
            while chunk := sock.recv(65536):
                answer += chunk
        except ConnectionResetError, BrokenPipeError:
            pass  # the server closed the connection before we closed our side
        return answer


def zoo_binary():
    """Returns the path of our server's binary."""
    return os.path.abspath(os.environ.get("ZOO_SERVER", os.path.join(ROOT, "target", "checked", "zoo-server")))


def thread_keys(shards):
    """The threads of a large machine. The replica gets its own, if there are two cores."""
    cores = sorted(os.sched_getaffinity(0))
    random.SystemRandom().shuffle(cores)  # or all servers would share the same
    return {"zoo.shards": shards, "zoo.shard.cores": ",".join(map(str, cores)), "zoo.replica.core": cores[-1], "zoo.log.core": cores[0]}


def launched(options, command):
    """Returns a command that runs `command` with these options of launch.py."""
    return [sys.executable, os.path.join(ROOT, "tests", "system", "lib", "launch.py"), *options, "--", *command] if options else command


class Server:
    """One server of one kind ("apache@CLASSPATH" for another release), with its own port and folder. `config` overrides
    or adds zoo.cfg keys (a value of None drops a default). `launch` has options for launch.py, `environment` adds
    variables, and `binary` replaces ours. All of these may change between starts."""

    def __init__(
        self,
        kind="zoo",
        config=None,
        *,
        folder=None,
        jvm_flags=None,
        name=None,
        extra_lines=(),
        launch=(),
        environment=None,
        binary=None,
        log_level=None,
    ):
        kind, _, self.class_path = kind.partition("@")
        assert kind in ("apache", "zoo"), kind
        self.kind = kind
        self.arguments = ["--log-level", log_level] if log_level else []
        self.name = name or kind
        self.host = "127.0.0.1"
        self.port = free_port()
        self._owns_folder = folder is None
        self.folder = folder or tempfile.mkdtemp(prefix=f"zoo-test-{kind}-", dir=os.environ.get("ZOO_TEST_TMP"))
        self.data_folder = os.path.join(self.folder, "data")
        self.config_file = os.path.join(self.folder, "zoo.cfg")
        self.log_file = os.path.join(self.folder, "log.txt")
        self.jvm_flags = list(jvm_flags if jvm_flags is not None else JVM_FLAGS)
        self.launch, self.environment, self.binary = list(launch), dict(environment or {}), binary
        self.process = None
        self.signals = set()  # what the test has sent to the running process
        self.may_exit = False  # the running process may exit by itself, with any exit code
        self.may_panic = False  # for tests that inject a panic
        self.log_start = 0  # where the output of the running process begins in the log file
        keys = {
            "tickTime": 2000,
            "dataDir": self.data_folder,
            "clientPort": self.port,
            "clientPortAddress": self.host,
            "admin.enableServer": "false",
            "4lw.commands.whitelist": "*",
        }
        if kind == "zoo" and "ZOO_TEST_SHARDS" in os.environ:
            keys["zoo.shards"] = os.environ["ZOO_TEST_SHARDS"]
        if kind == "zoo" and IS_LARGE and not {"zoo.shards", "zoo.pin"} & set(config or {}):
            keys |= thread_keys(8)
        keys.update(config or {})
        self.keys = {key: value for key, value in keys.items() if value is not None}
        self.secure_port = self.keys.get("secureClientPort")
        self.extra_lines = list(extra_lines)
        self._memory_limit = None  # zoo.memory, as the process has read it
        self.keeps_config = False  # write zoo.cfg only once, because reconfigurations change it

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, error, *_):
        if error:
            print(f"--- log of {self.name} at {self.address}\n{self.log_tail()}")
        self.close()

    @property
    def address(self):
        return f"{self.host}:{self.port}"

    def command(self):
        if self.kind == "apache":
            properties = [f"-D{key}={self.keys[key]}" for key in PROPERTY_ONLY if key in self.keys]
            class_path = self.class_path or os.environ.get("ZOO_APACHE_CP", APACHE_CLASS_PATH)
            return ["java", *self.jvm_flags, *properties, "-cp", class_path, APACHE_MAIN, self.config_file]
        return [self.binary or zoo_binary(), "run", self.config_file, *self.arguments]

    def write_config(self):
        written = {k: v for k, v in self.keys.items() if self.kind != "apache" or k not in PROPERTY_ONLY}
        with open(self.config_file, "w") as file:
            file.writelines(f"{key}={value}\n" for key, value in written.items())
            file.writelines(f"{line}\n" for line in self.extra_lines)

    def fua_options(self):
        """The options of launch.py for ZOO_TEST_FUA. A test's own claim about a disk takes precedence."""
        options = []
        for key in ("dataDir", "dataLogDir"):
            if IS_FUA and self.kind == "zoo" and key in self.keys:
                folder = Path(self.folder, self.keys[key])
                if not (queue := disk_queue(folder)):
                    raise SkipTest("ZOO_TEST_FUA needs the data on a disk with ext4 or XFS; see ZOO_TEST_TMP")
                if str(queue / "fua") not in (*options, *self.launch):
                    options += claim_fua(folder)
        return options

    def spawn(self):
        """Starts the process and does not wait for it to serve."""
        assert self.process is None, f"{self.name} runs already"
        os.makedirs(self.data_folder, exist_ok=True)
        if not self.keeps_config or not os.path.exists(self.config_file):
            self.write_config()
        self.signals, self.may_exit = set(), False
        with open(self.log_file, "ab") as log:
            self.log_start = log.tell()
            self._memory_limit = self.keys.get("zoo.memory")
            self.process = spawn_child(
                launched([*self.fua_options(), *self.launch], self.command()),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=os.environ | self.environment,
                cwd=self.folder,
                start_new_session=True,
            )
        if self not in unclosed:
            unclosed.append(self)

    def start(self):
        """Starts the server and waits until it serves. Returns the elapsed seconds."""
        begin = time.monotonic()
        self.spawn()
        self.wait_serving(WAIT_SECONDS_MAX)
        return time.monotonic() - begin

    def wait_serving(self, seconds_max=WAIT_SECONDS_MAX):
        def is_serving():
            if not self.alive():
                raise RuntimeError(f"{self.name} ended with {self.process.returncode} during startup:\n{self.log_tail()}")
            return self.serves() and self.is_started()

        wait_for(lambda: f"{self.name} serves:\n{self.log_tail()}", is_serving, seconds_max)

    def fails_to_start(self):
        """Starts the server and expects it to exit. Returns its exit code and output."""
        self.spawn()
        return self.wait_ended(), self.log(self.log_start)

    def wait_ended(self):
        """Waits until the process exits on its own, and returns its exit code."""
        self.may_exit = True
        wait_for(f"{self.name} exits", lambda: not self.alive())
        return self.stop()[0]

    def serves(self):
        """Returns whether the response to `srvr` (whitelisted by default) shows that the server has loaded its data."""
        try:
            answer = four_letters(self.host, self.port, b"srvr", timeout=2.0)
        except OSError:
            return False
        return bool(answer) and b"not currently serving" not in answer

    def is_started(self):
        """Returns whether the HTTP ports, if any, have stopped saying "starting". They do so shortly after the client port
        opens, and before our server prints its banner. Apache opens its TLS port only after its plain port serves."""
        if self.kind != "zoo" and self.secure_port:
            with suppress(ConnectionRefusedError), socket.create_connection((self.host, self.secure_port)):
                return True
            return False
        if self.kind != "zoo" or not HTTP_KEYS & self.keys.keys():
            return True
        with open(self.log_file, "rb") as log:
            log.seek(self.log_start)
            return BANNER.search(log.read()) is not None

    @property
    def pid(self):
        return self.process.pid

    def alive(self):
        return self.process is not None and self.process.poll() is None

    def send_signal(self, sign):
        """Does not wait, and does nothing if the process has ended."""
        if self.alive():
            self.signals.add(sign)
            os.kill(self.pid, sign)

    def pause(self):
        """Sends SIGSTOP, and waits for its effect. The other threads run on until the main thread has taken the signal."""
        os.kill(self.pid, signal.SIGSTOP)
        stat = Path(f"/proc/{self.pid}/stat")
        wait_for(f"{self.name} is paused", lambda: stat.read_text().rpartition(") ")[2][0] in "TZ", every=0.001)
        assert self.alive(), f"{self.name} has ended, so it cannot be paused"

    def kill(self):
        """Sends SIGKILL, so nothing is flushed. The data stays, and `start` can be called again."""
        self._end(signal.SIGKILL)

    def stop(self, sign=signal.SIGTERM):
        """Sends `sign`. If our server then needs SIGKILL, the test fails. Returns (exit code, seconds taken)."""
        return self._end(sign)

    def _end(self, sign):
        process = self.process
        if process is None:
            return None, 0.0
        self._judge_memory()
        begin = time.monotonic()
        self.send_signal(sign)
        # Other threads must not take the end for a death.
        self.process = None
        try:
            process.wait(WAIT_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            if self.kind == "zoo":
                _deaths.append(f"{self.name} did not end after {sign.name}:\n{self.log_tail()}")
            self.signals.add(signal.SIGKILL)
            process.kill()
            process.wait(WAIT_SECONDS_MAX)
        seconds = time.monotonic() - begin
        self._judge_end(process.returncode)
        return process.returncode, seconds

    def _judge_memory(self):
        """No kernel enforces `zoo.memory`, so a peak above it counts as a death. Tests give that key in MiB."""
        if limit := self._memory_limit:
            # A process that has ended has no figures.
            with contextlib.suppress(OSError, StopIteration):
                if (peak := self.memory("VmHWM") - self.memory("RssFile")) > int(limit.removesuffix("m")):
                    _deaths.append(f"{self.name} took {peak:.0f} MiB with zoo.memory={limit}:\n{self.log_tail()}")

    def _judge_end(self, code):
        """Records a death instead of raising an error. So no handler in a test can swallow it, and cleanup goes on."""
        if self.kind != "zoo":
            return
        if not is_caused_by(code, self.signals) and not (self.may_exit and code >= 0):
            _deaths.append(f"{self.name} died with {describe_end(code)}:\n{self.log_tail()}")
        elif not self.may_panic and (at := (log := self.log(self.log_start)).find("panicked")) >= 0:
            # The archiver and the HTTP handlers survive their panics.
            _deaths.append(f"{self.name} panicked:\n{log[max(at - 2000, 0) : at + 2000]}")
        elif line := next(filter(DEBUG_NOTATION.search, LINE.findall(self.log(self.log_start))), None):
            _deaths.append(f"{self.name} logged Rust's debug notation:\n{line}")

    def close(self):
        """Stops the process, and removes the folder if this object created it."""
        self.kill()
        if self in unclosed:
            unclosed.remove(self)
        if self._owns_folder:
            shutil.rmtree(self.folder, ignore_errors=True)

    def log(self, start=0):
        """The output of all runs, from this offset on."""
        try:
            with open(self.log_file, "rb") as file:
                file.seek(start)
                return file.read().decode(errors="replace")
        except FileNotFoundError:
            return ""

    def log_length(self):
        return os.path.getsize(self.log_file) if os.path.exists(self.log_file) else 0

    def log_tail(self, bytes_max=4000):
        return self.log(max(self.log_length() - bytes_max, 0))

    def has_on_disk(self, content, pattern="*"):
        """Whether a data file whose name matches `pattern` contains these bytes, plain or compressed."""
        for path in Path(self.data_folder).rglob(pattern):
            with suppress(FileNotFoundError, IsADirectoryError):  # a running server renames and deletes files
                if find(path.read_bytes(), content) is not None:
                    return True
        return False

    def four_letters(self, word):
        """The response to a four-letter command, as text."""
        return four_letters(self.host, self.port, word.encode(), WAIT_SECONDS_MAX).decode(errors="replace")

    def mntr(self):
        """The output of `mntr` as a map from name to text."""
        return dict(line.split("\t", 1) for line in self.four_letters("mntr").splitlines() if "\t" in line)

    def connections(self):
        """The number of client connections, without the one that asks."""
        return int(self.mntr()["zk_num_alive_connections"]) - 1

    def memory(self, key="VmRSS"):
        """A value from /proc/PID/status, in MB."""
        with open(f"/proc/{self.pid}/status") as file:
            return int(next(line for line in file if line.startswith(f"{key}:")).split()[1]) / 1024

    def cpu_seconds(self):
        with open(f"/proc/{self.pid}/stat") as file:
            fields = file.read().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def check_healthy(self):
        """Checks that the server runs, accepts writes and has not panicked."""
        assert self.alive(), f"{self.name} has exited"
        with Client(self) as client:
            path = f"/healthy-{client.session:x}"
            assert client.create(path, b"yes").err == OK and client.get(path).data == b"yes" and client.delete(path) == OK
        self.check_no_panic()

    def check_no_panic(self):
        assert "panicked" not in self.log()


def is_caused_by(code, signals):
    """Whether these signals explain how our server has ended. `code` is a `Popen.returncode`."""
    return -code in signals or (code == 0 and not {signal.SIGTERM, signal.SIGINT}.isdisjoint(signals))


def describe_end(code):
    return f"exit code {code}" if code >= 0 else f"signal {-code} ({signal.strsignal(-code)})"


def check_no_deaths():
    """Fails if one of our servers has died since the last call. tests/system/conftest.py calls it for every test."""
    __tracebackhide__ = True
    for server in unclosed:
        if server.kind == "zoo" and not server.alive():
            server.kill()  # judges an end that nobody has seen yet
    found, _deaths[:] = list(_deaths), []
    if found:
        raise AssertionError("\n".join(found))


def die_with_parent():
    """For `preexec_fn`: the child dies when the thread that forked it exits."""
    PR_SET_PDEATHSIG = 1
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def spawn_child(command, **options):
    """Like `subprocess.Popen`, but the child dies with this process."""
    return _spawner.submit(subprocess.Popen, command, preexec_fn=die_with_parent, **options).result()


@contextmanager
def private_network():
    """Moves this thread, and all that it starts, into a network that has only loopback. All ports are free there."""
    CLONE_NEWNET = 0x40000000
    libc = ctypes.CDLL(None)

    def enter(network):
        assert libc.setns(network.fileno(), CLONE_NEWNET) == 0
        assert _spawner.submit(libc.setns, network.fileno(), CLONE_NEWNET).result() == 0

    with open("/proc/thread-self/ns/net") as outer:
        assert libc.unshare(CLONE_NEWNET) == 0, "cannot create a network namespace"
        try:
            with open("/proc/thread-self/ns/net") as inner:
                enter(inner)
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            yield
        finally:
            enter(outer)


def _close_all():
    for server in list(unclosed):
        server.close()


atexit.register(_close_all)
