"""Load files, goals and comparisons of `zoo-server bench`, and runs that lose a member."""

import json
import subprocess

import pytest

from tests.system.lib.bench import bench, writes
from tests.system.lib.client import Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.ensemble import Ensemble
from tests.system.lib.servers import spawn_child, zoo_binary
from tests.system.lib.wait import wait_for

pytestmark = pytest.mark.system

EVERYTHING = """\
rate = 400
connections = 3
depth = 4
path_bytes = 70

[[znodes]]
count = 50
bytes = 2000
values = "shards"
multi_ops = 3
weights = { get = 30, set = 10, exists = 5, multi = 5, create = 10, delete = 5, ephemeral = 10 }

[[znodes]]
count = 2
bytes = 0
list_length = 20
name_bytes = 30
weights = { children = 10 }

[[znodes]]
count = 5
clients = 2
weights = { watch = 5, lock = 4, election = 2, session = 2, connect = 2 }
"""
SHORT = ["--duration", "300ms", "--warm-up", "0"]


def names(server):
    with Client(server) as client:
        return sorted(client.children("/"))


@pytest.mark.parametrize("kind", ["zoo", pytest.param("apache", marks=pytest.mark.apache)])
def test_a_file_mixes_all_tasks_by_their_weights(start_server, kind, tmp_path):
    server = start_server({}, kind)
    (tmp_path / "all.toml").write_text(EVERYTHING)
    run = bench([server], "--load", tmp_path / "all.toml", "--duration", "5s", "--warm-up", "0")
    counts = {name: op["operations"] for name, op in run["by_operation"].items()}
    assert (run["workload"], run["options"]["rate"], run["options"]["values"]) == ("all", 400, "opaque, shards")
    # On a busy machine, the recipes may fall behind.
    for name, due in {"lock": 80, "election": 40, "session": 40, "event": 200}.items():
        assert 0 < counts[name] <= due + 2, counts
    assert counts["get"] / counts["exists"] == pytest.approx(6, rel=0.4) and counts["multi"] > 0, counts
    assert names(server) == ["zookeeper"]


def test_the_znodes_have_the_shape_of_the_file(server, tmp_path):
    (tmp_path / "all.toml").write_text(EVERYTHING)
    bench([server], "--load", tmp_path / "all.toml", "--prepare-only")
    with Client(server) as client:
        paths = sorted(f"/bench/d/d/d/{name}" for name in client.children("/bench/d/d/d"))
        assert len(paths) == 57 and {len(path) for path in paths} == {70}
        assert [len(name) for name in client.children(paths[0])] == [30] * 20
        assert len(client.get(paths[-1]).data) == 2000 and b'"replicas"' in client.get(paths[-1]).data


@pytest.mark.parametrize("workload", ["kafka", "pulsar", "solr", "clickhouse", "list-mix"])
def test_a_printed_load_is_the_same_load(server, tmp_path, workload):
    (tmp_path / "load.toml").write_text(zoo_server("bench", workload, "--print-load").stdout)
    named, printed = (bench([server], *words, "--rate", "1k", *SHORT) for words in ([workload], ["--load", tmp_path / "load.toml"]))
    assert named["load"] | {"rate": None} == printed["load"] | {"rate": None}
    assert names(server) == ["zookeeper"]


def test_a_bad_file_names_its_line_and_creates_nothing(server, tmp_path):
    (tmp_path / "bad.toml").write_text(EVERYTHING.replace("name_bytes", "namebytes"))
    before = server.mntr()["zk_op_count_create_session"]
    done = zoo_server("bench", "--load", tmp_path / "bad.toml", "--server", server.address)
    assert done.returncode == 2 and "bad.toml: line 17: unknown field `namebytes`" in done.stderr, done
    assert server.mntr()["zk_op_count_create_session"] == before


def test_a_goal_finds_the_rate_that_a_limit_allows(start_server):
    server = start_server({"zoo.limit.1": "ip:127.0.0.1 requests=1500"})
    words = ["get", "--keys", "5", "--connections", "2", "--goal", "p50=1s", "--duration", "1s", "--warm-up", "1s", "--json"]
    done = zoo_server("bench", *words, "--server", server.address, timeout=300)
    runs = json.loads(done.stdout)
    rates = [run["options"]["rate"] for run in runs]
    best = max(rate for rate, run in zip(rates, runs, strict=True) if run["goal"]["met"])
    assert done.returncode == 0 and best < 3000 and f"Highest rate that meets p50=1s: {best:,.0f} /s." in done.stderr, done.stderr
    for index, run in enumerate(runs):
        assert run["sustained"] or all(later < rates[index] for later in rates[index + 1 :]), rates
    assert names(server) == ["zookeeper"]


def test_a_slower_server_is_found_in_turns(server, start_server, tmp_path):
    slow = start_server({"zoo.limit.1": "ip:127.0.0.1 requests=100"})
    words = ["get", "--keys", "1", "--connections", "2", "--outstanding", "8", "--duration", "500ms", "--warm-up", "1s"]
    runs = bench([server], *words, "--against", slow.address)
    order = [server, slow, slow, server, server, slow]
    assert [(run["round"], run["servers"]) for run in runs] == [(index // 2, [each.address]) for index, each in enumerate(order)]
    assert names(server) == names(slow) == ["zookeeper"]
    # The verdicts must not depend on this machine's noise.
    for each in server, slow:
        own = [run for run in runs if run["servers"] == [each.address]]
        best = max(run["per_second"] for run in own)
        for run in own:
            run["per_second"] = best
    for name, chosen in {"both": order, "fast": [server], "slow": [slow]}.items():
        (tmp_path / name).write_text(json.dumps([run for run, each in zip(runs, order, strict=True) if each in chosen]))
    for files, code, verdict in (["both"], 1, "slower"), (["slow", "fast"], 0, "faster"), (["fast", "fast"], 0, "within_noise"):
        done = zoo_server("bench", "compare", *files, "--json", cwd=tmp_path)
        assert (done.returncode, [pair["verdict"] for pair in json.loads(done.stdout)["pairs"]]) == (code, [verdict]), done


def test_compare_passes_nothing_that_it_cannot_judge(server, tmp_path):
    for name, connections in ("one", 1), ("two", 2):
        (tmp_path / name).write_text(json.dumps(bench([server], "get", "--connections", connections, *SHORT)))
    for other, advice in ("one", "more --rounds"), ("two", "differ in: connections"):
        done = zoo_server("bench", "compare", "one", other, cwd=tmp_path)
        assert done.returncode == 2 and advice in done.stderr, done


@pytest.mark.parametrize("victim", ["leader", "follower"])
def test_a_run_survives_the_loss_of_a_member(victim):
    with Ensemble(["zoo"] * 3) as ensemble:
        ensemble.start()
        leader = ensemble.leader()
        order = sorted(ensemble.members, key=lambda identity: (identity == leader) != (victim == "leader"))
        members = [ensemble[identity] for identity in order]
        words = ["mix", "--write-percent", "50", "--connections", "6", "--rate", "200", "--warm-up", "0"]
        command = [zoo_binary(), "bench", *words, "--duration", "4s", "--server", ",".join(each.address for each in members)]
        with spawn_child(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as load:
            wait_for("the load writes", lambda: writes(members[0]) > 0)
            ensemble.kill(order[0])
            said = load.communicate(timeout=120)[0]
        assert load.returncode == 1 and "connections lost" in said and "zoo-server bench:" not in said, said
        ensemble.wait_settled()
        assert names(ensemble[ensemble.leader()]) == ["zookeeper"]
        run = bench(members, *words, "--duration", "300ms")
        assert run["servers"] == [each.address for each in members[1:]] and members[0].address in run["warnings"][0]
