"""Runs the container image under Docker, podman and gVisor, in a sandbox. None of them allows io_uring."""

import contextlib
import itertools
import json
import os
import re

import pytest

from tests import ROOT
from tests.deploy import image
from tests.deploy.marks import SANDBOXED
from tests.deploy.sandbox import Sandbox, install_debian
from tests.lib.client import OK, Client
from tests.lib.servers import Server

pytestmark = [*SANDBOXED, pytest.mark.kazoo]

# Debian 12's Docker still allows io_uring. Docker 25 and later reject these calls.
NO_IO_URING = {
    "defaultAction": "SCMP_ACT_ALLOW",
    "syscalls": [{"names": ["io_uring_setup", "io_uring_enter", "io_uring_register"], "action": "SCMP_ACT_ERRNO"}],
}
LOCKED_DOWN = ("--read-only", "--cap-drop=ALL", "--security-opt=no-new-privileges")
# The strictest of the patterns that Testcontainers users wait for.
BINDING = re.compile(r"binding to port 0\.0\.0\.0/0\.0\.0\.0:2181\n")
SECONDS_MAX = 120


class Engine:
    """The command line of Docker or podman."""

    def __init__(self, box, *command):
        self.box, self.command = box, command

    def __call__(self, *args):
        return self.box.run(*self.command, *args).strip()

    def attempt(self, *args):
        return self.box.attempt(*self.command, *args)

    def logs(self, name):
        done = self.attempt("logs", name)
        return done.stdout + done.stderr

    def inspect(self, name):
        return json.loads(self("inspect", name))[0]

    @contextlib.contextmanager
    def server(self, *options):
        """Runs the image until it logs that it serves. At the end, the server must stop cleanly."""
        name = self("run", "-d", *options, image.NAME)
        try:
            self.box.wait_for("the log line", lambda: BINDING.search(self.logs(name)) or not self.inspect(name)["State"]["Running"])
            assert BINDING.search(self.logs(name))
            yield name
            self("stop", "-t", "60", name)
            assert self.inspect(name)["State"]["ExitCode"] == 0
        except BaseException:
            print(self.logs(name))
            raise
        finally:
            self("rm", "-f", "-v", name)

    def user_of_server(self, name):
        assert self("exec", name, "cat", "/proc/1/comm") == "zoo-server"
        return self("exec", name, "stat", "-c", "%u:%g", "/proc/1/task")


@contextlib.contextmanager
def kazoo(box, hosts="127.0.0.1:2181"):
    from kazoo.client import KazooClient
    client = KazooClient(hosts, timeout=30, connection_retry={"max_tries": -1, "max_delay": 1})
    with box.network():
        client.start(SECONDS_MAX)
    try:
        yield client
    finally:
        client.stop()
        client.close()


def serves_kazoo(engine, name):
    assert "epoll" in engine.logs(name), "this test must cover the backend without io_uring"
    with kazoo(engine.box) as client:
        events = []
        client.create("/app/color", b"blue", makepath=True)
        client.get("/app/color", watch=events.append)
        with client.Lock("/lock"):
            client.set("/app/color", b"green")
        engine.box.wait_for("the watch", lambda: events)
    assert engine("exec", name, "zkCli.sh", "get", "/app/color") == "green"
    assert engine("exec", name, "zkServer.sh", "status").endswith("Mode: standalone")


def start_docker(box, archive):
    profile = box.write("seccomp.json", json.dumps(NO_IO_URING))
    # On new kernels, Debian 12's runsc mistakes the container's network for the machine's, and refuses its own stack there.
    runsc = box.write("runsc", '#!/bin/sh\nexec runsc --network=host "$@"\n')
    os.chmod(runsc, 0o755)
    box.spawn("dockerd", "--data-root", box.path("docker"), "--oom-score-adjust", "0", "--seccomp-profile", profile,
              "--add-runtime", f"runsc={runsc}", log="dockerd.log")
    box.wait_for("dockerd", lambda: box.succeeds("docker", "info"))
    os.symlink(archive, box.path("image.tar"))
    box.run("docker", "load", "-i", archive)
    return Engine(box, "docker")


@contextlib.contextmanager
def docker_with_image(name, compiles):
    install_debian("docker.io", "docker-compose", "iptables", "podman", "crun", "runsc")
    archive = image.build(compiles)
    with Sandbox(logs=f"{ROOT}/target/test-logs/{name}") as box:
        yield start_docker(box, archive)


@pytest.fixture(scope="module")
def docker():
    """Its image has the binary in ZOO_SERVER."""
    with docker_with_image("containers", compiles=False) as engine:
        yield engine


def test_podman_with_its_defaults(docker):
    box = docker.box
    podman = Engine(box, "podman", "--root", box.path("podman"), "--runroot", "/run/podman", "--cgroup-manager", "cgroupfs",
                    "--events-backend", "none")
    podman("load", "-i", box.path("image.tar"))
    with podman.server("--network=host") as name:
        serves_kazoo(podman, name)
        assert podman.user_of_server(name) == "1000:1000"


def test_docker_without_options(docker):
    with docker.server("-p", "2181:2181", "-e", "ZOO_4LW_COMMANDS_WHITELIST=ruok") as name:
        serves_kazoo(docker, name)
        assert docker.user_of_server(name) == "1000:1000"
        config = docker.inspect(name)["Config"]
        assert set(config["Volumes"]) == {"/data", "/datalog", "/logs"}
        assert set(config["ExposedPorts"]) == {"2181/tcp", "2888/tcp", "3888/tcp", "8080/tcp"}
        for check in ("echo ruok | nc localhost 2181 | grep imok", "nc -z localhost 2181", "./bin/zkServer.sh status",
                      "wget -qO- localhost:8080/commands/ruok", "curl -f localhost:8080/health/ready",
                      "/apache-zookeeper-*-bin/bin/zkCli.sh ls /", "test -f /conf/zoo.cfg", "zkCleanup.sh -n 3"):
            docker("exec", name, "/bin/sh", "-c", check)
        address = docker.inspect(name)["NetworkSettings"]["IPAddress"]
        assert docker("run", "--rm", image.NAME, "zkCli.sh", "-server", address, "get", "/app/color") == "green"


def test_read_only_root_with_any_user(docker):
    for user, options in (("1000:1000", ["--read-only"]), ("1000:1000", [*LOCKED_DOWN, "--user=zookeeper"]),
                          ("4711:4712", [*LOCKED_DOWN, "--user=4711:4712"]), ("4711:0", ["--user=4711"])):
        with docker.server("-p", "2181:2181", *options) as name:
            serves_kazoo(docker, name)
            assert docker.user_of_server(name) == user


def test_refusals(docker):
    for option, advice in (("-eZOO_ENABLE_AUTH=yes", "ZOO_ENABLE_AUTH"), ("--cap-drop=ALL", "--user 1000:1000")):
        done = docker.attempt("run", "--rm", option, image.NAME)
        assert done.returncode == 2 and advice in done.stderr, done


@pytest.mark.apache
def test_volumes_of_apache(docker):
    """The volumes belong to root, as after a copy. A mounted zoo.cfg overrides the variables."""
    box = docker.box
    data, log = box.path("data"), box.path("datalog")
    with Server("apache", {"dataDir": data, "dataLogDir": log}) as apache, Client(apache) as client:
        assert client.create("/old", b"from Apache").err == OK
    box.run("chmod", "-R", "go-rwx", data, log)
    volumes = ("-p", "2181:2181", "-v", f"{data}:/data", "-v", f"{log}:/datalog")
    with docker.server(*volumes), kazoo(box) as client:
        assert client.get("/old")[0] == b"from Apache"
        client.create("/new", b"ours")
    elsewhere = docker.attempt("run", "--rm", "-v", f"{data}:/bitnami/zookeeper/data", image.NAME, "true")
    assert "ignoring the data in /bitnami/zookeeper/data" in elsewhere.stderr, elsewhere
    config = box.write("zoo.cfg", "dataDir=/data\ndataLogDir=/datalog\nclientPort=2181\n4lw.commands.whitelist=conf\ntickTime=1234\n")
    with docker.server(*volumes, "-v", f"{config}:/conf/zoo.cfg:ro", "-e", "ZOO_TICK_TIME=999"), kazoo(box) as client, box.network():
        assert client.get("/new")[0] == b"ours" and "tickTime=1234" in client.command(b"conf")


def test_gvisor(docker):
    with docker.server("--runtime=runsc", "-p", "2181:2181") as name:
        serves_kazoo(docker, name)


def test_compose_survives_its_leader(docker):
    from kazoo.exceptions import ConnectionLoss, NodeExistsError
    box = docker.box
    compose = Engine(box, "env", f"ZOO_IMAGE={image.NAME}", "docker-compose", "-p", "zoo", "-f", f"{ROOT}/src/deploy/container/compose.yaml")
    numbers = itertools.count()

    def leader():
        return next((name for name in members if "Mode: leader" in docker.attempt("exec", name, "zkServer.sh", "status").stdout), None)

    def are_healthy():
        return all(docker.inspect(name)["State"]["Health"]["Status"] == "healthy" for name in members)

    def create(client, path):
        with contextlib.suppress(ConnectionLoss):
            with contextlib.suppress(NodeExistsError):
                client.create_async(path).get(timeout=SECONDS_MAX)
            return True

    def write(client):
        for number in itertools.islice(numbers, 20):
            box.wait_for("a write", lambda: create(client, f"/written/{number}"), pause=0.05)

    def check_every_member():
        box.wait_for("healthy members", are_healthy)
        for port in (2181, 2182, 2183):
            with kazoo(box, f"127.0.0.1:{port}") as client:
                client.sync("/written")
                assert sorted(map(int, client.get_children("/written"))) == list(range(40)), port

    try:
        compose("up", "-d")
        members = compose("ps", "-q").split()
        box.wait_for("healthy members", are_healthy)
        with kazoo(box, "127.0.0.1:2181,127.0.0.1:2182,127.0.0.1:2183") as client:
            client.create("/written")
            client.create("/session", ephemeral=True)
            write(client)
            killed = box.wait_for("a leader", leader)
            assert "epoll" in docker.logs(killed)
            docker("kill", killed)
            write(client)
            assert client.exists("/session").ephemeralOwner == client.client_id[0]
            assert box.wait_for("a new leader", leader) != killed
        docker("start", killed)
        check_every_member()
        # New containers find the data in the named volumes.
        compose("down")
        compose("up", "-d")
        members = compose("ps", "-q").split()
        check_every_member()
    except BaseException:
        print(compose("logs", "--no-color"))
        raise
    finally:
        compose("down", "-v")


@pytest.mark.cargo
def test_dockerfile_compiles_the_server():
    with docker_with_image("dockerfile", compiles=True) as docker:
        test_docker_without_options(docker)
