"""A follower rejoins a large ensemble under write load. It needs one attempt, and costs the leader little memory."""

import subprocess
import time

import pytest

from tests.system.lib.servers import zoo_binary

CONFIG = {"tickTime": 2000, "initLimit": 5, "syncLimit": 5, "preAllocSize": None, "snapCount": None}
DATA = ["--keys", "500000", "--data", "1024"]
LOAD = ["--connections", "16", "--outstanding", "64", "--rate", "10000", "--warm-up", "1s", "--duration", "600s"]
# The load alone raises the leader's memory for up to 45 s.
WARM_UP_SECONDS = 60
GROWTH_MB_MAX = 128
# More than the leader's ring of 64 MiB holds.
MISSED_WRITES = 100_000


def peak_memory(member, seconds):
    """Returns a server's peak memory during this many seconds."""
    peak, deadline = member.memory("RssAnon"), time.monotonic() + seconds
    while time.monotonic() < deadline:
        peak = max(peak, member.memory("RssAnon"))
        time.sleep(0.1)  # the sampling interval
    return peak


@pytest.mark.full
@pytest.mark.quiet
def test_join(new_ensemble, cleanup):
    ensemble = new_ensemble(config=CONFIG)
    leader = ensemble[ensemble.start([1, 2])]
    ensemble.start([3])
    bench = [zoo_binary(), "bench", "set", "--server", f"{ensemble[1].address},{ensemble[2].address}", "--quiet", *DATA]
    subprocess.run([*bench, "--keep-znodes", "--prepare-only"], check=True, timeout=600)
    load = cleanup.enter_context(subprocess.Popen([*bench, "--reuse", *LOAD]))
    cleanup.callback(load.kill)
    before = peak_memory(leader, WARM_UP_SECONDS)
    ensemble.kill(3)
    ensemble.wipe(3)
    check_joins(ensemble, leader, load, before)
    ensemble.kill(3)
    due = ensemble.zxid(leader.identity) + MISSED_WRITES
    ensemble.wait("the follower is far behind", lambda: ensemble.zxid(leader.identity) >= due)
    check_joins(ensemble, leader, load, max(before, leader.memory("RssAnon")))


def check_joins(ensemble, leader, load, before):
    joiner, begin, samples = ensemble[3], time.monotonic(), []

    def is_back():
        samples.append(leader.memory("RssAnon"))
        return joiner.mode() == "follower"

    ensemble.spawn([3])
    ensemble.wait("the follower is back", is_back)
    print(f"back after {time.monotonic() - begin:.1f} s; the leader had {before:.0f} MiB before, and then {max(samples):.0f} MiB")
    assert load.poll() is None, "the load has ended early"
    assert "stopped following" not in joiner.log(joiner.log_start), "the follower needed more than one attempt"
    assert max(samples) - before <= GROWTH_MB_MAX
