"""What it costs to lose the data, the quorum, or the archive's store."""

import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing

from benches.compare.lib.measurement import row
from tests.system.backup import helpers
from tests.system.backup.s3 import BUCKET, S3, Proxy
from tests.system.backup.test_bounds import back_up_a_long_log, cost_of_restore
from tests.system.lib.bench import bench
from tests.system.lib.client import OK, Client
from tests.system.lib.servers import Server
from tests.system.restore import test_recover

HOLD_MIB, SEGMENT_MIB = 256, 64


def restore(run):
    """A restore of a million znodes and a million writes."""
    store = run.folder()
    server = back_up_a_long_log(run, run.size(1_000_000, 10_000), store)

    def cost(run, side):
        if side == "restore":
            return cost_of_restore(store, run.enter_context(closing(Server())))
        run.callback(server.stop)
        return server.start(), server.memory("VmHWM")

    (start_seconds, start_mib), (seconds, mib) = run.medians(cost, ["start", "restore"], 3)
    yield row("time", seconds, "s")
    yield row("time, against a start", seconds / start_seconds, "×", at_most=3)
    yield row("memory, against a start", mib / start_mib, "×", at_most=1.5)


def recover(run):
    """`zoo-server recover` on two of five members, with a million znodes."""
    ensemble = run.ensemble({}, members=5)
    survivors = [ensemble[1], ensemble[2]]
    bench(survivors, "get", "--keys", run.size(1_000_000, 1000), "--prepare-only")
    assert all(Client(member).sync() == OK for member in survivors)
    znodes = survivors[0].mntr()["zk_znode_count"]
    ensemble.kill(*ensemble.ids)
    begin = time.monotonic()
    test_recover.recover(ensemble, (1, 2), "--member-list", "1,2")
    ensemble.start([1, 2])
    assert all(Client(member).exists("/") and member.mntr()["zk_znode_count"] == znodes for member in survivors)
    yield row("from the first command until both serve", time.monotonic() - begin, "s", at_most=10)


def steady_writes(server, seconds):
    """Returns the p99, and the largest size of the log."""
    with ThreadPoolExecutor(1) as pool:
        load, sizes = pool.submit(bench, [server], "set", "--rate", 10_000, "--duration", f"{seconds}s"), []
        while wait([load], 0.2).not_done:
            sizes.append(helpers.log_bytes(server))
    return load.result()["latency_us"]["p99"], max(sizes)


def store_away(run):
    """10,000 writes/s while the archive's store hangs for 10 minutes, against a server without an archive."""
    proxy, store = run.enter_context(closing(Proxy(run.enter_context(closing(S3()))))), f"s3://{BUCKET}/zk"
    with Server() as server:
        usual_p99, usual_log = steady_writes(server, run.size(600))
    server = run.server({"zoo.backup.store": store, "zoo.backup.hold": f"{HOLD_MIB}m"}, environment=proxy.environment)
    helpers.wait_archived(server, Client(server).set("/", b"").stat["mzxid"])
    proxy.is_away = True
    p99, log = steady_writes(server, run.size(600))
    proxy.come_back()
    helpers.wait_archived(server, Client(server).set("/", b"").stat["mzxid"], seconds_max=600)
    assert run.is_quick or len(helpers.spans(store, environment=proxy.environment)) == 2, "the load has exceeded the hold"
    helpers.backup("verify", store, environment=proxy.environment, timeout=3600)
    yield row("p99", p99 / usual_p99, "×", at_most=1.05)
    yield row("additional log", log - usual_log, "bytes", at_most=(HOLD_MIB + 2 * SEGMENT_MIB) << 20)


MEASUREMENTS = [restore, recover, store_away]
