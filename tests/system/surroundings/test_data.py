"""What people do with a server's files. Each scenario runs with both servers: ours has Apache's outcome, or refuses to start
and names a command that gives it."""

import os
import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.system.lib import reconfig, releases
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.servers import JVM_FLAGS
from tests.system.lib.wait import wait_for

KINDS = ["zoo", pytest.param("apache", marks=pytest.mark.apache)]
SMALL = {"preAllocSize": 64}


def outcome(server):
    """Starts the server."""
    server.spawn()
    server.may_exit = True
    wait_for("the server serves or ends", lambda: not server.alive() or server.serves())
    if not server.alive():
        assert server.wait_ended() != 0
        return "refused"
    with Client(server) as client:
        found = "current" if client.get("/newest").err == OK else "outdated" if client.get("/old").err == OK else "empty"
    server.stop()
    return found


def create(server, path):
    server.start()
    with Client(server) as client:
        assert client.create(path).err == OK
    server.stop()


def shell(script):
    """The script runs in the folder that has `data`, and perhaps `log`."""
    return lambda server: subprocess.run(["sh", "-ec", script], cwd=server.folder, check=True)


def command(*words):
    def run(server):
        done = zoo_server(*words, server.config_file)
        assert done.returncode == 0, done

    return run


class Scenario(NamedTuple):
    habit: Callable
    apache: str
    advice: str | None = None  # what our server says if only it refuses
    remedy: Callable | None = None
    has_log_folder: bool = False
    autocreate: bool = True


RESET = {"apache": "empty", "advice": "zoo-server discard", "remedy": command("discard")}
SCENARIOS = {
    "reset": Scenario(shell("rm -r data/version-2"), **RESET),
    "reset of the files": Scenario(shell("rm data/version-2/* log/version-2/*"), **RESET, has_log_folder=True),
    "reset of logs and snapshots": Scenario(shell("rm -f data/version-2/log.* data/version-2/snapshot.*"), **RESET),
    "reset of dataDir and the log's files": Scenario(shell("rm -r data/* log/version-2"), **RESET, has_log_folder=True),
    "reset of everything": Scenario(shell("rm -r data/*"), "empty"),
    "provisioning": Scenario(shell("mkdir -p data/version-2 log/version-2"), "current", has_log_folder=True),
    "missing volume": Scenario(shell("mv data volume; mkdir data"), "refused", autocreate=False),
    "missing log volume": Scenario(shell("mv log volume; mkdir log"), "refused", has_log_folder=True, autocreate=False),
    "present volume": Scenario(shell("true"), "current", autocreate=False),
    "copy of dataDir": Scenario(shell("mv data old; cp -a old data"), "current"),
    "copy of version-2": Scenario(
        shell("mv data old; mkdir data; cp -a old/version-2 data"),
        "current",
        "a copy of version-2 does not contain it",
        shell("cp -a old/zoo-1 data"),
    ),
}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("name", SCENARIOS)
def test_habit(new_server, name, kind):
    scenario, server = SCENARIOS[name], new_server(SMALL, kind)
    if scenario.has_log_folder:
        server.keys["dataLogDir"] = f"{server.folder}/log"
    create(server, "/newest")
    scenario.habit(server)
    if not scenario.autocreate:
        server.keys["datadir.autocreate"] = "false"
    if kind == "zoo" and scenario.advice:
        assert outcome(server) == "refused" and scenario.advice in server.log(server.log_start)
        scenario.remedy(server)
    assert outcome(server) == scenario.apache
    if scenario.apache == "refused":
        assert not os.listdir(server.keys.get("dataLogDir", server.data_folder)), "the mount point stays empty"


@pytest.mark.apache
@pytest.mark.parametrize("has_log_folder", [False, pytest.param(True, marks=pytest.mark.full)])
@pytest.mark.parametrize(
    "release", ["debian", *(pytest.param(it, marks=[pytest.mark.full, pytest.mark.maven]) for it in releases.VERSIONS)]
)
def test_rollback(new_server, tmp_path, release, has_log_folder):
    """Apache starts only after an export, also with the flag that is the usual answer to its error."""
    keys = SMALL | {"dataDir": tmp_path / "data"} | ({"dataLogDir": tmp_path / "log"} if has_log_folder else {})
    apache, ours = new_server(keys, releases.fetch(release).kind), new_server(keys)
    create(apache, "/old")
    shutil.copytree(tmp_path / "data", tmp_path / "before")
    create(ours, "/newest")
    assert outcome(apache) == "refused"
    apache.jvm_flags = [*JVM_FLAGS, "-Dzookeeper.snapshot.trust.empty=true"]
    assert outcome(apache) == "refused"
    # A backup job that deletes nothing has the old files beside the guard.
    shutil.copytree(tmp_path / "data/version-2", tmp_path / "before/version-2", dirs_exist_ok=True)
    assert outcome(new_server(keys | {"dataDir": tmp_path / "before"}, releases.fetch(release).kind)) == "refused"
    command("export")(ours)
    assert outcome(apache) == "current"
    # zoo-1 may be outdated by now.
    folders = [folder.rename(folder.with_name("reset")) for folder in tmp_path.glob("[dl]*/version-2")]
    assert outcome(ours) == "refused"
    for folder in folders:
        folder.rename(folder.with_name("version-2"))
    assert outcome(ours) == "current"


@pytest.mark.apache
def test_a_start_beside_a_running_apache_is_refused(start_server, new_server):
    """It has another port, as in a second container."""
    apache = start_server(SMALL, "apache")
    ours, client = new_server({"dataDir": apache.data_folder}), Client(apache)
    assert client.create("/old").err == OK
    assert outcome(ours) == "refused" and "stop Apache ZooKeeper first" in ours.log()
    assert client.create("/newest").err == OK
    apache.kill()
    assert outcome(ours) == "current"


@pytest.mark.parametrize("kind", KINDS)
def test_search_of_the_dynamic_file(new_ensemble, kind):
    """Manifests add a member again if its file does not mention it."""
    ensemble = new_ensemble([kind] * 3, config=reconfig.CONFIG | {"standaloneEnabled": "false"})
    leader = ensemble.start()
    removed = next(identity for identity in ensemble.ids if identity != leader)
    reconfig.reconfig(ensemble, leaving=[removed], through=leader)
    listed = [line for line in reconfig.shown(ensemble, leader).splitlines() if line.startswith("server.")]

    def own_file():
        named = re.search("(?m)^dynamicConfigFile=(.*)", Path(ensemble[removed].config_file).read_text())
        return named and Path(named[1]).read_text()

    wait_for(lambda: f"the file lists the others:\n{own_file()}", lambda: own_file() == "\n".join(listed))
    if kind == "zoo":
        ensemble.stop(removed)
        ensemble[removed].start()
