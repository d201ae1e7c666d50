"""`zoo-server bench model` describes what a server does, and tells nothing of its data."""

import tomllib

import pytest

from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import Op, path_watch, set_data_body
from tests.system.lib.models import assert_alike, counted, model, replayed

pytestmark = pytest.mark.system

LARGE = b'{"secret-value":"a state that repeats"},' * 250


def work(server):
    """Makes 200 creates, 600 sets, 100 deletes, 1,500 gets, 300 exists and 300 lists."""
    with Client(server) as client:
        assert client.create("/secret-name").err == OK
        paths = [f"/secret-name/with-a-rather-long-path-as-in-real-trees-{number:04}" for number in range(199)]
        for number, path in enumerate(paths):
            assert client.create(path, LARGE if number < 10 else b"secret-value").err == OK
        for number in range(300):
            requests = [(Op.SET_DATA, set_data_body(paths[number % 10], LARGE, -1))]
            requests += [(Op.SET_DATA, set_data_body(paths[20], b"secret-value", -1))]
            requests += [(Op.GET_DATA, path_watch(paths[(number + step) % 40], False)) for step in range(5)]
            requests += [(Op.EXISTS, path_watch(paths[0], False)), (Op.GET_CHILDREN2, path_watch("/secret-name", False))]
            for op, body in requests:
                client.push(op, body)
            assert all(client.take().err == OK for _ in requests)
        assert all(client.delete(path) == OK for path in paths[99:])


def test_the_model_repeats_the_shares_and_sizes(server, start_server, tmp_path):
    work(server)
    original = counted([server])
    text = model([server], server.data_folder)
    assert "secret" not in text and server.host not in text and "# Guessed:" in text
    assert counted([server])["cnt_write"] == original["cnt_write"], "it only reads"
    assert "segments" in [group.get("values") for group in tomllib.loads(text)["znodes"]]
    (tmp_path / "load.toml").write_text(text)
    assert_alike(original, replayed(start_server(), tmp_path / "load.toml", "3k"))


@pytest.mark.apache
def test_apache_gives_the_same_model(server, start_server):
    def percentages(server):
        work(server)
        groups = tomllib.loads(model([server], server.data_folder))["znodes"]
        # Before 3.10, Apache cannot tell an `exists` from some lists.
        kinds = (["get"], ["exists", "children"], ["set"], ["create"], ["delete"])
        return [sum(group.get("weights", {}).get(task, 0) for group in groups for task in tasks) for tasks in kinds]

    assert percentages(start_server({}, "apache")) == pytest.approx(percentages(server), rel=0.05)


def test_what_it_cannot_read_is_an_error(server, start_server, tmp_path):
    closed = start_server({"4lw.commands.whitelist": None})
    for asked, folder, advice in (closed, closed.data_folder, "add mntr to"), (server, tmp_path, "name the server's dataLogDir"):
        done = zoo_server("bench", "model", folder, "--server", asked.address)
        assert done.returncode != 0 and advice in done.stderr and not done.stdout, done
