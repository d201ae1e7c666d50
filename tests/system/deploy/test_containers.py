"""Runs the container image under Docker, podman and gVisor, in a sandbox. None of them allows io_uring."""

import contextlib
import itertools
import json
import os
import re
import shutil
from pathlib import Path

import pytest

from tests.system import ROOT
from tests.system.deploy import image
from tests.system.deploy.marks import SANDBOXED
from tests.system.deploy.sandbox import Sandbox, install_debian
from tests.system.lib.client import OK, Client
from tests.system.lib.ensemble import Ensemble
from tests.system.lib.servers import Server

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
    def server(self, *options, command=(), style="official"):
        """Runs the image until it logs that it serves. At the end, the server must stop cleanly."""
        name = self("run", "-d", *options, image.NAMES[style], *command)
        try:
            self.box.wait_for("the log line", lambda: BINDING.search(self.logs(name)) or not self.inspect(name)["State"]["Running"])
            assert BINDING.search(self.attempt("logs", name).stdout)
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
    box.spawn(
        "dockerd",
        "--data-root",
        box.path("docker"),
        "--oom-score-adjust",
        "0",
        "--seccomp-profile",
        profile,
        "--add-runtime",
        f"runsc={runsc}",
        log="dockerd.log",
    )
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
        for style in ("bitnami", "confluent"):
            engine("load", "-i", image.build(style=style))
        yield engine


def test_podman_with_its_defaults(docker):
    box = docker.box
    podman = Engine(
        box, "podman", "--root", box.path("podman"), "--runroot", "/run/podman", "--cgroup-manager", "cgroupfs", "--events-backend", "none"
    )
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
        for check in (
            "echo ruok | nc localhost 2181 | grep imok",
            "nc -z localhost 2181",
            "./bin/zkServer.sh status",
            "wget -qO- localhost:8080/commands/ruok",
            "curl -f localhost:8080/health/ready",
            "/apache-zookeeper-*-bin/bin/zkCli.sh ls /",
            "test -f /conf/zoo.cfg",
            "zkCleanup.sh -n 3",
        ):
            docker("exec", name, "/bin/sh", "-c", check)
        address = docker.inspect(name)["NetworkSettings"]["IPAddress"]
        assert docker("run", "--rm", image.NAME, "zkCli.sh", "-server", address, "get", "/app/color") == "green"


def test_read_only_root_with_any_user(docker):
    for user, options in (
        ("1000:1000", ["--read-only"]),
        ("1000:1000", [*LOCKED_DOWN, "--user=zookeeper"]),
        ("4711:4712", [*LOCKED_DOWN, "--user=4711:4712"]),
        ("4711:0", ["--user=4711"]),
    ):
        with docker.server("-p", "2181:2181", *options) as name:
            serves_kazoo(docker, name)
            assert docker.user_of_server(name) == user


def test_refusals(docker):
    for options, code, advice in (
        ("-eZOO_ENABLE_AUTH=yes", 2, "ZOO_SERVER_USERS"),
        ("--cap-drop=ALL", 2, "--user 1000:1000"),
        ("--cap-drop=ALL -eZOO_SERVER_ID=1", 2, "--user 1001:0"),
        ("-eZOOKEEPER_CLIENT_PORT=2181", 3, "use the confluent tag"),
    ):
        done = docker.attempt("run", "--rm", *options.split(), image.NAME)
        assert done.returncode == code and advice in done.stderr, done
    for options, advice in (
        ("-vparent:/var/lib/zookeeper -eZOO_DATA_DIR=/var/lib/zookeeper/data", "anonymous volume hides"),
        ("", "default tag"),
    ):
        done = docker.attempt("run", "--rm", *options.split(), image.NAMES["confluent"])
        assert done.returncode == 3 and advice in done.stderr, done


def test_volumes_of_the_other_tags(docker):
    volumes = {style: set(docker.inspect(name)["Config"]["Volumes"] or ()) for style, name in image.NAMES.items()}
    assert volumes["confluent"] == {"/var/lib/zookeeper/data", "/var/lib/zookeeper/log", "/etc/zookeeper/secrets"}
    assert volumes["bitnami"] == set()


def test_a_claim_above_the_data_outlives_the_container(docker):
    """Such manifests have their own command, so no check of the entrypoint runs."""
    config = docker.box.write("claim.cfg", "dataDir=/var/lib/zookeeper/data\ndataLogDir=/var/lib/zookeeper/datalog\nclientPort=2181\n")
    options = ("-vclaim:/var/lib/zookeeper", f"-v{config}:/conf/zoo.cfg:ro", "--entrypoint=zkServer.sh")
    with docker.server(*options, command=["start-foreground"]) as name:
        docker("exec", name, "zkCli.sh", "create", "/kept", "value")
    assert Path(docker.inspect("claim")["Mountpoint"], "data/zoo-1/has-log").exists()
    with docker.server(*options, command=["start-foreground"]) as name:
        assert docker("exec", name, "zkCli.sh", "get", "/kept") == "value"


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
    config = box.write("zoo.cfg", "dataDir=/data\ndataLogDir=/datalog\nclientPort=2181\n4lw.commands.whitelist=conf\ntickTime=1234\n")
    with docker.server(*volumes, "-v", f"{config}:/conf/zoo.cfg:ro", "-e", "ZOO_TICK_TIME=999"), kazoo(box) as client, box.network():
        assert client.get("/new")[0] == b"ours" and "tickTime=1234" in client.command(b"conf")


def test_gvisor(docker):
    with docker.server("--runtime=runsc", "-p", "2181:2181") as name:
        serves_kazoo(docker, name)
        # gVisor gives no event of its own for the end of a connection, if that arrives with the response.
        ask = "for _ in $(seq 200); do zoo-server status --alone --server 127.0.0.1; done; true"
        said = docker("exec", name, "bash", "-c", ask)
        assert len(re.findall(r"standalone +serving", said)) == 200, [line for line in said.splitlines() if "unavailable" in line]


def test_compose_survives_its_leader(docker):
    from kazoo.exceptions import ConnectionLoss, NodeExistsError

    box = docker.box
    compose = Engine(
        box, "env", f"ZOO_IMAGE={image.NAME}", "docker-compose", "-p", "zoo", "-f", f"{ROOT}/src/deploy/container/compose.yaml"
    )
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


@pytest.mark.parametrize(
    "options, data, user",
    [
        ("-vnew:/bitnami", "zookeeper/data", "1001:0"),
        ("-vnew:/bitnami/zookeeper --user=1001 --read-only --cap-drop=ALL -eZOOKEEPER_CLIENT_PORT=2181", "data", "1001:0"),
        ("-vnew:/var/lib/zookeeper/data --user=appuser -eZOOKEEPER_CLIENT_PORT=2181", ".", "1000:1000"),
        ("-vnew:/data -eZOOKEEPER_CLIENT_PORT=2181 -eALLOW_ANONYMOUS_LOGIN=yes", ".", "1000:1000"),
    ],
)
def test_new_data_goes_to_the_mounted_volume(docker, options, data, user):
    """Variables of another style do not lead it astray."""
    try:
        with docker.server("-p", "2181:2181", *options.split(), style="confluent" if "/var/lib" in options else "official") as name:
            serves_kazoo(docker, name)
            assert docker.user_of_server(name) == user
        assert Path(docker.inspect("new")["Mountpoint"], data, "zoo-1").is_dir()
    finally:
        docker("volume", "rm", "-f", "new")


def test_commands_and_files_of_other_images(docker):
    for style, variable, script in (
        ("confluent", "ZOOKEEPER_SERVER_ID", "/etc/confluent/docker/run"),
        ("bitnami", "ZOO_SERVER_ID", "/entrypoint.sh /run.sh"),
    ):
        with docker.server(command=["bash", "-c", f"export {variable}=7; exec {script}"], style=style) as name:
            assert docker("exec", name, "sh", "-c", "cat $(sed -n s/^dataDir=//p /conf/zoo.cfg)/myid") == "7"
    config = docker.box.write("bitnami.cfg", "dataDir=/bitnami/zookeeper/data\nclientPort=2181\n4lw.commands.whitelist=ruok\n")
    with docker.server("-v", f"{config}:/opt/bitnami/zookeeper/conf/zoo.cfg:ro") as name:
        assert docker("exec", name, "sh", "-c", "echo ruok | nc localhost 2181") == "imok"
        assert docker.user_of_server(name) == "1001:0"


class Project:
    """A file in the folder `compose`. Its members are zk1, zk2 and so on, and publish the client ports from 2181 on."""

    # The user, and the directories of the snapshots and of the log. Each is a volume's name and a path in that volume.
    STYLES = {
        "official": ("1000:1000", "data", "log"),
        "confluent": ("1000:1000", "data", "log"),
        "bitnami": ("1001:0", "data/zookeeper/data", "data/zookeeper/data"),
    }

    def __init__(self, docker, style, size):
        self.docker, self.box, self.members = docker, docker.box, range(1, 2 if size == "single" else 4)
        self.user, *self.folders = self.STYLES[style]
        self.compose = Engine(
            self.box,
            "env",
            f"IMAGE={image.NAMES[style]}",
            "docker-compose",
            "-p",
            "old",
            "-f",
            f"{ROOT}/tests/system/deploy/compose/{style}-{size}.yaml",
        )

    def __enter__(self):
        self.compose("up", "--no-start")
        return self

    def __exit__(self, error, *_):
        if error:
            print(self.compose("logs", "--no-color"))
        self.compose("down", "-v")

    def folder(self, member, kind):
        volume, _, path = self.folders[kind == "log"].partition("/")
        return Path(self.docker.inspect(f"old_zk{member}-{volume}")["Mountpoint"], path)

    def fill(self, member, source):
        """Arranges Apache's files as the original image would have left them."""
        for file in Path(source, "version-2").iterdir():
            folder = self.folder(member, file.stem) / "version-2"
            folder.mkdir(exist_ok=True)
            shutil.copy(file, folder)
        (self.folder(member, "data") / "myid").write_text(f"{member}\n")
        self.box.run("chown", "-R", self.user, self.folder(member, "data"), self.folder(member, "log"))

    def up_with(self, *znodes):
        """Starts what is missing. Each member must pass the file's health check, and have exactly these znodes below /app."""
        self.compose("up", "-d")
        names = self.compose("ps", "-q").split()
        self.box.wait_for(
            "healthy members", lambda: all(self.docker.inspect(name)["State"]["Health"]["Status"] == "healthy" for name in names)
        )
        assert [self.docker.user_of_server(name) for name in names] == [self.user for _ in self.members]
        for member in self.members:
            with kazoo(self.box, f"127.0.0.1:{2180 + member}") as client:
                client.sync("/app")
                assert set(client.get_children("/app")) == set(znodes), member

    def create(self, znode):
        with kazoo(self.box) as client:
            client.create(f"/app/{znode}")


@pytest.fixture(scope="module")
def data_of_apache():
    """The data directories of a stopped standalone server and of a stopped ensemble."""
    with Server("apache") as single, Ensemble(["apache"] * 3) as ensemble:
        ensemble.start()
        members = [ensemble[member] for member in (1, 2, 3)]
        for server in (single, members[0]):
            with Client(server) as client:
                assert client.create("/app").err == OK and client.create("/app/apache").err == OK
        for server in (single, *members):
            server.stop()
        yield {"single": [single.data_folder], "ensemble": [server.data_folder for server in members]}


@pytest.mark.apache
@pytest.mark.parametrize("size", ["single", "ensemble"])
@pytest.mark.parametrize("style", Project.STYLES)
def test_only_the_image_changes(docker, data_of_apache, style, size):
    with Project(docker, style, size) as project:
        for member, source in enumerate(data_of_apache[size], 1):
            project.fill(member, source)
        project.up_with("apache")
        project.create("ours")
        project.compose("down")
        project.up_with("apache", "ours")
        if size == "single":
            # The guide's way to run a command that needs a stopped server.
            project.compose("stop")
            project.compose("run", "--rm", "zk1", "zoo-server", "export", "/conf/zoo.cfg")
            folders = {"dataDir": project.folder(1, "data"), "dataLogDir": project.folder(1, "log")}
            assert {file.stat().st_uid for file in folders["dataDir"].rglob("*")} == {int(project.user.split(":")[0])}
            with Server("apache", folders) as apache, Client(apache) as client:
                assert client.get("/app/ours").err == OK
            return
        # A member gets a new container. Then it also loses each of its volumes.
        volumes = sorted({f"old_zk2-{folder.partition('/')[0]}" for folder in project.folders})
        znodes = ["apache", "ours"]
        for lost in ([], *([volume] for volume in volumes), *[volumes] * (len(volumes) > 1)):
            project.compose("rm", "-fsv", "zk2")
            for volume in lost:
                docker("volume", "rm", volume)
            znodes.append(f"missed{len(znodes)}")
            project.create(znodes[-1])
            project.up_with(*znodes)


def test_bitnami_ensemble_with_logins(docker):
    variables = """ZOO_SERVERS=zk1:2888:3888,zk2:2888:3888,zk3:2888:3888 ZOO_ENABLE_AUTH=yes ZOO_SERVER_USERS=app
        ZOO_SERVER_PASSWORDS=one ZOO_CLIENT_USER=app ZOO_CLIENT_PASSWORD=one ZOO_ENABLE_QUORUM_AUTH=yes ZOO_QUORUM_SERVER_USERS=peer
        ZOO_QUORUM_SERVER_PASSWORDS=two ZOO_QUORUM_LEARNER_USER=peer ZOO_QUORUM_LEARNER_PASSWORD=two""".split()

    def member(number):
        options = [f"-e{each}" for each in (*variables, f"ZOO_SERVER_ID={number}")]
        return docker.server("--network=logins", f"--network-alias=zk{number}", *options)

    def acl_at(name):
        return docker("exec", name, "zkCli.sh", "-waitforconnection", "getAcl", "/")

    docker("network", "create", "logins")
    with member(2) as second, member(3):
        with member(1) as first:
            assert acl_at(first) == "'sasl,'app\n: cdrwa"
            assert docker.attempt("exec", second, "zoo-server", "shell", "create", "/a").returncode == 1
            docker("exec", first, "zkCli.sh", "setAcl", "/", "world:anyone:r,sasl:app:cdrwa")
        # Member 1 has lost its volume, which must not bring the first ACLs back.
        with member(1) as first:
            assert "anyone" in acl_at(first)


def test_restore_in_a_container(docker):
    """The commands of the guide."""
    options = ["-varchive:/archive", "-eZOO_BACKUP_STORE=/archive", "-eALLOW_ANONYMOUS_LOGIN=yes"]
    with docker.server(*options, "-vlost:/bitnami") as name:
        docker("exec", name, "zkCli.sh", "create", "/app", "kept")
        docker.box.wait_for(
            "the archive", lambda: "restorable" in docker.attempt("exec", name, "zoo-server", "backup", "list", "/archive").stdout
        )
    options.append("-vrestored:/bitnami")
    docker("run", "--rm", *options, image.NAME, "zoo-server", "backup", "restore", "/archive", "/conf/zoo.cfg")
    with docker.server(*options) as name:
        assert docker("exec", name, "zkCli.sh", "get", "/app") == "kept"


def test_clone_with_windows_line_ends_and_a_strict_umask(docker):
    clone = Path(docker.box.path("clone"))
    for file in (Path(ROOT, "LICENSE"), *Path(ROOT, "src/deploy").glob("bin/*"), *Path(ROOT, "src/deploy/container").rglob("*")):
        if file.is_file():
            copy = clone / file.relative_to(ROOT)
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes(file.read_bytes().replace(b"\n", b"\r\n"))
    docker.box.run("chmod", "-R", "a-x,u+X,go=", clone)
    docker("load", "-i", image.build(source=clone))
    try:
        with docker.server("--user=4711") as name:
            for check in ("zkServer.sh status", "cub zk-ready localhost:2181 30", "/opt/bitnami/scripts/zookeeper/healthcheck.sh"):
                docker("exec", name, *check.split())
    finally:
        docker("load", "-i", docker.box.path("image.tar"))


@pytest.mark.cargo
def test_dockerfile_compiles_the_server():
    with docker_with_image("dockerfile", compiles=True) as docker:
        test_docker_without_options(docker)
