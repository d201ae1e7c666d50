"""What idle sessions cost, and how soon connections end."""

import itertools
import time

from benches.compare.lib.measurement import row
from tests.system.ensemble.sickness import start
from tests.system.faults.test_idle import SESSIONS, open_sessions
from tests.system.lib import compare
from tests.system.lib.bench import writing
from tests.system.lib.client import OK, SESSION_MS
from tests.system.lib.frames import Op, frame, request
from tests.system.lib.holders import Host
from tests.system.lib.wait import WAIT_SECONDS_MAX


def cpu_percent(server, action):
    begin, before = time.monotonic(), server.cpu_seconds()
    action()
    return 100 * (server.cpu_seconds() - before) / (time.monotonic() - begin)


def idle(run):
    """The share of one core that 5,000 idle sessions take."""
    server, seconds = run.server({"maxClientCnxns": 0}), run.size(5)
    sockets = open_sessions(server, SESSIONS)

    def ping():
        # Each session pings once per third of its timeout, as client libraries do. The pings are spread evenly.
        begin, pause = time.monotonic(), SESSION_MS / 3000 / SESSIONS
        for number, socket in enumerate(sockets[: int(seconds / pause)]):
            if time.monotonic() < begin + number * pause:
                time.sleep(0.005)  # the pace of the pings
            assert socket.send(frame(request(-2, Op.PING)))

    yield row("silent", cpu_percent(server, lambda: time.sleep(seconds)), "%", at_most=2)
    yield row("pinging", cpu_percent(server, ping), "%", at_most=15)
    assert server.connections() == SESSIONS


def shutdown(run):
    """SIGTERM under full load, with frequent snapshots."""
    server, times = run.server({"snapCount": 500}), []
    for _ in range(run.size(6)):
        with writing([server], "--reuse"):
            code, seconds = server.stop()
        assert code == 0
        times.append(seconds)
        server.start()
    yield row("the slowest exit", max(times), "s", at_most=1)


def closed_session(run):
    """Another client closes the session of a lock holder. The target is Apache's result and 0.1 s."""

    def measure(run, word):
        members, host, seconds = list(start(run, word, network="loopback").members.values()), run.enter_context(Host()), []
        for own, other in itertools.product(members, repeat=2):
            holder = host.hold("raw", own.address, f"/lock-{len(seconds)}", 10_000)
            holder.wait_held()
            assert compare.connect(other, **holder.ticket()).ask(Op.CLOSE_SESSION).err == OK
            closed = time.monotonic()
            assert holder.over.wait(WAIT_SECONDS_MAX)
            seconds.append(holder.believed(since=closed))
        return [max(seconds)]

    [ours], [apache] = run.medians(measure, ["ZZZ", "AAA"], 3)
    yield row("the holder still believes in its lock", ours, "s", at_most=apache + 0.1)


MEASUREMENTS = [idle, shutdown, closed_session]
