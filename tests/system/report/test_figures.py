"""The figures of `zoo-server bench` must agree with what the server has answered."""

import json
import os
import re
import signal
import socket
import subprocess
import threading
import time
from contextlib import suppress

import pytest

from tests.system.lib.bench import bench, writes
from tests.system.lib.client import Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import Op
from tests.system.lib.maven import class_path
from tests.system.lib.servers import spawn_child, zoo_binary
from tests.system.lib.wait import wait_for

pytestmark = pytest.mark.system

LONE = ["--connections", "1", "--outstanding", "1", "--keys", "1", "--warm-up", "0"]


@pytest.fixture
def proxy(server, cleanup):
    """Returns the address of a proxy that passes each piece of the requests through `send(sink, data)`."""

    def copy(source, sink, send):
        with suppress(OSError):
            while data := source.recv(1 << 16):
                send(sink, data)
            sink.shutdown(socket.SHUT_WR)

    def accept(listener, send):
        with suppress(OSError):
            while near := cleanup.enter_context(listener.accept()[0]):
                far = cleanup.enter_context(socket.create_connection((server.host, server.port)))
                for ends in (near, far, send), (far, near, socket.socket.sendall):
                    threading.Thread(target=copy, args=ends, daemon=True).start()

    def start(send):
        listener = cleanup.enter_context(socket.create_server((server.host, 0)))
        cleanup.callback(listener.shutdown, socket.SHUT_RDWR)
        threading.Thread(target=accept, args=(listener, send), daemon=True).start()
        return f"{server.host}:{listener.getsockname()[1]}"

    return start


@pytest.fixture
def slow_writes(proxy):
    """Returns the address of a proxy that delays each setData by so many seconds, and all that follows it."""

    def start(seconds):
        def send(sink, data):
            if int.from_bytes(data[8:12]) == Op.SET_DATA:
                time.sleep(seconds)
            sink.sendall(data)

        return proxy(send)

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


def test_a_wait_for_a_lock_beyond_the_end_shows(server, proxy):
    delays = iter([2.5])

    def send(sink, data):
        if int.from_bytes(data[8:12]) == Op.DELETE:
            time.sleep(next(delays, 0))
        sink.sendall(data)

    done = zoo_server("bench", "lock", "--connections", "8", "--warm-up", "0", "--duration", "2s", "--server", proxy(send), "--json")
    run = json.loads(done.stdout)
    assert done.returncode == 0 and run["operations"] == 8 and run["latency_us"]["max"] >= 2.5e6, done


def test_an_interrupted_setup_deletes_only_what_it_has_begun(server):
    words = ["bench", "get", "--server", server.address, "--keys", "20000000"]
    with spawn_child([zoo_binary(), *words], stderr=subprocess.PIPE, text=True) as load:
        wait_for("the first znodes", lambda: int(server.mntr()["zk_znode_count"]) > 100)
        load.send_signal(signal.SIGINT)
        said = load.communicate(timeout=60)[1]
    with Client(server) as client:
        assert load.returncode == 1 and "interrupted while creating" in said and not client.exists("/bench"), said
        assert client.last_zxid < 10_000_000


def test_a_distant_server_that_answers_everything_sustains_its_rate(proxy):
    def send(sink, data):
        # The writes are a second apart, so they stay in order.
        if int.from_bytes(data[8:12]) == Op.SET_DATA:
            threading.Timer(4, sink.sendall, [data]).start()
        else:
            sink.sendall(data)

    words = ["set", "--rate", "1", "--duration", "3s", "--warm-up", "0", "--connections", "3", "--keys", "1", "--json"]
    run = json.loads(zoo_server("bench", *words, "--server", proxy(send)).stdout)
    assert run["seconds"] >= 6 and (run["operations"], run["sustained"]) == (3, True), run


def test_unsent_requests_do_not_improve_the_percentiles(slow_writes, tmp_path):
    _, run = measure(tmp_path, slow_writes(2), "set", "--rate", "50k", "--duration", "1s")
    assert run["unsent"] > 40_000 and run["latency_us"]["p99"] >= 0.98 * run["by_operation"]["set"]["p99"]


def test_an_interrupted_sweep_fails_and_keeps_its_results(server, tmp_path):
    words = ["bench", "set", "--server", server.address, "--rate", "200,400", "--duration", "1h", "--warm-up", "0", "--json"]
    with spawn_child([zoo_binary(), *words], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as load:
        wait_for("the load writes", lambda: writes(server) > 10)
        load.send_signal(signal.SIGINT)
        result, said = load.communicate(timeout=60)
    assert load.returncode == 1 and "interrupted" in said and [run["sustained"] for run in json.loads(result)] == [False]
    assert not Client(server).exists("/bench")
    (tmp_path / "runs.json").write_text(result)
    done = zoo_server("bench", "report", "runs.json", "-o", "report.html", cwd=tmp_path)
    assert done.returncode == 2 and "interrupted before it had a result" in done.stderr, done


def test_stages_leave_out_what_came_before_the_measurement(server):
    bench([server], "set", "--duration", "500ms", "--warm-up", "0")
    run = bench([server], "delete", "--keys", 100, "--duration", "300ms", "--warm-up", "100ms", "--server-stages")
    assert run["server_stages"][server.address]["run"]["queue"]["cnt"] == run["operations"]


def test_an_interval_log_has_a_tag_for_each_operation(server, tmp_path):
    bench([server], "mix", "--write-percent", 50, "--duration", "500ms", "--warm-up", "0", "--hlog", tmp_path / "a.hlog")
    lines = [line for line in (tmp_path / "a.hlog").read_text().splitlines() if "HISTF" in line]
    assert {line.split(",")[0] if line.startswith("Tag=") else None for line in lines} == {None, "Tag=get", "Tag=set"}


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
