"""What io_uring gains over epoll."""

from benches.compare.lib.measurement import row
from benches.compare.topics.scaling import KEYS, load

SHAPES = [("set", 1, 1), ("get", 64, 1), ("get", 1000, 1), ("get", 32, 32), ("set", 32, 32)]


def backends(run):
    """The rate and the CPU time of a request with io_uring, against epoll."""

    def measure(run, backend):
        server = run.server(KEYS | {"zoo.io": backend})
        assert backend == "epoll" or "sockets use epoll" not in server.log(), "io_uring cannot serve the sockets of this machine"
        return load(run, server, [command], connections, outstanding)

    for command, connections, outstanding in SHAPES:
        for figure, ring, epoll in zip(("rate", "CPU time"), *run.medians(measure, ("io_uring", "epoll"), 5)):
            yield row(f"{command}, {connections:,} × {outstanding}: {figure}", 100 * ring / epoll, "%")


MEASUREMENTS = [backends]
