"""The examples of `zoo-server bench` work with a server's defaults, and its errors name the key that is in the way."""

import os
import re

import pytest

from tests.system.lib.client import Client
from tests.system.lib.commands import zoo_server

DEFAULTS = {"4lw.commands.whitelist": None}
KINDS = [pytest.param("zoo", marks=pytest.mark.system), pytest.param("apache", marks=[pytest.mark.apache, pytest.mark.full])]


def run(server, line):
    keys = [] if line.startswith(("watch", "session")) else ["--keys", "4"]
    done = zoo_server("bench", *line.split(), "--server", server.address, "--duration", "500ms", "--warm-up", "0", *keys)
    return done.returncode, done.stdout + done.stderr


@pytest.mark.full
def test_every_example_works(start_server, tmp_path):
    server = start_server(DEFAULTS)
    examples = re.findall(r"^  zoo-server (bench .*?)(?:  |$)", zoo_server("bench", "--help").stdout + zoo_server("--help").stdout, re.M)
    assert len(examples) >= 11, examples
    for example in [*examples, "bench watch"]:
        line, _, file = example.partition(" > ")
        more = [] if re.search("report|--prepare-only|--print-load", line) else ["--duration", "2s", "--warm-up", "0"]
        done = zoo_server(*line.split(), *more, cwd=tmp_path, env=os.environ | {"ZOO_CONNECT": server.address})
        assert done.returncode == 0, done
        if file:
            (tmp_path / file).write_text(done.stdout)


@pytest.mark.parametrize("kind", KINDS)
def test_errors_name_the_default_limits(start_server, kind):
    server = start_server(DEFAULTS, kind)
    code, said = run(server, "get --connections 1 --server-stages")
    assert code == 0 and "add mntr to the server's 4lw.commands.whitelist" in said and f"Server {server.address}: 3." in said, said
    # The first fails while it creates the znodes, and the second while it measures.
    for line in "set --data 1100000 --connections 4", "multi --data 110000 --connections 1 --outstanding 1":
        code, said = run(server, line)
        assert code == 1 and "jute.maxbuffer" in said and "maxClientCnxns" not in said, said
        with Client(server) as client:
            assert not client.exists("/bench"), "the next attempt would be refused"
    # With 60, only the control connection is too much.
    for line in "get --connections 60", "watch --watchers 200":
        code, said = run(server, line)
        assert code == 1 and "maxClientCnxns" in said and f"lower {line.split()[1]}" in said, said


@pytest.mark.parametrize("kind", KINDS)
def test_errors_name_a_required_login(start_server, kind):
    code, said = run(start_server({"enforce.auth.enabled": "true", "enforce.auth.schemes": "digest"}, kind), "get --connections 1")
    assert code == 1 and "enforce.auth.enabled" in said, said


@pytest.mark.system
def test_a_session_without_its_znode_does_not_count(start_server):
    server = start_server({"enforceQuota": "true"})
    # The quota has room for the root, the run's own znode and one parent.
    for line in "create /bench", "setquota -N 3 /bench":
        assert zoo_server("shell", "-server", server.address, *line.split()).returncode == 0
    code, said = run(server, "session --connections 1 --reuse")
    assert code == 1 and said.startswith("session: 0 operations") and "enforceQuota" in said, said
