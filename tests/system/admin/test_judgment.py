"""The probes, `zoo-server status`, `mntr`, the console, the metrics and the alerts agree about a real server."""

import os
import re
import signal
from pathlib import Path

import pytest

from tests.system.admin.alerts import check_alerts, scenario
from tests.system.admin.stalls import SHORT_TICKS
from tests.system.lib.client import OK, SYSTEM_ERROR, Client
from tests.system.lib.commands import client_port_status, status, zoo_server
from tests.system.lib.disks import SMALL_SEGMENTS, Promises, fill, frozen_file_system, give_room
from tests.system.lib.frames import Op, multi_body, path_version, set_data_body
from tests.system.lib.wait import wait_for
from tests.system.lib.web import admin_address, admin_keys, fetch

pytestmark = pytest.mark.prometheus

# A slow sync on a busy machine must not cause a warning.
KEYS = {"fsync.warningthresholdms": 600_000}
LEVELS = ("healthy", "degraded", "unavailable")
COLORS = ("healthy", "degraded", "critical")
RED = {"ZooServerUnavailable", "ZooEnsembleUnavailable"}


def overview(server):
    return fetch(server, "/console/api/overview", headers={"X-Zoo-Console": "1"}).json().get("state")


def samples(server):
    """The series of one scrape that describe the server's health, as Prometheus would store them."""
    found = re.findall(
        r"(?m)^(zoo_(?:health|role|build|voters|backup|scrub|memory_quota)\w*|leader_uptime|synced_followers)(?:\{(.*)\})? (\S+)$",
        fetch(server, "/metrics").body.decode(),
    )
    return {f'{name}{{{labels}job="zoo",instance="{server.port}"}}': float(value) for name, labels, value in [("up", "", 1), *found]}


def levels(server):
    """The level that each interface gives this server."""
    probe, console = fetch(server, "/health/ready"), overview(server)
    (metric,) = (value for name, value in samples(server).items() if name.startswith("zoo_health_level"))
    assert (probe.status == 503) == (probe.json()["level"] == "unavailable"), probe
    return {
        "probe": probe.json()["level"],
        "admin port": status(admin_address(server), options=["--alone"])["verdict"],
        "client port": client_port_status(server)["verdict"],
        "mntr": LEVELS[int(server.mntr()["zk_health_level"])],
        "console": console and LEVELS[COLORS.index(next(card["level"] for card in console["members"] if card["isSelf"]))],
        "metrics": LEVELS[int(metric)],
    }


def expect(server, level, state, alerts, others=()):
    """Waits until all interfaces give this level. Checks that exactly `alerts` fire if the servers stay as they are."""
    seen = []

    def agree():
        seen[:] = levels(server), fetch(server, "/health/ready").json()
        if set(seen[0].values()) != {level} or seen[1]["state"] != state:
            return None
        scrape = {name: value for each in (server, *others) for name, value in samples(each).items()}
        return fetch(server, "/health/ready").json()["state"] == state and scrape

    scrape = wait_for(lambda: f"{server.name} is {level} and {state} everywhere: {seen}", agree, every=0.1)
    check_alerts(scenario(state, [scrape] * 12, {11: alerts}))
    return seen[1]


def write(client):
    client.push(Op.SET_DATA, set_data_body("/", b"x", -1))


@pytest.mark.fault_injection
def test_a_sync_that_hangs(start_admin):
    """The server is live, but not ready while a sync hangs."""
    server = start_admin(SHORT_TICKS, environment={"ZOO_FAULT": "hang:40"})
    client = Client(server)

    def hangs():
        write(client)
        return (probe := fetch(server, "/health/ready")).json()["state"] == "disk_hanging" and probe

    assert wait_for("the disk hangs", hangs).status == 503 and fetch(server, "/health/live").status == 200
    wait_for("the server recovers", lambda: fetch(server, "/health/ready").status == 200)


@pytest.mark.ext4
def test_frozen_file_system(mount, start_admin):
    """A client port shows the fault even with the default whitelist."""
    disk = mount("ext4", megabytes=160)
    server = start_admin(KEYS | SHORT_TICKS | {"dataLogDir": f"{disk}/log"})
    client = Client(server, timeout_ms=40_000)
    expect(server, "healthy", "serving", ())
    with frozen_file_system(disk):
        write(client)
        health = expect(server, "unavailable", "disk_hanging", RED | {"ZooDiskHanging"})
        assert health["live"] and "kernel's log" in health["remedy"], health
        assert server.four_letters("srvr").endswith("\nHealth: disk_hanging\n")
        verdict = overview(server)["verdict"]
        assert (verdict["level"], verdict["title"], verdict["advice"]) == ("critical", "No writes", [health["remedy"]]), verdict
    expect(server, "healthy", "serving", ())


@pytest.mark.ext4
def test_a_file_system_that_freezes_beside_the_log(mount, start_admin, temp_folder):
    """The log's thread hangs while it puts a lost file back. The log itself has nothing to do, and is on a sound disk."""
    disk = mount("ext4", megabytes=160)
    server = start_admin(KEYS | SHORT_TICKS | SMALL_SEGMENTS | {"dataDir": f"{disk}/data", "dataLogDir": f"{temp_folder}/log"})
    assert Client(server, timeout_ms=40_000).create("/a").err == OK
    expect(server, "healthy", "serving", ())
    server.pause()
    Path(disk, "data/zoo-1/has-log").unlink()
    with frozen_file_system(disk):
        os.kill(server.pid, signal.SIGCONT)
        wait_for("the disk hangs", lambda: fetch(server, "/health/ready").json()["state"] == "disk_hanging")
    wait_for("the server recovers", lambda: fetch(server, "/health/ready").status == 200)


@pytest.mark.mounts
def test_full_disk(mount, start_admin):
    disk = mount("tmpfs", 96)
    server = start_admin(KEYS | SMALL_SEGMENTS | {"dataDir": f"{disk}/data"})
    client = Client(server)
    fill(disk)
    assert expect(server, "degraded", "serving", {"ZooDiskSpaceLow"})["warning_names"] in (["disk_low"], ["disk_full"])
    Promises().write_until_refused(client, 500_000)
    assert client.create("/more", bytes(500_000)).err == SYSTEM_ERROR
    expect(server, "unavailable", "disk_full", RED | {"ZooWritesRefused", "ZooDiskSpaceLow"})
    assert [fetch(server, f"/health/ready?allow={state}").status for state in ("disk_full", "memory_full")] == [200, 503]
    assert "Enlarge the volume" in zoo_server("status", "--timeout", "30s", "--server", server.address).stdout
    give_room(disk)
    expect(server, "healthy", "serving", ())


def test_full_memory(start_admin):
    server = start_admin(KEYS | SMALL_SEGMENTS | {"zoo.memory.quota": "4m", "jute.maxbuffer": 1_500_000})
    client = Client(server)
    assert all(client.create(f"/{number}", bytes(900_000)).err == OK for number in range(4))
    wait_for("`status` shows the use", lambda: " 85% " in zoo_server("status", "--server", server.address).stdout)
    assert expect(server, "healthy", "serving", {"ZooMemoryQuotaHigh"})["memory_quota"]["total"] == 4 << 20
    assert [client.create(f"/{number}", bytes(900_000)).err for number in (4, 5)] == [OK, SYSTEM_ERROR]
    expect(server, "unavailable", "memory_full", RED | {"ZooWritesRefused", "ZooMemoryHigh", "ZooMemoryQuotaHigh"})
    assert fetch(server, "/health/ready?allow=memory_full").status == 200
    assert client.set("/3", bytes(900_000)).err == OK
    assert client.ask(Op.MULTI, multi_body([(Op.DELETE, path_version(path, -1)) for path in ("/3", "/4")])).err == OK
    expect(server, "healthy", "serving", ())


@pytest.mark.ext4
def test_hanging_disks_in_an_ensemble(mount, new_ensemble):
    """One follower's disk degrades the ensemble. Those of both followers stop it, and so does the leader's."""
    # The members must stay in their roles, so that their health shows the disks alone.
    patient = {"initLimit": 600, "syncLimit": 600, "maxSessionTimeout": 600_000, "zoo.failover": "60s"}
    ensemble = new_ensemble(config=KEYS | SMALL_SEGMENTS | patient)
    members = list(ensemble.members.values())
    disks = {member: mount("ext4", megabytes=160) for member in members}
    for member in members:
        member.keys.update(admin_keys() | {"dataLogDir": f"{disks[member]}/log"})
    for member in members:
        member.keys["admin.console.members"] = ",".join(f"{each.identity}=http://{admin_address(each)}" for each in members)
    leader = ensemble[ensemble.start()]
    one, other = (member for member in members if member is not leader)
    client = Client(leader, timeout_ms=600_000)

    def expect_verdict(level):
        def verdicts():
            colors = [(overview(member) or {}).get("verdict", {}).get("level") for member in members]
            return status(*map(admin_address, members))["verdict"], colors

        wait_for(
            lambda: f"the ensemble is {level}: {verdicts()}", lambda: verdicts() == (level, [COLORS[LEVELS.index(level)]] * 3), every=0.1
        )

    with frozen_file_system(disks[one]):
        write(client)
        expect(one, "unavailable", "disk_hanging", {"ZooServerUnavailable", "ZooDiskHanging"}, (leader, other))
        expect_verdict("degraded")
        with frozen_file_system(disks[other]):
            write(client)
            expect(leader, "unavailable", "quorum_stalled", RED | {"ZooDiskHanging"}, (one, other))
            expect_verdict("unavailable")
    expect_verdict("healthy")
    with frozen_file_system(disks[leader]):
        write(client)
        expect(leader, "unavailable", "disk_hanging", RED | {"ZooDiskHanging"}, (one, other))
        expect_verdict("unavailable")
    expect_verdict("healthy")


def test_backup_and_scrub(start_admin, temp_folder):
    """The lag, the restorable span and the last scrub appear everywhere."""
    server = start_admin(KEYS | {"zoo.backup.store": f"{temp_folder}/archive", "zoo.backup.interval": "1s", "zoo.scrub.interval": "1s"})
    with Client(server) as client:
        assert client.create("/a").err == OK

    def has_figures(health):
        backup, scrub = health["backup"] or {}, health["scrub"] or {}
        return None not in (backup.get("lag_ms"), backup.get("restorable_from_ms"), backup.get("restorable_to_ms"), scrub.get("age_s"))

    wait_for("the probe has the figures", lambda: has_figures(fetch(server, "/health/ready").json()))
    expect(server, "healthy", "serving", ())
    assert all(map(has_figures, status(admin_address(server), server.address)["servers"] + client_port_status(server)["servers"]))
    assert has_figures(overview(server)["members"][0]["report"])
    table = zoo_server("status", "--timeout", "30s", "--server", admin_address(server)).stdout
    assert re.search(r" backup: lag \d.*; restorable from 2\S+Z to 2\S+Z\n", table) and "scrub" not in table, table
    mntr, metrics = server.mntr(), {name.partition("{")[0]: value for name, value in samples(server).items()}
    assert mntr.keys() >= {"zk_backup_lag_ms", "zk_backup_restorable_to_ms", "zk_scrub_age_s"}
    assert metrics.keys() >= {"zoo_backup_lag_seconds", "zoo_backup_restorable_to_timestamp_seconds", "zoo_scrub_age_seconds"}
    assert round(metrics["zoo_backup_restorable_from_timestamp_seconds"] * 1000) == int(mntr["zk_backup_restorable_from_ms"])
