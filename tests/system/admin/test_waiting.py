"""A member that waits says why on every interface, and the remedies that it names work."""

import os

import pytest

from tests.system.admin.backup import KEYS, restored, snapshot
from tests.system.lib import reconfig
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import client_port_status, status, zoo_server
from tests.system.lib.web import admin_address, admin_keys, fetch

NOT_SERVING = "This ZooKeeper instance is not currently serving requests"


@pytest.fixture
def ensemble(new_ensemble):
    """Three running members with admin ports, which all have the znode /old."""
    ensemble = new_ensemble(config=KEYS)
    for member in ensemble.members.values():
        member.keys.update(admin_keys())
    ensemble.start()
    write(ensemble, "/old")
    return ensemble


def write(ensemble, path):
    with Client(ensemble[ensemble.leader()]) as client:
        assert client.create(path, b"").err == OK
    ensemble.wait(f"all have {path}", lambda: all(has(ensemble[each], path) for each in ensemble.running()))


def has(member, path):
    with Client(member) as client:
        return client.get(path).err == OK


def discard(ensemble, *ids):
    for identity in ids:
        ensemble.stop(identity)
    for identity in ids:
        done = zoo_server("discard", ensemble[identity].config_file)
        assert done.returncode == 0 and "zoo-1.discarded" in done.stdout, done


def interfaces(member, health):
    """Whether each interface shows what the probe's body `health` says."""
    trust, reason, remedy, waits_for = (health[key] for key in ("trust", "reason", "remedy", "waits_for"))
    keys = ("state", "wait", "trust", "reason", "remedy", "waits_for")
    addresses = admin_address(member), member.address
    mntr = [
        NOT_SERVING,
        "zk_health_level\t2",
        f"zk_health_state\t{health['state']}",
        f"zk_trust_code\t{('complete', 'empty', 'recovering', 'diverged').index(trust)}",
        f"zk_trust_state\t{trust}",
        f"zk_wait_kind\t{health['wait']}",
        f"zk_wait_reason\t{reason}",
        f"zk_wait_remedy\t{remedy}",
    ]
    mntr[5:5] = [f"zk_waits_for\t{','.join(map(str, waits_for))}"] * bool(waits_for)
    metrics = [
        f'zoo_trust_state{{state="{trust}"',
        f'zoo_wait_info{{reason="{reason}"',
        *(f'zoo_waits_for{{server="{voter}"' for voter in waits_for),
    ]
    scraped = [line for line in fetch(member, "/metrics").body.decode().splitlines() if line.endswith((" 1", " 1.0"))]
    table = zoo_server("status", "--timeout", "30s", "--alone", "--server", addresses[0]).stdout
    console = fetch(member, "/console/api/overview", headers={"X-Zoo-Console": "1"}).json().get("state", {})
    return {
        "status --json": all(
            server[key] == health[key]
            for server in status(*addresses, options=["--alone"])["servers"] + client_port_status(member)["servers"]
            for key in keys
        ),
        "status": all(text in table for text in (f" {trust} ", reason, remedy)),
        "mntr": [line for line in member.ask("mntr").splitlines() if not line.startswith(("zk_scrub_", "zk_health_warnings"))] == mntr,
        "metrics": all(any(line.startswith(sample) for line in scraped) for sample in metrics),
        "console": any(card["isSelf"] and card["report"].get("reason") == reason for card in console.get("members", ())),
    }


def expect(ensemble, identity, reason, remedy, **fields):
    """Waits until all interfaces of a member give this reason and remedy, and the probe has these fields."""
    member, seen = ensemble[identity], []

    def is_shown():
        if not member.is_started():
            return False
        response = fetch(member, "/health/ready")
        seen[:] = [health := response.json()]
        if response.status != 503 or reason not in health["reason"] or health != health | fields:
            return False
        assert health["live"] and remedy in health["remedy"], health
        seen.append(interfaces(member, health))
        return all(seen[1].values())

    ensemble.wait(lambda: f"{member.name} says '{reason}' with {fields}; it last said {seen}", is_shown)


@pytest.mark.system
def test_an_emptied_member_waits_for_the_voter_that_is_down(ensemble):
    done = zoo_server("discard", ensemble[3].config_file)
    assert done.returncode == 3 and "running server" in done.stderr, done
    ensemble.kill(1, 2)
    expect(ensemble, 3, "has no leader", "Start the voters", state="electing", trust="complete", waits_for=[1, 2])
    discard(ensemble, 3)
    ensemble.spawn([3])
    expect(ensemble, 3, "has no data", "`initialize`", trust="empty", waits_for=[1, 2])
    ensemble.spawn([1])
    expect(ensemble, 3, "may have lost writes", "`initialize`", trust="recovering", waits_for=[2])
    ensemble.start([2])
    assert has(ensemble[3], "/old")
    ensemble.wait("the member is complete", lambda: ensemble[3].trust() == "complete")


@pytest.mark.system
def test_a_member_of_another_history_declines_and_then_diverges(ensemble):
    ensemble.stop(3)
    discard(ensemble, 1, 2)
    ensemble.start([1, 2])
    write(ensemble, "/new")
    ensemble.kill(2)
    ensemble.spawn([3])

    def decliner():
        return next((each for each in (1, 3) if "has declined" in ensemble[each].figures().get("zk_wait_reason", "")), None)

    expect(ensemble, ensemble.wait("a member declines the other", decliner), "lacks some", "discard", trust="complete")
    ensemble.spawn([2])
    expect(ensemble, 3, "has diverged", "zoo-server discard", state="diverged", trust="diverged")
    ensemble.wait("the log says so", lambda: "this member has diverged" in ensemble[3].log())
    ensemble.wait("the others serve", lambda: ensemble[1].mode() and ensemble[2].mode())
    assert f"{ensemble[3].address} has diverged" in status(*(ensemble[each].address for each in ensemble.ids))["reason"]

    # The steps for a container.
    with open(os.path.join(ensemble[3].data_folder, "discard"), "w"):
        ensemble.stop(3)
    ensemble.start([3])
    assert has(ensemble[3], "/new") and not has(ensemble[3], "/old")


def test_a_restored_member_waits_for_the_others(ensemble):
    backup = snapshot(ensemble[1])
    ensemble.kill(2, 3)
    restored(ensemble[1], *backup)
    expect(ensemble, 1, "was restored from a snapshot", "Restore the same file", trust="complete", waits_for=[2, 3])


def test_an_edit_of_a_read_only_member_list_wins(new_ensemble):
    ensemble = new_ensemble(config=reconfig.CONFIG | {"standaloneEnabled": "false"})
    for member in ensemble.members.values():
        # The server cannot replace zoo.cfg, even as root.
        os.mkdir(os.path.join(os.path.dirname(member.config_file), ".incomplete." + os.path.basename(member.config_file)))
        member.keeps_config = False
    ensemble.start()
    reconfig.reconfig(ensemble, joining={3: "observer"})
    for identity in ensemble.ids:
        ensemble.stop(identity)
    ensemble.start()
    assert reconfig.agreed_members(ensemble)[3] == "observer", "an unchanged list is no edit"
    for identity in ensemble.ids:
        ensemble.stop(identity)
    ensemble[1].extra_lines = ensemble[1].extra_lines[:1]
    ensemble.start([1])
    assert reconfig.agreed_members(ensemble) == {1: "participant"}
    assert "was not saved with the member list that zoo.cfg has now" in ensemble[1].log(ensemble[1].log_start)
