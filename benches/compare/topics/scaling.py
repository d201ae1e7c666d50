"""Whether a request costs more when the server has more of something else."""

from benches.compare.lib.measurement import row
from tests.system.lib.bench import bench
from tests.system.lib.client import OK, Client
from tests.system.lib.frames import Op, i32, set_watches_body, string

SESSION_MS = 600_000
KEYS = {"tickTime": 2000, "maxClientCnxns": 0, "maxSessionTimeout": SESSION_MS}
MIXED = ("mix", "--write-percent", 50)


def load(run, server, workload=MIXED, connections=20, outstanding=12):
    """Returns the rate, and the server's CPU time for a request in µs."""
    before = server.cpu_seconds(), int(server.mntr()["zk_packets_received"])
    shape = ["--connections", connections, "--outstanding", outstanding, "--warm-up", "0s", "--duration", f"{run.size(3000, 200)}ms"]
    rate = bench([server], *workload, *shape, "--keep-znodes")["per_second"]
    return [rate, 1e6 * (server.cpu_seconds() - before[0]) / (int(server.mntr()["zk_packets_received"]) - before[1])]


def connect(run, server, count):
    clients = [Client(server, timeout_ms=SESSION_MS) for _ in range(count)]
    [run.callback(client.drop) for client in clients]
    return clients


def requests_in_flight(run, server, times):
    return load(run, server, connections=200, outstanding=2 * times)


def connections(run, server, times):
    return load(run, server, connections=50 * times, outstanding=4)


def sessions(run, server, times):
    for _ in range(200 * times):
        Client(server, timeout_ms=SESSION_MS).socket.close(reset=True)
    return load(run, server)


def watches(run, server, times):
    """Some are above the znodes that the load changes, and one makes each change look at its ancestors."""
    clients = connect(run, server, 50 * times)
    assert clients[0].ask(Op.ADD_WATCH, string("/other") + i32(1)).err == OK
    for number, client in enumerate(clients):
        body = set_watches_body(0, exist=[f"/{number}/{path}" for path in range(200)], persistent=["/"], recursive=[])
        assert client.ask(Op.SET_WATCHES2, body).err == OK
    return load(run, server)


def growth(run):
    """The CPU time of a request with a hundred times as many requests in flight, connections, sessions or watches."""
    for measure in (requests_in_flight, connections, sessions, watches):
        (_, few), (_, many) = run.medians(lambda run, times: measure(run, run.server(KEYS), times), (1, run.size(100, 2)), 2)
        yield row(measure.__name__.replace("_", " "), many, "us", at_most=3 * few)


def mixed(run):
    """200 × 128 pipelined requests, half of them reads. The target is the rate of pure writes."""
    (writes, _), (both, _) = run.medians(lambda run, workload: load(run, run.server(KEYS), workload, 200, 128), (("set",), MIXED), 3)
    yield row("requests", both, "/s", at_least=writes)


MEASUREMENTS = [growth, mixed]
