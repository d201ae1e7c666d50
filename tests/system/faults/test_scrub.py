"""A disk damages the files of a running server."""

import contextlib
import os
import random
import signal

import pytest

from tests.system.faults.test_lost_files import SMALL, Writer
from tests.system.lib.commands import zoo_server
from tests.system.lib.damage import damaged_files, data_files, flip_bit, used_length, used_segments
from tests.system.lib.wait import wait_for

PASS = "the scrub has read all data files"
FOUND = "the scrub found a damaged file"


@contextlib.contextmanager
def paused(server):
    """The server must not see the modification time before the test has put it back."""
    server.pause()
    try:
        yield
    finally:
        os.kill(server.pid, signal.SIGCONT)


@pytest.mark.system
def test_flipped_bits(start_server, seed):
    """One pass finds and repairs a flipped bit in each closed file of a standalone server, also in the newest snapshot."""
    server = start_server(
        {**SMALL, "snapCount": 20, "autopurge.purgeInterval": 0, "zoo.scrub.interval": "1s"}, log_level="info,storage=debug"
    )
    folder, writer, chance = server.data_folder, Writer(server), random.Random(seed)
    wait_for("closed segments", lambda: writer.fill(5) or len(used_segments(folder)) > 1, 300)
    writer.client.delete("/large")
    wait_for("snapshots", lambda: writer.write(10) or len(data_files(folder, "snapshot.")) >= 3, 300)
    passes = server.log().count(PASS)
    wait_for("a pass over intact files", lambda: server.log().count(PASS) >= passes + 2)
    assert FOUND not in server.log()

    with paused(server):
        victims = used_segments(folder)[:1] + data_files(folder, "snapshot.")[-3:]
        for path in victims:
            flip_bit(path, chance.randrange(used_length(path)), chance.randrange(8))
        known = server.log_length()
    # The first pass to end may have begun before the damage.
    wait_for("a whole pass", lambda: server.log(known).count(PASS) >= 2)
    # The log suppresses repeated messages, so it cannot count.
    figures = server.mntr()
    assert (figures["zk_scrub_repairs"], figures["zk_scrub_unrepaired"]) == (str(len(victims)), "0")
    assert figures["zk_lost_data_files_count"] == "0" and "zk_scrub_age_s" in figures
    assert f"repaired files: {len(victims)}" in zoo_server("status", "--timeout", "30s", "--server", server.address).stdout
    # A new snapshot of the same zxid takes the place of the newest one.
    assert damaged_files(folder) >= {path.name for path in victims[:-1]}
    assert zoo_server("snapshot", "verify", folder).returncode == 0
    writer.write()
    server.kill()
    server.start()
    writer.check(server)
