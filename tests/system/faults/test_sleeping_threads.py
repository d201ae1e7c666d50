"""Threads without work stay asleep, miss nothing meanwhile, and hold nothing after a kill."""

import contextlib
import os
import re
import signal
import socket
import time
from pathlib import Path

import pytest

from tests.system.lib.client import NO_NODE, OK, SESSION_MS, Client
from tests.system.lib.frames import Op, path_watch, set_data_body
from tests.system.lib.servers import thread_keys
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for

pytestmark = pytest.mark.system

SHARDS = 8
CONFIG = {"forceSync": "no", "preAllocSize": 8192, "maxSessionTimeout": SESSION_MS} | thread_keys(SHARDS)
TICKS_PER_SECOND = 2
IO_URING_ENTER, NO_IOWAIT = "426", 1 << 7


def of_threads(server, file):
    for thread in Path(f"/proc/{server.pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # helper threads end
            yield (thread / file).read_text()


def sleeps_of_shards(server):
    return sum(int(re.search(r"\nvoluntary\w+:\s(\d+)", text)[1]) for text in of_threads(server, "status") if "zoo-shard" in text)


@pytest.fixture
def clients(start_server):
    """A server, and one client on each of its shards."""
    server = start_server(CONFIG)
    clients = [Client(server) for _ in range(SHARDS)]
    assert clients[0].create("/a").err == OK
    return server, *clients


@pytest.mark.fallback
@pytest.mark.parametrize("watched", [[], ["/other"]], ids=["no_watch", "other_watch"])
def test_a_write_wakes_no_idle_shard_but_all_can_read_it(clients, watched):
    server, writer, *readers = clients
    assert all(reader.ask(Op.EXISTS, path_watch(path, True)).err == NO_NODE for reader in readers for path in watched)
    writes, before, begin = 1200, sleeps_of_shards(server), time.monotonic()  # more than an inbox holds
    for _ in range(writes):
        assert writer.set("/a", b"").err == OK
    sleeps = sleeps_of_shards(server) - before - SHARDS * TICKS_PER_SECOND * (time.monotonic() - begin)
    assert sleeps < 2.5 * writes, "only the writer's shard waits for the request and for the commit"
    for number, reader in enumerate(readers * 20):
        assert writer.set("/a", b"%d" % number).err == OK
        assert reader.get("/a").data == b"%d" % number


def test_the_first_watch_of_a_shard_races_with_a_write(clients):
    _, writer, *watchers = clients
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    for number, watcher in enumerate(watchers * 100):
        writer.push(Op.SET_DATA, set_data_body("/a", value := b"<%d>" % number, -1))
        has_seen = value in watcher.ask(Op.GET_DATA, path_watch("/a", True)).body
        assert writer.take().err == OK and (not has_seen or writer.set("/a", b"").err == OK)
        assert watcher.decode(watcher.receive(WAIT_SECONDS_MAX)) is None and watcher.events.pop().path == "/a"
        assert time.monotonic() < deadline, "the events wait for the shards' ticks"


def test_a_further_watch_of_a_shard_races_with_a_write(clients):
    """The replica sees each shard's watched paths, and must see a new one in time."""
    _, writer, *watchers = clients
    assert [watcher.ask(Op.EXISTS, path_watch("/never", True)).err for watcher in watchers] == [NO_NODE] * len(watchers)
    test_the_first_watch_of_a_shard_races_with_a_write(clients)


def test_no_idle_thread_counts_as_io_wait(start_server):
    server = start_server({"preAllocSize": 8192})
    assert Client(server).create("/a").err == OK

    def is_idle():
        calls = [text.split() for text in of_threads(server, "syscall")]
        # The kernel's workers repeat the call that has created them, with no stack.
        return not any(
            call[0] == "running" or call[0] == IO_URING_ENTER and int(call[7], 0) and not int(call[4], 0) & NO_IOWAIT for call in calls
        )

    wait_for("the log is prepared", lambda: len(list(Path(server.data_folder).glob("zoo-1/log.*"))) > 1)
    wait_for("no thread waits for I/O", lambda: all(is_idle() for _ in range(50)))


def test_the_port_is_free_as_soon_as_a_killed_server_is_gone(start_server):
    server = start_server({"preAllocSize": 8192})
    for _ in range(3):
        assert Client(server).exists("/")
        pid = server.pid
        server.send_signal(signal.SIGKILL)
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        socket.create_server((server.host, server.port)).close()
        server.kill()
        server.start()
