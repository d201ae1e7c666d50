"""A restore needs bounded memory. A store that hangs takes bounded disk space, and harms no client."""

import json
import os
import subprocess
import sys
import time

import pytest

from tests.system.backup.helpers import archiving, backup, figure, log_bytes, spans, wait_archived
from tests.system.lib.bench import NO_SNAPSHOTS, bench, writes, writing
from tests.system.lib.client import OK, Client
from tests.system.lib.servers import Server, zoo_binary
from tests.system.lib.wait import wait_for

pytestmark = pytest.mark.full

MIB = 1 << 20
# A child's peak memory starts at that of its parent, so the parent must be small.
PRINT_PEAK = "import resource as r, subprocess as s, sys; s.check_call(sys.argv[1:]); print(r.getrusage(r.RUSAGE_CHILDREN).ru_maxrss)"


def back_up_a_long_log(stack, count, store):
    """Backs up one snapshot with `count` znodes, and as many writes after it. Returns the stopped server."""
    server = stack.enter_context(Server("zoo", NO_SNAPSHOTS))
    bench([server], "get", "--keys", count, "--prepare-only")
    server.stop()
    server.keys["snapCount"] = 2
    server.start()
    with Client(server) as client:
        wait_for("a snapshot", lambda: client.set("/", b"") and "snapshot written" in server.log(), seconds_max=600, every=0.2)
    server.stop()
    server.keys |= NO_SNAPSHOTS
    server.start()
    with writing([server], "--keys", count, "--reuse", "--rate", 50_000):
        wait_for("the writes", lambda: writes(server) >= count, seconds_max=600, every=0.2)
    server.stop()
    backup("create", server.config_file, "--to", store, timeout=600)
    assert json.loads(backup("verify", store, "--json", timeout=600).partition("\n")[0])["transactions"] >= count
    return server


def cost_of_restore(store, server):
    """Restores into a server that has no data. Returns the seconds, and the peak memory in MiB."""
    server.write_config()
    begin = time.monotonic()
    printed = subprocess.check_output([sys.executable, "-c", PRINT_PEAK, zoo_binary(), "backup", "restore", store, server.config_file])
    return time.monotonic() - begin, int(printed.split()[-1]) / 1024


def test_a_restore_needs_little_more_memory_than_a_start(cleanup, new_server, tmp_path):
    server, copy = back_up_a_long_log(cleanup, 500_000, tmp_path), new_server()
    _, restore_mib = cost_of_restore(tmp_path, copy)
    server.start()
    print(f"{restore_mib:.0f} MiB for the restore, and {server.memory('VmHWM'):.0f} MiB for a start")
    assert restore_mib <= 1.5 * server.memory("VmHWM")
    copy.start()
    assert copy.mntr()["zk_znode_count"] == server.mntr()["zk_znode_count"]


def test_an_archive_has_every_write_of_a_full_load(start_server, tmp_path):
    server = start_server(archiving(tmp_path))
    with writing([server]):
        wait_for("enough writes for snapshots and a purge", lambda: writes(server) > 600_000, 300, every=0.2)
    wait_archived(server, Client(server).set("/", b"").stat["mzxid"])
    assert figure(server, "gaps") == 0 and len(spans(tmp_path)) == 1
    server.stop()
    backup("verify", tmp_path)


@pytest.mark.moto
def test_a_store_that_hangs_fails_no_write_and_fills_no_disk(start_server, new_proxy, s3_store):
    hold_mib, segment_mib, proxy = 40, 21, new_proxy()
    server = start_server(archiving(s3_store, hold=f"{hold_mib}m") | {"snapCount": 2, "preAllocSize": 64}, environment=proxy.environment)
    client = Client(server)
    wait_archived(server, client.set("/", b"").stat["mzxid"])
    proxy.is_away = True
    for _ in range(5 * hold_mib):
        assert client.set("/", os.urandom(MIB - 1000)).err == OK

    def is_purged():
        # Empty writes only cause snapshots.
        assert client.set("/", b"").err == OK
        return log_bytes(server) <= (hold_mib + 2 * segment_mib) * MIB

    wait_for("the log beyond the hold is purged", is_purged)
    proxy.come_back()
    wait_archived(server, client.set("/", b"").stat["mzxid"])
    assert len(spans(s3_store, environment=proxy.environment)) == 2, "the writes have exceeded the hold"
    backup("verify", s3_store, environment=proxy.environment)
