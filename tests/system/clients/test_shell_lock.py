"""`zoo-server shell lock` never lets two commands run at once."""

import os
import pty
import signal
import subprocess
import threading

import pytest

from tests.system.lib import curator
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.servers import JVM_FLAGS, zoo_binary
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for

# A command whose children leave its process group, and lose their parent or their environment. It prints a line once all
# run, and its output ends with them.
FAMILY = [
    "timeout",
    "600",
    "sh",
    "-c",
    'tail -f /dev/null & (setsid tail -f /dev/null &); setsid env -i sh -c "echo $ZOO_LOCK_PATH; exec tail -f /dev/null" & wait',
]


@pytest.fixture
def server(kind, start_server):
    return start_server({"tickTime": 200, "maxSessionTimeout": 60_000}, kind)


@pytest.fixture
def hold(server, cleanup):
    def start(command, timeout_ms=30_000):
        words = [zoo_binary(), "shell", "-q", "-timeout", str(timeout_ms), "-server", server.address, "lock", "/locks/a", "--", *command]
        process = cleanup.enter_context(
            subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, start_new_session=True)
        )
        cleanup.callback(process.kill)
        return process, process.stdout.readline().strip()

    return start


def lock(server, *words):
    return zoo_server("shell", "-q", "-server", server.address, "lock", "/locks/a", *words, input="input")


def ended(process):
    out, err = process.communicate(timeout=WAIT_SECONDS_MAX)
    return process.returncode, out + err


def test_exit_codes(server, hold):
    done = lock(server, "--", "sh", "-c", "cat; echo $0; exit 7", "--help")
    assert (done.returncode, done.stdout) == (7, "input--help\n")
    assert lock(server, "--", "/nonexistent").returncode == 127 and lock(server).returncode == 125
    holder, _ = hold(FAMILY)
    assert lock(server, "--wait", "200ms", "--", "echo", "ran").returncode == 124
    holder.terminate()
    assert ended(holder) == (143, "")
    tokens = zoo_server(
        "shell", "-q", "-server", server.address, input="lock /locks/a -wait 0 -- printenv ZOO_LOCK_TOKEN\n" * 2, check=True
    )
    first, second = map(int, tokens.stdout.split())
    assert first < second


def test_every_earlier_contender_is_awaited(server):
    """The names of kazoo, Curator, Go's client, Apache's recipe, and others"""
    client = Client(server)
    assert {client.create(path).err for path in ("/locks", "/locks/a", "/locks/a/0-no-contender")} == {OK}
    for prefix in "ff__lock__", "ff__rlock__", "_c_f-f-lock-", "_c_f-__WRIT__", "_c_ff-lock-", "x-72057594037927936-", "lock-9", "":
        err, path = client.create(f"/locks/a/{prefix}", flags=3)
        assert (err, lock(server, "--wait", "0", "--", "true").returncode, client.delete(path)) == (OK, 124, OK), prefix
    assert lock(server, "--wait", "0", "--", "true").returncode == 0 and client.children("/locks/a") == ["0-no-contender"]


@pytest.mark.kazoo
def test_kazoo_waits_for_the_shell(server, hold, cleanup):
    from kazoo.client import KazooClient

    kazoo = KazooClient(server.address)
    kazoo.start(WAIT_SECONDS_MAX)
    cleanup.callback(kazoo.stop)
    holder, _ = hold(FAMILY)
    assert not any(kind("/locks/a").acquire(blocking=False) for kind in (kazoo.Lock, kazoo.ReadLock, kazoo.WriteLock))
    holder.terminate()
    assert kazoo.Lock("/locks/a").acquire(timeout=WAIT_SECONDS_MAX)


def test_a_signal_ends_the_wait(server, hold, cleanup):
    hold(FAMILY)
    before = Client(server).children("/locks/a")
    words = [zoo_binary(), "shell", "--server", server.address, "lock", "/locks/a", "--", "echo", "ran"]
    waiter = cleanup.enter_context(subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True))
    cleanup.callback(waiter.kill)
    assert waiter.stderr.readline().startswith("Waiting")
    waiter.terminate()
    assert ended(waiter) == (143, "Interrupted.\n") and sorted(Client(server).children("/locks/a")) == sorted(before)


def test_the_command_does_not_outlive_the_lock(server, hold):
    holder, path = hold(FAMILY)
    assert Client(server).delete(path) == OK
    code, text = ended(holder)
    assert code == 125 and "was deleted" in text
    holder, _ = hold(FAMILY)
    holder.kill()
    ended(holder)


def test_a_daemon_outlives_a_command_that_ends_by_itself(hold, tmp_path):
    os.mkfifo(tmp_path / "go")
    holder, _ = hold(["sh", "-c", f"cat {tmp_path}/go & echo started"])
    assert holder.wait(WAIT_SECONDS_MAX) == 0
    with open(tmp_path / "go", "r+b", buffering=0) as go:
        go.write(b"alive\n")
        assert holder.stdout.readline() == "alive\n"


@pytest.mark.system
def test_a_silent_server_ends_the_command_with_both_signals(server, hold):
    holder, _ = hold(["sh", "-c", "trap 'echo warned' TERM; echo runs; while :; do tail -f /dev/null & wait; done"], timeout_ms=6000)
    server.pause()
    try:
        assert holder.stdout.read() == "warned\n"
    finally:
        os.kill(server.process.pid, signal.SIGCONT)
    code, text = ended(holder)
    assert code == 125 and "no leader has confirmed" in text


def test_the_command_can_read_the_terminal(server, cleanup):
    master, slave = pty.openpty()
    cleanup.callback(os.close, master)
    line = f"{zoo_binary()} shell -q -server {server.address} lock /a -- head -n 1 >/dev/null && read word && test $word = second"
    process = subprocess.Popen(["setsid", "--ctty", "--wait", "sh", "-c", line], stdin=slave, stdout=slave, stderr=slave)
    cleanup.callback(process.kill)
    os.close(slave)
    os.write(master, b"first\nsecond\n")
    assert process.wait(WAIT_SECONDS_MAX) == 0


@pytest.mark.full
@pytest.mark.socket_kill
def test_a_deposed_leader_does_not_confirm_the_lock(kind, new_ensemble, cleanup):
    """The followers elect at once, while the old leader still answers its clients."""
    ensemble = new_ensemble([kind] * 3, network="namespaces", config={"tickTime": 2000, "syncLimit": 10})
    leader = ensemble.start()
    others = [identity for identity in ensemble.ids if identity != leader]
    words = lambda identity, *command: [
        "shell",
        "-q",
        "-timeout",
        "6000",
        "-server",
        ensemble[identity].address,
        "lock",
        "/a",
        "--",
        *command,
    ]
    holder = cleanup.enter_context(
        subprocess.Popen(
            [zoo_binary(), *words(leader, "sh", "-c", "trap '' TERM; echo $$; exec tail -f /dev/null")], stdout=subprocess.PIPE, text=True
        )
    )
    cleanup.callback(holder.kill)
    first = int(holder.stdout.readline())
    ensemble.cut([leader], others)
    for identity in others:
        subprocess.run(
            ensemble.network.wrap(identity, ["ss", "--kill", "--tcp", "dst", ensemble[leader].host]), check=True, capture_output=True
        )
    ensemble.wait("a new leader", lambda: "leader" in [ensemble[identity].mode() for identity in others])
    assert zoo_server("shell", "-waitforconnection", *words(others[0], "test", "!", "-e", f"/proc/{first}/cwd")[1:]).returncode == 0


@pytest.mark.curator
@pytest.mark.parametrize(
    "kind, kills", [("zoo", 2), pytest.param("zoo", 10, marks=pytest.mark.full), pytest.param("apache", 2, marks=pytest.mark.full)]
)
def test_curator_is_excluded_while_leaders_are_killed(kind, new_ensemble, cleanup, tmp_path, kills):
    ensemble, log, codes, is_over = new_ensemble([kind] * 3), tmp_path / "log", [], threading.Event()
    ensemble.start()
    log.touch()
    servers = ",".join(member.address for member in ensemble.members.values())
    source = os.path.join(os.path.dirname(__file__), "Mutex.java")
    java = subprocess.Popen(["java", *JVM_FLAGS, *curator.NO_LOOKUPS, "-cp", curator.CLASS_PATH, source, servers, "/lock", log])
    cleanup.callback(java.kill)

    def contend(name):
        work = f"echo enter {name} >>{log}; sleep 0.03; echo leave {name} >>{log}"
        while not is_over.is_set():
            done = zoo_server("shell", "-q", "-waitforconnection", "-server", servers, "lock", "/lock", "--", "sh", "-c", work)
            codes.append((done.returncode, done.stderr))

    def wait_for_all():
        seen = len(log.read_text())
        wait_for("each has had the lock", lambda: all(f"leave {name}" in log.read_text()[seen:] for name in ("curator", "one", "two")))

    threads = [threading.Thread(target=contend, args=(name,), daemon=True) for name in ("one", "two")]
    cleanup.callback(is_over.set)
    for thread in threads:
        thread.start()
    for _ in range(kills):
        wait_for_all()
        leader = ensemble.wait_settled()
        ensemble.kill(leader)
        wait_for_all()
        ensemble.start([leader])
    is_over.set()
    for thread in threads:
        thread.join()
    lines = log.read_text().splitlines()
    assert all(first.replace("enter", "leave") == second != first for first, second in zip(lines[::2], lines[1::2])), lines
    assert set(codes) == {(0, "")}
