"""The place where an application runs: its folder, its processes and its ensemble."""

import contextlib
import http.client
import os
import signal
import subprocess
import urllib.parse
from pathlib import Path

from tests.system.applications.driver.application import Unavailable
from tests.system.applications.driver.sessions import connections
from tests.system.lib.client import Client
from tests.system.lib.servers import free_port, spawn_child
from tests.system.lib.wait import wait_for

SECONDS_MAX = 600  # a dozen JVMs share the machine
JAVA = Path(__file__).parents[1] / "java"
JVM_FLAGS = [
    "-Xmx1g",
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
    "-XX:-UsePerfData",
    "-Djava.net.preferIPv4Stack=true",
    "-Dorg.slf4j.simpleLogger.showDateTime=true",
    "-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS",
]


def request(port, path, method="GET", body=None, headers=None):
    """Sends an HTTP request to loopback, and returns the text of the response. Raises `Unavailable` unless it succeeds."""
    try:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=SECONDS_MAX)) as connection:
            connection.request(method, path, body, headers or {})
            response = connection.getresponse()
            text = response.read().decode(errors="replace")
    except (OSError, http.client.HTTPException) as error:
        raise Unavailable(f"{path} on port {port}: {error!r}") from None
    if response.status >= 300:
        raise Unavailable(f"{path} on port {port}: status {response.status}: {text[:1000]}")
    return text


class Remote:
    """A Java object in another process. `remote.name(1, "a")` calls its method, and returns the result as text."""

    def __init__(self, port):
        self._port = port

    def __getattr__(self, method):
        return lambda *values: request(self._port, "".join(f"/{urllib.parse.quote_plus(str(each))}" for each in (method, *values)))


class Site:
    def __init__(self, folder):
        self.folder = Path(folder)
        self.ensemble = self.writer = None  # the driver sets them
        self.processes = {}
        self.killed_sessions = set()
        self._commands = {}
        self._hosts = self.file("hosts", f"127.0.0.1 localhost {os.uname().nodename}\n")

    @property
    def connect_string(self):
        return ",".join(member.address for member in self.ensemble.members.values())

    def client(self):
        """A new session with the leader, for `with`."""
        return Client(self.ensemble[self.ensemble.leader()])

    def file(self, name, content):
        """Writes a file into the folder, and returns its path. A dict becomes lines of KEY=VALUE."""
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("".join(f"{key}={value}\n" for key, value in content.items()) if isinstance(content, dict) else content)
        return path

    def log(self, name):
        return (self.folder / f"{name}.log").read_text(errors="replace")

    # --- Java ------------------------------------------------------------------------------------------

    def java(self, class_path, main, *arguments, flags=()):
        """Returns the command that runs a class. If java/ has its source, that is compiled first."""
        self._compile(class_path, main)
        paths = [f"-Djdk.net.hosts.file={self._hosts}", f"-Djava.io.tmpdir={self.folder}", f"-Duser.home={self.folder}"]
        return ["java", *JVM_FLAGS, *paths, *flags, "-cp", f"{self.folder}/classes:{class_path}", main, *arguments]

    def _compile(self, class_path, name):
        if (JAVA / f"{name}.java").exists() and not (self.folder / f"classes/{name}.class").exists():
            options = ["-J-XX:TieredStopAtLevel=1", "-proc:none", "-sourcepath", JAVA, "-cp", class_path, "-d", "classes"]
            self.run("javac", ["javac", *options, JAVA / f"{name}.java"])

    def remote(self, name, class_path, class_name, *arguments, flags=()):
        """Starts a process that constructs an object of a class in java/. Its methods are `Unavailable` until then."""
        port = free_port()
        self._compile(class_path, class_name)
        self.start(name, self.java(class_path, "Remote", port, class_name, *arguments, flags=flags))
        return Remote(port)

    # --- processes -------------------------------------------------------------------------------------

    def start(self, name, command=None, **options):
        """Starts a process, which must run until the test ends it. Without `command`, starts it again. `options` go to Popen."""
        assert name not in self.processes, f"{name} runs already"
        command, options = self._commands[name] = (command, options) if command else self._commands[name]
        with open(self.folder / f"{name}.log", "ab") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            self.processes[name] = spawn_child(list(map(str, command)), cwd=self.folder, process_group=0, **streams | options)
        return self.processes[name]

    def run(self, name, command, **options):
        """Runs a command that must succeed."""
        code = self.start(name, command, **options).wait(SECONDS_MAX)
        del self.processes[name]
        assert code == 0, self._describe_end(name, code)

    def kill(self, name):
        """Sends SIGKILL to a process and its group. Its sessions may then expire."""
        self.killed_sessions |= {session for session, connection in connections(self).items() if connection.process == name}
        self._end(name, signal.SIGKILL)

    def stop(self, name):
        """Sends SIGTERM, and waits for the end."""
        self._end(name, signal.SIGTERM)

    def _end(self, name, sign):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.processes[name].pid, sign)
        self.processes[name].wait(SECONDS_MAX)
        del self.processes[name]

    def close(self):
        for name in list(self.processes):
            self._end(name, signal.SIGKILL)

    def _describe_end(self, name, code):
        return f"{name} has ended with {code}. The end of {self.folder}/{name}.log:\n{self.log(name)[-3000:]}"

    # --- waiting ---------------------------------------------------------------------------------------

    def wait(self, what, condition, seconds_max=SECONDS_MAX, every=0.25):
        """Like `wait_for`, but `Unavailable` means "not yet". Fails at once if a process ends."""
        error = ""

        def is_met():
            nonlocal error
            for name, process in self.processes.items():
                assert process.poll() is None, self._describe_end(name, process.returncode)
            try:
                return condition()
            except Unavailable as why:
                error = f"; last error: {why}"

        return wait_for(lambda: f"{what}{error}", is_met, seconds_max, every)

    def wait_work(self, count=10):
        """Waits until the application has acknowledged more writes."""
        goal = len(self.writer.acknowledged) + count
        self.wait("the application works", lambda: self.writer.has_reached(goal))
