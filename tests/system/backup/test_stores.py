"""Archives in MinIO, SeaweedFS, Azurite and fake-gcs-server."""

import contextlib
import datetime
import os
import re

import pytest

from tests.system.backup.helpers import archiving, backup, is_warned, restore, spans, timelines, wait_archived, write
from tests.system.backup.stores import SECRET, WRONG_SECRET, Azurite, FakeGcs, MinIO, SeaweedFS
from tests.system.lib.commands import zoo_server
from tests.system.lib.wait import wait_for
from tests.system.restore.archives import znodes_of

# One group, so that no two tests install at once. The first run compiles the emulator of Google's store.
pytestmark = [
    pytest.mark.full,
    pytest.mark.micromamba,
    pytest.mark.go,
    pytest.mark.npm,
    pytest.mark.moto,
    pytest.mark.xdist_group("stores"),
    pytest.mark.timeout(1800),
]
KINDS = [MinIO, SeaweedFS, Azurite, FakeGcs]


@pytest.fixture
def store(request, cleanup, temp_folder):
    store = cleanup.enter_context(contextlib.closing(request.param(temp_folder)))
    store.start()
    return store


@pytest.mark.parametrize("store", KINDS, indirect=True)
def test_three_members_archive_through_a_failover_and_an_outage(store, new_ensemble, new_server):
    """A member writes only after the store has refused to overwrite an object. So this also tests conditional writes."""
    environment = store.environment(SECRET + "\n")
    ensemble = new_ensemble(config=archiving(store.address, interval="500ms") | {"snapCount": 40})
    members = ensemble.members.values()
    for member in members:
        member.environment = environment

    def wait_everywhere(zxid):
        for member in members:
            wait_archived(member, zxid, seconds_max=180)
        ensemble.wait("no member warns", lambda: not any(map(is_warned, members)), 180)

    def check_archive():
        assert "the backup is intact" in backup("verify", store.address, environment=environment)
        restored = new_server()
        restore(store.address, restored, environment=environment)
        restored.start()
        assert znodes_of(restored) == tree
        restored.stop()

    first = ensemble.start()
    wait_everywhere(write(ensemble[first], 50, size=50_000))
    write(ensemble[first], 20)
    ensemble.kill(first)
    leader = ensemble[ensemble.wait_leader(but=[first])]
    wait_archived(leader, write(leader, 50))
    ensemble.start([first])
    store.stop()
    last = write(leader, 50)
    ensemble.wait("all members warn", lambda: all(map(is_warned, members)), 180)
    store.start()
    wait_everywhere(last)
    tree = znodes_of(leader)
    assert len(tree) == 170 and len(timelines(store.address, environment)) == 1
    [(start, end)] = spans(store.address, environment=environment)
    assert end >= last
    check_archive()

    backup("create", leader.config_file, environment=environment)
    now = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds")
    assert re.search(r"removed [1-9]\d* objects", backup("prune", store.address, "--before", now, environment=environment))
    [(later_start, end)] = spans(store.address, environment=environment)
    assert start < later_start and end >= last
    check_archive()
    assert not any(SECRET in member.log() or "please report this bug" in member.log() for member in members)


@pytest.mark.parametrize("store", KINDS, indirect=True)
def test_the_check_tries_the_credentials_and_the_bucket(store, server):
    def check(secret, address=store.address):
        done = zoo_server("run", server.config_file, "--check", f"-Dzoo.backup.store={address}", env=os.environ | store.environment(secret))
        assert secret not in done.stdout + done.stderr
        return done.returncode, done.stdout + done.stderr

    code, said = check(SECRET)
    assert code == 0 and "holds no archive yet" in said, said
    write(server)
    backup("create", server.config_file, "--to", store.address, environment=store.environment())
    code, said = check(SECRET)
    assert code == 0 and "holds an archive" in said, said
    code, said = check(WRONG_SECRET)
    assert code == 1 and re.search("401 Unauthorized|403 Forbidden", said), said
    code, said = check(SECRET, f"{store.scheme}://absent/zk")
    assert code == 1 and "cannot list" in said, said


@pytest.mark.parametrize("store", [FakeGcs], indirect=True)
def test_only_the_condition_makes_the_emulator_refuse_a_write(store, new_ensemble):
    store.drops_conditions = True
    ensemble = new_ensemble(config=archiving(store.address))
    ensemble[1].environment = store.environment()
    ensemble.spawn([1])
    wait_for("the member refuses the store", lambda: "ignores conditional writes" in ensemble[1].log())
