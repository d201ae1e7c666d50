"""The figures of `zoo-server bench` must agree with what the server has answered."""

import json
import os
import re
import socket
import subprocess
import threading
import time
from contextlib import suppress

import pytest

from tests.system.lib.bench import bench, writes
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import Op
from tests.system.lib.maven import class_path

pytestmark = pytest.mark.system

LONE = ["--connections", "1", "--outstanding", "1", "--keys", "1", "--warm-up", "0"]


@pytest.fixture
def slow_writes(server, cleanup):
    """Returns the address of a proxy that delays each setData by so many seconds."""

    def copy(source, sink, seconds):
        with suppress(OSError):
            while data := source.recv(1 << 16):
                if int.from_bytes(data[8:12]) == Op.SET_DATA:
                    time.sleep(seconds)
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)

    def accept(listener, seconds):
        with suppress(OSError):
            while near := cleanup.enter_context(listener.accept()[0]):
                far = cleanup.enter_context(socket.create_connection((server.host, server.port)))
                for ends in (near, far, seconds), (far, near, 0):
                    threading.Thread(target=copy, args=ends, daemon=True).start()

    def start(seconds):
        listener = cleanup.enter_context(socket.create_server((server.host, 0)))
        cleanup.callback(listener.shutdown, socket.SHUT_RDWR)
        threading.Thread(target=accept, args=(listener, seconds), daemon=True).start()
        return f"{server.host}:{listener.getsockname()[1]}"

    return start


def measure(folder, address, *words):
    lone = ["--warm-up", "0"] if "watch" in words else LONE
    done = zoo_server("bench", *words, *lone, "--server", address, "--json", cwd=folder)
    assert done.returncode == 0, done
    return done.stderr, json.loads(done.stdout)


def test_only_answered_requests_count(server, slow_writes, tmp_path):
    text, run = measure(tmp_path, slow_writes(0.02), "set", "--rate", "2k", "--duration", "2s", "--hgrm", "run")
    in_table = re.search(r"^set +(\S+)", text, re.M)[1]
    in_file = re.search(r"Total count += +(\d+)", (tmp_path / "run.hgrm").read_text())[1]
    assert {run["operations"], run["by_operation"]["set"]["operations"], int(in_table), int(in_file)} == {writes(server)}
    assert run["operations"] + run["unsent"] == 4000
    assert run["sustained"] is False and "not sustained" in text


@pytest.mark.parametrize("words", [["set"], ["watch", "--watchers", "1"]], ids=["set", "watch"])
def test_a_stall_beyond_the_end_shows(slow_writes, tmp_path, words):
    _, run = measure(tmp_path, slow_writes(2.5), *words, "--duration", "2s")
    assert run["operations"] == 1 and run["seconds"] >= 2.5 and run["latency_us"]["max"] >= 2.5e6


def test_a_sweep_names_the_highest_sustained_rate(server, tmp_path):
    # The low rates allow 20 s for their only request.
    text, runs = measure(tmp_path, server.address, "get", "--rate", "0.1,900M,0.05", "--duration", "1s", "--keep-znodes", "--hgrm", "run")
    assert [(run["options"]["rate"], run["sustained"]) for run in runs] == [(0.1, True), (9e8, False), (0.05, True)]
    assert text.endswith("Highest sustained rate: 0.1 /s.\n") and re.search(r"^900,000,000 .* no .* #+$", text, re.M), text
    assert abs(runs[1]["operations"] + runs[1]["unsent"] - 9e8) <= 1
    assert len(list(tmp_path.glob("run-*.hgrm"))) == 3


def test_a_result_has_versions_and_machines(server, tmp_path):
    text, run = measure(tmp_path, server.address, "get", "--duration", "100ms")
    [found] = run["environment"]["servers"]
    assert (found["version"], found["mode"]) == (server.mntr()["zk_version"], "standalone") and found["version"] in text
    for machine in found["machine"], run["environment"]["machine"]:
        assert os.uname().release in machine and machine in text


@pytest.mark.maven
@pytest.mark.full
def test_java_merges_two_interval_logs(server, tmp_path):
    logs, merged = [tmp_path / "a.hlog", tmp_path / "b.hlog"], tmp_path / "all.hlog"
    few = ["--duration", "1500ms", "--warm-up", "100ms", "--keys", 10, "--connections", 2, "--outstanding", 2]
    runs = [
        bench([server], "mix", *few, "--threads", 2, "--hlog", logs[0]),
        *bench([server], "get", *few, "--rate", "100,9M", "--hlog", logs[1]),
    ]
    merged.write_text("".join(log.read_text() for log in reversed(logs)))
    java = ["java", "-cp", class_path("org.hdrhistogram:HdrHistogram:2.2.2"), "org.HdrHistogram.HistogramLogProcessor"]
    said = subprocess.check_output([*java, "-i", merged], text=True)
    longest_ms, count = re.search(r"Max += +([\d.]+), Total count += +(\d+)", said).groups()
    assert int(count) == sum(run["operations"] for run in runs)
    assert float(longest_ms) * 1000 == pytest.approx(max(op["max"] for run in runs for op in run["by_operation"].values()), abs=1)
