"""Apache's folder lacks a part, or has one that is nobody's data."""

import shutil
from pathlib import Path

import pytest

from tests.system.ensemble.writes import QUICK, check_serve, write
from tests.system.faults.test_known_losses import check_accepted, check_refused
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.takeover.apache import Host
from tests.system.takeover.folders import files, remove_all, serving, unused


@pytest.mark.parametrize("loss", ["every log", "a log in between"])
def test_a_start_refuses_what_the_check_refuses(release, place, cleanup, loss):
    Path(place, "log").mkdir()
    for run in range(3):
        with serving(release, place, {}) as apache, Client(apache) as client:
            assert client.create(f"/run-{run}").err == OK
    logs = files(place, "log")
    remove_all(logs if loss == "every log" else [files(place, "snapshot")[-1], logs[1]])
    server = Host("zoo", place)
    cleanup.callback(server.close)
    assert "initialize" in check_refused(server, "version-2")
    assert zoo_server("import", "--check", server.config_file).returncode == 1
    Path(server.data_folder, "initialize").touch()
    check_accepted(server)
    with Client(server) as client:
        assert client.exists("/run-0")


def test_the_empty_snapshot_of_an_upgrade_script_stops_nobody(release, place, new_ensemble):
    unused(release, place, {}, None)
    [empty] = files(place, "snapshot")
    ensemble = new_ensemble(config=QUICK)
    names = write(ensemble, ensemble.start(), "config")
    for identity in 2 * ensemble.ids:
        ensemble.stop(identity)
        shutil.copy(empty, Path(ensemble[identity].data_folder, "version-2"))
        ensemble.start([identity])
    check_serve(ensemble, ensemble.ids, names)
