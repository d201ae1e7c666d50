"""Under a memory limit, writes that add data are rejected before memory runs out. Everything else keeps working."""

import contextlib
import os

from tests.faults.common import OPEN, SESSION_MS, SYSTEM_ERROR, Client, Gone, Op, Skip, case, create_body, new_server, path_watch, wait_for
from tests.lib.frames import i32, set_watches_body
from tests.lib.servers import four_letters

GIB = 1 << 30
CONFIG = {"tickTime": 200, "maxSessionTimeout": SESSION_MS, "preAllocSize": 16 << 10}


@contextlib.contextmanager
def group(limit, controller="memory"):
    """Creates a control group with this limit, and an unlimited child group for the processes. A limit for the
    controller "cpu" is in microseconds per 100 ms."""
    names = {"memory": ("memory.limit_in_bytes", "memory.max"), "cpu": ("cpu.cfs_quota_us", "cpu.max")}[controller]
    if os.path.isdir(f"/sys/fs/cgroup/{controller}"):
        root, name = f"/sys/fs/cgroup/{controller}", names[0]
    elif os.path.exists("/sys/fs/cgroup/cgroup.controllers"):
        root, name = "/sys/fs/cgroup", names[1]
    else:
        raise Skip(f"there are no control groups for {controller}")
    outer = os.path.join(root, f"zoo-test-{os.getpid()}")
    inner = os.path.join(outer, "inner")
    try:
        os.mkdir(outer)
        with open(os.path.join(outer, name), "w") as file:
            file.write(str(limit))
        os.mkdir(inner)
    except OSError as error:
        raise Skip(f"cannot create a control group: {error}") from error
    try:
        yield inner
    finally:
        wait_for("the processes of the group end", lambda: not open(os.path.join(inner, "cgroup.procs")).read())
        os.rmdir(inner)
        os.rmdir(outer)


def fill_memory(server, client):
    """Creates znodes until the server rejects one. Returns their number."""
    for number in range(3000):
        err = client.create(f"/n{number}", bytes(500_000))
        if err != 0:
            assert err == SYSTEM_ERROR, err
            return number
    raise AssertionError("1.5 GB were accepted with a limit of 1 GiB")


def refuses_and_resumes(server):
    client = Client(server)
    count = fill_memory(server, client)
    wait_for("the refusal is logged", lambda: "memory is nearly full" in server.log())
    assert client.create("/more", b"") == SYSTEM_ERROR
    assert client.set("/n0", bytes(500_001)) == SYSTEM_ERROR
    assert client.set("/n0", bytes(500_000)) == 0
    assert len(client.get("/n1")) == 500_000
    with Client(server) as other:
        assert not other.refused and other.exists("/n1")
    for number in range(count // 2, count):
        assert client.delete(f"/n{number}") == 0
    wait_for("memory is available again", lambda: client.create("/again", b"") == 0)
    server.check_healthy()
    return count


@case
def memory_of_a_control_group():
    """Near the limit of a parent control group, creates are rejected and deletes work. Then creates resume."""
    with group(GIB) as folder, new_server(CONFIG, launch=["--group", folder]) as server:
        server.start()
        count = refuses_and_resumes(server)
        print(f"FIGURE memory: 1 GiB in a control group took {count} znodes of 500 KB, then creates were refused")


@case
def address_space():
    """The same with `ulimit -v`, and a clear error if the limit is too low to start."""
    with new_server(CONFIG, launch=["--limit", "AS", str(GIB), str(GIB)]) as server:
        server.start()
        refuses_and_resumes(server)
    with new_server(CONFIG, launch=["--limit", "AS", str(GIB // 4), str(GIB // 4)]) as server:
        code, said = server.fails_to_start()
        assert code > 0 and "ulimit -v" in said, (code, said)


@case
def watches_without_end():
    """1 GiB, and a client that sets a million watches on paths of 1 KB: its connection is closed, others keep their watches."""
    with new_server(CONFIG, launch=["--limit", "AS", str(GIB), str(GIB)]) as server:
        server.start()
        modest, greedy = Client(server), Client(server)
        modest.ask(Op.EXISTS, path_watch("/", True))
        body = set_watches_body(0, exist=[f"/####-{n:0990}" for n in range(1000)])
        with contextlib.suppress(Gone):
            for number in range(1000):
                greedy.ask(Op.SET_WATCHES, body.replace(b"####", b"%04d" % number))
        assert server.log().count("watches use too much memory") == 1, server.log_tail()
        assert modest.exists("/")
        server.check_healthy()


@case
def requests_that_never_end():
    """1 GiB, and 700 clients that send all but the end of a 1 MB request: some are closed, reads go on, and the memory comes back."""
    with new_server(CONFIG | {"maxClientCnxns": 0}, launch=["--limit", "AS", str(GIB), str(GIB)]) as server:
        server.start()
        modest, greedy = Client(server), [Client(server) for _ in range(700)]
        incomplete = i32(1_048_000) + bytes(1_047_000)
        for client in greedy:
            client.socket.send(incomplete)
        wait_for("connections are closed", lambda: "incomplete requests" in server.log())
        assert modest.exists("/")
        for client in greedy:
            client.socket.close()
        # The buffers can fragment the heap so much that the server refuses new data until they are freed.
        wait_for("the connections are gone", lambda: b"zk_num_alive_connections\t2\n" in four_letters(server.host, server.port, b"mntr"))
        wait_for("writes are accepted", lambda: modest.create("/later") == 0)
        server.check_healthy()


@case
def answers_that_nobody_takes():
    """1 GiB, and 40 clients that list 100,000 children and do not read: the server survives and serves others."""
    with group(GIB) as folder, new_server(CONFIG, launch=["--group", folder]) as server:
        server.start()
        with Client(server) as writer:
            assert writer.create("/parent", b"") == 0
            name = "c" * 100
            for begin in range(0, 100_000, 1000):
                for number in range(begin, begin + 1000):
                    writer.push(Op.CREATE, create_body(f"/parent/{name}{number}", b"", OPEN, 0))
                for _ in range(1000):
                    assert writer.take()[1] == 0
        idle = []
        for _ in range(40):
            client = Client(server, receive_buffer=64 << 10)
            for _ in range(50):
                client.push(Op.GET_CHILDREN, path_watch("/parent", False))
            idle.append(client)
        for _ in range(20):
            with Client(server) as other:
                assert other.exists("/parent")
        server.check_healthy()
        print(f"FIGURE memory: 40 clients that do not read their answers: {server.status('VmHWM'):.0f} MB of 1 GiB")
        for client in idle:
            client.socket.close()
