"""`zoo-server dev`, and a new user's first steps with it."""

import contextlib
import json
import os
import pty
import re
import shlex
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from tests.system.lib.commands import zoo_server
from tests.system.lib.servers import claim_port, four_letters, free_port, spawn_child, zoo_binary
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for


def ports(first):
    return [first + kind + member for kind in (0, 10, 20, 30) for member in range(3)]


class User:
    """Runs commands that know of the ensemble only through ZOO_CONNECT."""

    def __init__(self, folder, cleanup):
        self.port = wait_for("free ports", lambda: all(map(claim_port, ports(first := free_port())[1:])) and first)
        self.temporary, self.output, self.cleanup = folder / "tmp", folder / "output", cleanup
        self.temporary.mkdir()
        self.environment = os.environ | {"TMPDIR": str(self.temporary), "ZOO_CONNECT": f"127.0.0.1:{self.port}"}

    def run(self, line, code=0):
        done = zoo_server(*shlex.split(line), env=self.environment, stdin=subprocess.DEVNULL)
        assert done.returncode == code, done
        return done.stderr if code else done.stdout

    def spawn(self, *command, stdin=subprocess.DEVNULL):
        with self.output.open("a") as output:
            process = spawn_child(command, env=self.environment, stdin=stdin, stdout=output, stderr=output, bufsize=0)
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)
        return process

    def start(self, *words, **options):
        # Under nohup, the tests would pass an ignored SIGHUP on.
        process = self.spawn("env", "--default-signal", zoo_binary(), "dev", "--port", str(self.port), *words, **options)
        exports = self.run("dev env")
        self.reads(exports)
        variables = dict(word.split("=", 1) for word in shlex.split(exports)[1::2])
        self.environment["ZOO_CONNECT"], self.folder = variables["ZOO_CONNECT"], Path(variables["ZOO_DEV_DIR"])
        return process

    def reads(self, text):
        wait_for(lambda: f"{text} in {self.output.read_text()}", lambda: text in self.output.read_text())

    def pids(self):
        return [int(pid) for pid in re.findall(r"(?m)/ +(\d+)$", self.run("dev list"))]

    def leader(self):
        return wait_for("a leader", lambda: re.search(r"(\d) +leader", self.run("dev list")))[1]

    def listening(self):
        """The addresses on which the ensemble's ports are open, in the kernel's notation."""
        rows = [line.split() for table in Path("/proc/net").glob("tcp*") for line in table.read_text().splitlines()]
        return {row[1][:-5] for row in rows if row[3] == "0A" and int(row[1][-4:], 16) in ports(self.port)}


@pytest.fixture
def user(temp_folder, cleanup):
    return User(Path(temp_folder), cleanup)


@pytest.mark.system
def test_one_variable_serves_to_load_find_limit_and_transfer(user):
    user.start("--members", "3")
    assert user.listening() == {"0100007F"}
    user.run("bench mix --rate 1k --duration 1s --warm-up 0s --keys 100 --connections 3 --auth digest:greedy:any")
    top = json.loads(user.run("top --json"))
    assert (top["servers"], top["clients"][0]["client"]) == ([1, 2, 3], "digest:greedy"), top
    user.run("limit digest:greedy --requests 100")
    assert sorted(limit["server"] for limit in json.loads(user.run("top --json"))["limits"]) == [1, 2, 3]
    leader = user.leader()
    user.run("transfer")
    assert user.leader() != leader


@pytest.mark.system
def test_a_crash_and_a_mistake_lose_nothing(user):
    dev = user.start(stdin=subprocess.PIPE)
    user.run("shell create -p /app/config important")
    leader = user.leader()
    dev.stdin.write(b"nonsense\nkill leader\n")
    user.reads(f"killed member {leader}; member ")
    assert user.leader() != leader and len(user.pids()) == 2
    user.run("shell deleteall /app")
    history = ["backup", "history", f"{user.folder}/archive", "/app"]
    before = wait_for("the archive has the mistake", lambda: re.search(r" delete .*(--to-zxid \S+)", zoo_server(*history).stdout))[1]
    user.run(f"backup extract {user.folder}/archive /app {before}")
    assert "no quorum" in user.run("dev kill leader")
    assert "no member leads" in user.run("dev stop leader", code=1)
    assert "no member 4" in user.run("dev start 4", code=1)
    assert "started members" in user.run("dev start")
    assert user.run("shell get /app/config") == "important\n"
    os.kill(user.pids()[0], signal.SIGKILL)
    user.reads("member 1 has ended with signal: 9")
    user.run("dev quit")
    assert not user.listening() and not os.listdir(user.temporary) and dev.wait(WAIT_SECONDS_MAX) == 0


@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM", "SIGHUP", "SIGKILL"])
def test_no_member_outlives_a_signal(user, name):
    dev = user.start("--members", "1")
    assert user.listening() and os.listdir(user.temporary)
    dev.send_signal(signal.Signals[name])
    if name == "SIGKILL":
        wait_for("the member ends", lambda: not user.listening())
    else:
        assert dev.wait(WAIT_SECONDS_MAX) == 0 and not user.listening() and not os.listdir(user.temporary)


def test_a_named_folder_keeps_its_data(user):
    folder = user.temporary / "Zoë's \\ data"
    user.start("--members", "1", "--dir", folder)
    user.run("shell create /kept yes")
    user.run("dev quit")
    assert "another ensemble" in user.run(f"dev --port {user.port} --dir {shlex.quote(str(folder))}", code=2)
    user.start("--members", "1", "--dir", folder, "-D", "tickTime=1234")
    pids = user.pids()
    user.run("dev restart 1")
    assert user.pids() != pids and b"tickTime=1234" in four_letters("127.0.0.1", user.port, b"conf")
    assert user.run("shell get /kept") == "yes\n" and list(user.temporary.iterdir()) == [user.folder] == [folder]


def test_a_background_job_leaves_the_terminal_alone(user, cleanup):
    ours, theirs = pty.openpty()
    cleanup.callback(lambda: (os.close(ours), os.close(theirs)))
    script = f'exec 2>&0; set -m; "$0" dev --members 1 --port {user.port} & read; fg'
    shell = user.spawn("setsid", "--ctty", "bash", "-c", script, zoo_binary(), stdin=theirs)
    cleanup.callback(zoo_server, "dev", "quit", env=user.environment)
    user.reads("The ensemble is ready")
    os.write(ours, b"\nkill 1\n")
    user.reads("killed member 1")
    os.write(ours, b"\x03")
    assert shell.wait(WAIT_SECONDS_MAX) == 0 and not os.listdir(user.temporary)


@pytest.mark.root
def test_another_user_has_no_control(user):
    user.start("--members", "1")
    for uid, members in [(65534, 1), (0, 0)]:
        with socket.socket(socket.AF_UNIX) as control:
            name = f"\0zoo-server-dev/127.0.0.1:{user.port}"
            subprocess.run(["true"], user=uid, preexec_fn=lambda: control.connect(name), check=True)
            with contextlib.suppress(ConnectionError):
                control.sendall(b'{"verb": "Kill", "targets": ["All"]}')
        assert len(user.pids()) == members


def test_errors_say_what_to_do_and_leave_nothing(user):
    start = f"dev --port {user.port}"
    for port in ports(user.port)[2::3]:
        with socket.create_server(("127.0.0.1", port)):
            error = user.run(start, code=1)
        assert f"{port}: address already in use" in error and "--port" in error
    for line, code, error in [
        (f"{start} -D tickTime=soon", 2, "command line: tickTime"),
        (f"{start} -D zookeeper.admin.serverAddress=0.0.0.0", 2, "cannot set"),
        (f"{start} -D db.autocreate=false", 1, "initialize"),
        (f"{start} --server zk1", 2, "--port"),
        ("dev kill 1", 1, "runs no `zoo-server dev`"),
    ]:
        assert error in user.run(line, code), line
    assert not user.listening() and not os.listdir(user.temporary)
