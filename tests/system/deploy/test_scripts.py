"""Tests zkServer.sh, zkCli.sh, zkCleanup.sh and the image's entrypoint with real servers, but without containers.

As root, the tests run the scripts as the user nobody, because the entrypoint would change users and permissions would
not apply. test_containers.py covers the start as root.
"""

import contextlib
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from tests.system import ROOT
from tests.system.lib.client import OK, Client
from tests.system.lib.disks import temporary_folder
from tests.system.lib.servers import four_letters, free_port, zoo_binary
from tests.system.lib.wait import wait_for

DEPLOY = Path(ROOT, "src", "deploy")
DOCKERFILE = (DEPLOY / "container" / "Dockerfile").read_text()
NOBODY = 65534
USER = dict(user=NOBODY, group=NOBODY, extra_groups=[]) if os.geteuid() == 0 else {}


class Site:
    """The directories and the environment of one server."""

    def __init__(self, folder, installed):
        self.folder, self.port = Path(folder), free_port()
        self.conf, self.data = self.folder / "conf", self.folder / "data"
        self.env = {"PATH": f"{installed}/bin:{installed}/container:{installed}/container/tools:/usr/bin:/bin", "ZOOCFGDIR": str(self.conf)}
        self.foreground = []
        self.conf.mkdir()
        if USER:
            for each in (self.folder, self.conf):
                os.chown(each, NOBODY, NOBODY)

    def write(self, name, *lines):
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("".join(f"{line}\n" for line in lines))
        if USER:
            for each in (path, *(parent for parent in path.parents if parent.is_relative_to(self.folder))):
                os.chown(each, NOBODY, NOBODY)
        return path

    def configure(self, *lines, name="conf/zoo.cfg"):
        return self.write(name, f"dataDir = {self.data} ", "admin.enableServer=false", "initLimit=10", "syncLimit=5", *lines)

    def as_image(self, **variables):
        """Sets the variables of the Dockerfile, with directories and a port of this site."""
        self.env |= dict(re.findall(r"\b(ZOO_\w+)=(\S+)", DOCKERFILE))
        self.env |= {key: f"{self.folder}{value}" for key, value in self.env.items() if re.fullmatch("ZOO_.*_DIR", key)}
        self.env["ENTRYPOINT_ROOT"] = str(self.folder)
        self.env |= {"ZOO_ADMINSERVER_ENABLED": "false", "ZOO_SERVERS": member(1, self.port), **variables}

    def run(self, *command, code=0, **variables):
        done = subprocess.run(
            command,
            env=self.env | variables,
            cwd=self.folder,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=120,
            **USER,
        )
        assert code is None or done.returncode == code, done
        return done

    def cli(self, *words, **options):
        return self.run("zkCli.sh", "-server", f"127.0.0.1:{self.port}", *words, **options).stdout

    def spawn(self, *command):
        """Starts a server in the foreground, and waits for the line that Testcontainers users wait for on its stdout."""
        with open(self.folder / "output", "w") as output, open(self.folder / "errors", "w") as errors:
            process = subprocess.Popen(command, env=self.env, cwd=self.folder, stdout=output, stderr=errors, **USER)
        self.foreground.append(process)
        wait_for("the log line", lambda: process.poll() is not None or re.search("binding to port.*\n", self.output()))
        assert process.poll() is None, self.output() + (self.folder / "errors").read_text()
        return process

    def output(self):
        return (self.folder / "output").read_text()

    def wait_for_mode(self, mode, *file):
        wait_for(mode, lambda: self.run("zkServer.sh", "status", *file, code=None).stdout.endswith(f"\nMode: {mode}\n"), every=0.2)

    def close(self):
        for process in self.foreground:
            process.kill()
            process.wait()
        for file in self.folder.rglob("*.pid"):
            with contextlib.suppress(OSError, ValueError):
                if os.readlink(f"/proc/{int(file.read_text())}/cwd") == str(self.folder):
                    os.kill(int(file.read_text()), signal.SIGKILL)


@pytest.fixture(scope="module")
def installed():
    """A copy of the programs that any user can run."""
    with temporary_folder() as folder:
        os.chmod(folder, 0o755)
        shutil.copytree(DEPLOY / "bin", f"{folder}/bin")
        shutil.copytree(DEPLOY / "container", f"{folder}/container")
        shutil.copy(zoo_binary(), f"{folder}/bin/zoo-server")
        yield folder


@pytest.fixture
def new_site(installed, cleanup):
    return lambda: cleanup.enter_context(contextlib.closing(Site(cleanup.enter_context(temporary_folder()), installed)))


@pytest.fixture
def site(new_site):
    return new_site()


def member(number, client_port):
    return f"server.{number}=127.0.0.1:{free_port()}:{free_port()};127.0.0.1:{client_port}"


def terminate(process):
    process.terminate()
    assert process.wait(60) == 0


def test_start_and_stop(site):
    site.configure(f"clientPort={site.port}")
    pid_file = site.data / "zookeeper_server.pid"
    assert "no zookeeper to stop" in site.run("zkServer.sh", "stop").stdout
    assert "Error contacting service" in site.run("zkServer.sh", "status", code=1).stdout
    assert site.run("zkServer.sh", "start").stdout == "Starting zookeeper ... STARTED\n"
    first = pid_file.read_text()
    assert f"already running as process {first}" in site.run("zkServer.sh", "start", code=1).stdout
    site.wait_for_mode("standalone")
    site.cli("create", "/kept", "value")
    site.cli("get", "/missing", code=1)

    version = re.search(r"version: (\S+),", four_letters("127.0.0.1", site.port, b"srvr").decode())[1]
    assert site.run("zkServer.sh", "version").stdout == f"Apache ZooKeeper, version {version}\n"
    assert f"/apache-zookeeper-{version.split('-')[0]}-bin" in DOCKERFILE

    assert site.run("zkServer.sh", "restart").stdout.endswith("STOPPED\nStarting zookeeper ... STARTED\n")
    assert pid_file.read_text() != first
    site.wait_for_mode("standalone")
    assert site.cli("get", "/kept") == "value\n"
    assert site.run("zkServer.sh", "stop").stdout == "Stopping zookeeper ... STOPPED\n"
    assert not pid_file.exists()
    site.run("zkServer.sh", "status", code=1)
    site.run("zkServer.sh", "begin", code=1)

    foreground = site.spawn("zkServer.sh", "start-foreground")
    site.wait_for_mode("standalone")
    assert site.run("zkServer.sh", "stop").stdout.endswith("STOPPED\n") and foreground.wait(60) == 0, "it has no pid file"


def test_start_reports_a_failure(site):
    site.configure("clientPort=none")
    done = site.run("zkServer.sh", "start", code=1)
    assert done.stdout.endswith("FAILED TO START\n") and "clientPort" in done.stderr, done
    assert "cannot read" in site.run("zkServer.sh", "start", "missing.cfg", code=1).stderr
    shutil.rmtree(site.data)
    for command in ("start", "start-foreground"):
        assert site.run("zkServer.sh", command, code=None, ZOO_DATADIR_AUTOCREATE_DISABLE="1").returncode != 0
        assert not site.data.exists()
        site.configure(f"clientPort={site.port}")


def test_restart_checks_the_configuration_first(site):
    site.configure(f"clientPort={site.port}")
    server = site.spawn("zkServer.sh", "start-foreground")
    site.write("conf/java.env", "JVMFLAGS = -Xmx1g")
    assert "java.env:1" in site.run("zkServer.sh", "restart", code=1).stderr
    (site.conf / "java.env").unlink()
    site.configure("clientPort=none")
    assert "nothing was stopped" in site.run("zkServer.sh", "restart", code=1).stderr and server.poll() is None
    site.configure(f"clientPort={site.port}", "unknownKey=1", f"zoo.backup.store={site.folder}/archive", "zoo.backup.interval=1s")
    assert site.run("zkServer.sh", "restart").stdout.endswith("STARTED\n") and server.wait(60) == 0


def test_the_client_uses_tls_or_does_not_connect(site):
    keys, ca = (site.write(name, Path(ROOT, "tests/data/stores", name).read_text()) for name in ("server.pem", "ca.pem"))
    site.configure(f"clientPort={site.port}", "client.portUnification=true", f"ssl.keyStore.location={keys}", "ssl.clientAuth=none")
    site.spawn("zkServer.sh", "start-foreground")
    site.wait_for_mode("standalone")

    def run(name, content, code):
        (file := site.write(f"conf/{name}")).write_bytes(content)
        done = site.run("zkCli.sh", "-server", f"localhost:{site.port}", "ls", "/", code=code)
        file.unlink()
        assert "hush" not in done.stderr, done
        return done.stderr

    clean = f'CLIENT_JVMFLAGS="-Dzookeeper.client.secure=true -Dzookeeper.ssl.trustStore.location={ca} -Dx=hush"\n'
    for name in "java.env", "environment":
        run(name, clean.encode(), 0)
        assert "missing.pem" in run(name, clean.replace("ca.pem", "missing.pem").encode(), 1)
        assert "has printed errors" in run(name, f"{clean}ls /hush".encode(), 0)
        for content in [
            clean.encode("utf-8-sig"),
            clean.encode("utf-16"),
            clean.replace('"', "\u201c").encode(),
            clean.replace('hush"', "hush").encode(),
            f"{clean}{clean.replace('CLIENT', 'SERVER')}CLIENT_JVMFLAGS=-Xmx1g".encode(),
        ]:
            assert name in run(name, content, 1), content


def test_stale_pid_file_names_another_program(site):
    site.configure(f"clientPort={site.port}")
    other = subprocess.Popen(["cat"], stdin=subprocess.PIPE, **USER)
    site.foreground.append(other)
    for command in ("stop", "start"):
        site.write("data/zookeeper_server.pid", other.pid)
        site.run("zkServer.sh", command)
    site.run("zkServer.sh", "stop")
    assert other.poll() is None


def test_paths_can_be_overridden(site, installed):
    file = site.configure(f"clientPort={site.port}", name="other conf/a.cfg")
    site.write("other conf/zookeeper-env.sh", f"ZOO_LOG_DIR={site.folder}/out", f"ZOOPIDFILE={site.folder}/run/z.pid")
    (site.folder / "link").symlink_to(f"{installed}/bin/zkServer.sh")
    site.run("./link", "--config", file.parent, "start", "a.cfg")
    assert (site.folder / "run/z.pid").exists() and list(site.folder.glob("out/zookeeper-*-server-*.out"))
    site.wait_for_mode("standalone", file)
    site.run("zkServer.sh", "stop", ZOOCFGDIR=str(file.parent), ZOOCFG="a.cfg")
    site.run("zkServer.sh", "status", file, code=1)
    site.spawn("bash", "-c", "exec 2>&1 " + site.run("zkServer.sh", "print-cmd", file).stdout.split(">>")[0])


def test_flags_reach_the_server(site):
    site.configure(f"clientPort={site.port}")
    # If the server ran this file again, its warning about the output would name the file.
    site.write("conf/java.env", "echo loaded >&2", 'if true; then SERVER_JVMFLAGS+=" -Dzookeeper.4lw.commands.whitelist=*"; fi')
    site.env |= {
        "JVMFLAGS": "-Djute.maxbuffer=2000",
        "JAVA_TOOL_OPTIONS": "-Dzookeeper.extendedTypesEnabled=true",
        "ZOO_SERVER_OPTS": "--log-format json",
    }
    server = site.spawn("zkServer.sh", "start-foreground")
    assert four_letters("127.0.0.1", site.port, b"ruok") == b"imok"
    site.cli("create", "-t", "1000", "/ttl", "x" * 1000)
    site.cli("create", "/large", "x" * 3000, code=1)
    assert f'"binding to port 0.0.0.0/0.0.0.0:{site.port}"' in site.output() and "java.env" not in site.output()
    assert "has printed errors" in site.output() and "has printed errors" in (site.folder / "errors").read_text()
    # The server has replaced the shell, so it receives the signal.
    terminate(server)
    (site.conf / "java.env").chmod(0)
    assert "cannot read" in site.run("zkServer.sh", "start-foreground", code=1).stderr


def test_status_of_members(new_site):
    one, two = new_site(), new_site()
    members = [member(1, one.port), member(2, two.port)]
    one.configure(*members)
    two.configure(f"dynamicConfigFile={two.write('conf/members', *members)}")
    one.write("data/myid", 1)
    two.write("data/myid", 2)
    # The line appears without a quorum, because Testcontainers starts the members one after the other.
    one.spawn("zkServer.sh", "start-foreground")
    done = one.run("zkServer.sh", "status", code=1)
    assert f"Client port found: {one.port}." in done.stdout and "Mode" not in done.stdout, done
    leader = two.spawn("zkServer.sh", "start-foreground")
    one.wait_for_mode("follower")
    two.wait_for_mode("leader")
    terminate(one.foreground[0])
    one.env["JVMFLAGS"] = "-Dreadonlymode.enabled=true"
    terminate(leader)
    one.spawn("zkServer.sh", "start-foreground")
    one.wait_for_mode("read-only")


def test_status_with_tls(site):
    keys, ca, client = (
        site.write(name, Path(ROOT, "tests/data/stores", name).read_text()) for name in ("server.pem", "ca.pem", "client.pem")
    )
    secure = free_port()
    tls = [f"secureClientPort={secure}", f"ssl.keyStore.location={keys}", f"ssl.trustStore.location={ca}"]
    site.configure(*tls, f"clientPort={site.port}")
    only_tls = site.configure(*tls, name="conf/tls.cfg")
    site.spawn("zkServer.sh", "start-foreground")
    for port in (site.port, secure):
        wait_for("a line for each port", lambda: re.search(rf"binding to port \S*:{port}\n", site.output()))
    # The user of a health check often cannot read the server's key.
    keys.chmod(0)
    site.run("zkServer.sh", "status", only_tls, code=1)
    site.env["CLIENT_JVMFLAGS"] = (
        f"-Dzookeeper.client.secure=true -Dzookeeper.ssl.trustStore.location={ca} -Dzookeeper.ssl.keyStore.location={client}"
    )
    site.wait_for_mode("standalone", only_tls)
    site.wait_for_mode("standalone")
    assert site.run("zkCli.sh", "-server", f"localhost:{secure}", "ls", "/").stdout == "[zookeeper]\n"


def test_cleanup_keeps_the_newest_snapshots(site):
    site.configure(f"clientPort={site.port}", "snapCount=2", "autopurge.purgeInterval=0")
    server = site.spawn("zkServer.sh", "start-foreground")
    site.cli("create", "/kept", "value")

    def snapshots():
        return sorted(file.name for file in site.data.glob("zoo-1/snapshot.*") if re.fullmatch(r"snapshot\.\w+", file.name))

    def write_and_count():
        site.cli("create", "-s", "/n")
        return len(snapshots())

    wait_for("six snapshots", lambda: write_and_count() >= 6)
    terminate(server)
    before = snapshots()
    for wrong in ([], ["-n"], [site.conf, "-n", "3"]):
        site.run("zkCleanup.sh", *wrong, code=1)
    assert snapshots() == before
    site.run("zkCleanup.sh", site.data, "-n", "4")
    assert snapshots() == before[-4:]
    site.spawn("zkServer.sh", "start-foreground")
    site.run("zkCleanup.sh", "-n", "3")
    assert before[-4] not in snapshots() and site.cli("get", "/kept") == "value\n"


def test_entrypoint_writes_missing_files(site):
    site.as_image(ZOO_ADMINSERVER_ENABLED="true", ZOO_SERVERS="")
    assert site.run("docker-entrypoint.sh", "echo", "a  b").stdout == "a  b\n"
    config = site.conf / "zoo.cfg"
    assert config.read_text().splitlines()[1:] == [
        f"dataDir={site.data}",
        f"dataLogDir={site.folder}/datalog",
        "tickTime=2000",
        "initLimit=5",
        "syncLimit=2",
        "autopurge.snapRetainCount=3",
        "autopurge.purgeInterval=1",
        "maxClientCnxns=60",
        "standaloneEnabled=true",
        "admin.enableServer=true",
        "server.1=localhost:2888:3888;2181",
    ]
    assert (site.data / "myid").read_text() == "1\n"
    site.run("zoo-server", "run", config, "--check")

    site.write("conf/zoo.cfg", "mounted=true")
    said = site.run("docker-entrypoint.sh", "true", ZOO_MY_ID="2", ZOO_CFG_EXTRA="a=b").stderr
    assert (config.read_text(), (site.data / "myid").read_text()) == ("mounted=true\n", "1\n")
    assert "ZOO_MY_ID=2 has no effect" in said and "ZOO_CFG_EXTRA" in said, said
    site.conf.chmod(0)
    site.run("docker-entrypoint.sh", "true", code=2)
    site.conf.chmod(0o755)

    config.unlink()
    (site.data / "myid").unlink()
    assert "ZOO_SERVERS" in site.run("docker-entrypoint.sh", "true", code=2, ZOO_SERVERS="server.1=a:2888:3888 b:2888:3888").stderr
    assert not config.exists()
    site.write("x=a file that the pattern matches")
    site.run(
        "docker-entrypoint.sh",
        "true",
        ZOO_MY_ID="7",
        ZOO_SERVERS=" server.7=a:1:2;3\n server.8=b:1:2;3",
        ZOO_4LW_COMMANDS_WHITELIST="srvr, ruok",
        ZOO_CFG_EXTRA="x=* y=1",
    )
    assert config.read_text().splitlines()[-5:] == [
        "server.7=a:1:2;3",
        "server.8=b:1:2;3",
        "4lw.commands.whitelist=srvr, ruok",
        "x=*",
        "y=1",
    ]
    assert (site.data / "myid").read_text() == "7\n"


@pytest.mark.mounts
def test_the_defaults_of_the_image_live_within_a_small_volume(site, mount):
    """Heartbeats take more than the volume has."""
    disk = mount("tmpfs", 64)
    os.chmod(Path(disk).parent, 0o755)
    site.as_image(ZOO_DATA_DIR=f"{disk}/data", ZOO_DATA_LOG_DIR=f"{disk}/datalog")
    site.spawn("docker-entrypoint.sh", "zkServer.sh", "start-foreground")
    site.wait_for_mode("standalone")
    with Client("127.0.0.1", site.port) as client:
        assert {client.set("/", bytes(100)).err for _ in range(20_000)} == {OK}


def test_entrypoint_turns_archiving_on(site):
    site.as_image()
    archive, secret = site.folder / "archive", site.write("secret", "one two")
    variables = {"ZOO_BACKUP_STORE": str(archive), "ZOO_BACKUP_KEEP": "3d", "AWS_SECRET_ACCESS_KEY_FILE": str(secret)}
    assert site.run("docker-entrypoint.sh", "printenv", "AWS_SECRET_ACCESS_KEY", **variables).stdout == "one two\n"
    for name in "GOOGLE_SERVICE_ACCOUNT_KEY", "AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_SAS_TOKEN", "AZURE_CLIENT_SECRET":
        assert site.run("docker-entrypoint.sh", "printenv", name, **variables, **{f"{name}_FILE": str(secret)}).stdout == "one two\n"
    assert (site.conf / "zoo.cfg").read_text().endswith(f"zoo.backup.store={archive}\nzoo.backup.keep=3d\n")
    assert site.run("docker-entrypoint.sh", "true", **variables).stderr == ""
    for name, value in [("ZOO_BACKUP_STORE", "s3://other"), ("AWS_SECRET_ACCESS_KEY", "three"), ("AWS_ACCESS_KEY_ID_FILE", "/none")]:
        said = site.run("docker-entrypoint.sh", "true", code=2, **variables | {name: value}).stderr
        assert name in said and "two" not in said and "three" not in said, said


def test_entrypoint_with_read_only_conf(site):
    site.as_image(ZOO_STANDALONE_ENABLED="false", ZOO_CFG_EXTRA="reconfigEnabled=true skipACL=yes")
    site.conf.chmod(0o555)
    start = ("docker-entrypoint.sh", "zkServer.sh", "start-foreground")
    server = site.spawn(*start)
    site.wait_for_mode("leader")
    observer = member(2, free_port()).replace(";", ":observer;")
    site.cli("reconfig", "-add", observer)
    terminate(server)
    server = site.spawn(*start)
    site.wait_for_mode("leader")
    assert observer in site.cli("config")
    terminate(server)

    site.run("docker-entrypoint.sh", "zoo-server", "export", site.conf / "zoo.cfg")
    site.env["ZOO_4LW_COMMANDS_WHITELIST"] = "ruok"
    site.spawn(*start)
    assert four_letters("127.0.0.1", site.port, b"ruok") == b"imok"


# --- the styles of Confluent's and Bitnami's images ---

START = ("docker-entrypoint.sh", "zkServer.sh", "start-foreground")
CONFLUENT_DATA, BITNAMI_DATA = "var/lib/zookeeper/data", "bitnami/zookeeper/data"


def words(text):
    return dict(word.split("=", 1) for word in text.split())


@pytest.fixture
def image(site):
    """A site with only the Dockerfile's variables."""
    site.as_image(ZOO_SERVERS="", ZOO_ADMINSERVER_ENABLED="")
    return site


def translated(site, **variables):
    """The keys of the zoo.cfg that the entrypoint writes, without a complaint."""
    assert site.run("docker-entrypoint.sh", "true", **variables).stderr == ""
    return dict(line.split("=", 1) for line in (site.conf / "zoo.cfg").read_text().splitlines()[1:])


def test_variables_of_confluent(image):
    variables = words("""ZOOKEEPER_SERVER_ID=2 ZOOKEEPER_SERVERS=a:1:2;b:1:2;[::1]:1:2:observer; ZOOKEEPER_GROUPS=1;2
        ZOOKEEPER_WEIGHTS=1;0 ZOOKEEPER_SECURE_CLIENT_PORT=2281 ZOOKEEPER_SYNC_LIMIT=7 ZOOKEEPER_JUTE_MAX_BUFFER=9
        ZOOKEEPER_SSL_QUORUM=true ZOOKEEPER_SSL_QUORUM_KEYSTORE_PASSWORD=a*b ZOOKEEPER_SSL_OCPS=true ZOOKEEPER_SKIP_ACL=no
        ZOOKEEPER_AUTH_PROVIDER_SASL=a.B ZOOKEEPER_QUORUM_AUTH_LEARNER_REQUIRE_SASL=true ZOOKEEPER_SASL_ENABLED=FALSE
        ZOOKEEPER_CLIENT_PORT=tcp://10.0.0.1:2181 ZOOKEEPER_SSL_SERVICE_HOST=10.0.0.1 ZOOKEEPER_LOG4J_ROOT_LOGLEVEL=WARN
        KAFKA_JMX_OPTS=-Dzookeeper.skipACL=no""")
    assert translated(image, **variables) == words(f"""dataDir={image.data} dataLogDir={image.folder}/datalog initLimit=10
        syncLimit=7 autopurge.purgeInterval=1 server.1=a:1:2 server.2=b:1:2 server.3=[::1]:1:2:observer group.1=1 group.2=2
        weight.1=1 weight.2=0 secureClientPort=2281 jute.maxbuffer=9 sslQuorum=true ssl.quorum.keyStore.password=a*b
        ssl.ocsp=true skipACL=no authProvider.sasl=a.B quorum.auth.learnerRequireSasl=true""")
    assert (image.data / "myid").read_text() == "2\n"
    assert all(file.stat().st_mode & 0o77 == 0 for file in image.conf.iterdir()), "they hold a password"
    passed = image.run("docker-entrypoint.sh", "printenv", "ZOO_SERVER_OPTS", "KAFKA_JMX_OPTS", **variables).stdout
    assert passed.split() == ["--log-level", "warn", "-Dzookeeper.skipACL=no"]


def test_variables_of_bitnami(image):
    variables = words(f"""ZOO_SERVER_ID_FILE={image.write("id", 5)} ZOO_SERVERS=a:1:2::5,b:1:2:observer::9 ZOO_PORT_NUMBER=2000
        ALLOW_ANONYMOUS_LOGIN=yes ZOO_RECONFIG_ENABLED=yes ZOO_LISTEN_ALLIPS_ENABLED=no ZOO_AUTOPURGE_INTERVAL=2 ZOO_INIT_LIMIT=5
        ZOO_TLS_CLIENT_ENABLE=true ZOO_TLS_CLIENT_KEYSTORE_FILE=/k ZOO_TLS_CLIENT_AUTH=want ZOO_TLS_QUORUM_ENABLE=1
        ZOO_TLS_QUORUM_TRUSTSTORE_PASSWORD_FILE={image.write("secret", "hush")} ZOO_4LW_COMMANDS_WHITELIST=ruok
        ZOO_TICK_TIME=1 ZOO_CFG_tickTime=3 ZOO_CFG_enforce_auth_enabled=true ZOO_DATA_LOG_DIR=/log""")
    assert translated(image, **variables) == words(f"""dataDir={image.data} dataLogDir=/log tickTime=3 initLimit=5 syncLimit=5
        maxSessionTimeout=40000 autopurge.purgeInterval=2 clientPort=2000 admin.serverAddress=127.0.0.1 reconfigEnabled=true
        quorumListenOnAllIPs=false server.5=a:1:2;2000 server.9=b:1:2:observer;2000 secureClientPort=3181 ssl.clientAuth=want
        ssl.keyStore.location=/k sslQuorum=true ssl.quorum.trustStore.password=hush 4lw.commands.whitelist=ruok
        enforce.auth.enabled=true""")
    assert (image.data / "myid").read_text() == "5\n"
    by_position = translated(image, ZOO_SERVERS="a:1:2; [fe80::1]:1:2\n c:1:2")
    assert [by_position[f"server.{n}"] for n in (1, 2, 3)] == ["a:1:2;2181", "[fe80::1]:1:2;2181", "c:1:2;2181"]
    assert "server.1" not in translated(image, ZOO_SERVERS="0.0.0.0:2888:3888")


@pytest.mark.parametrize(
    "variables",
    [
        "ZOOKEEPER_SERVERS=a:2181,b:2181",
        "ZOOKEEPER_SERVERS=a:1:2;b:1:2",
        "ZOOKEEPER_SERVER_ID=one",
        "ZOO_SERVERS=a:1:2::1,b:1:2",
        "ZOO_SERVERS=a:1:2::1,b:1:2::1",
        "ZOO_MY_ID=1 ZOO_SERVER_ID=2",
        "ZOOKEEPER_TICK_TIME=1 ZOO_TICK_TIME=2",
        "ALLOW_ANONYMOUS_LOGIN=no",
        "ZOO_ENABLE_AUTH=hush",
        "ZOO_ENABLE_QUORUM_AUTH=yes",
        "ZOO_SERVER_PASSWORDS_FILE=/none",
        'ZOO_SERVER_PASSWORDS=hush" ZOO_SERVER_USERS=a ZOO_ENABLE_AUTH=yes',
        "ZOO_CFG_ssl_keyStore_password_FILE=/hush",
        "ZOO_SERVER_USERS=a,b ZOO_SERVER_PASSWORDS=hush ZOO_ENABLE_AUTH=yes",
        "ZOO_TLS_ENABLE=hush",
        "ZOOKEEPER_SASL_ENABLED=true",
        "ZOOKEEPER_REQUIRE_CLIENT_AUTH_SCHEME=hush",
        "ZOOKEEPER_SSL_KEY_PASSWORD=hush",
    ],
)
def test_entrypoint_refuses(image, variables):
    # A server that starts by mistake ends at once.
    done = image.run(*START, code=2, ZOO_SERVER_OPTS="--version", **words(variables))
    assert variables.split("=")[0] in done.stderr and "hush" not in done.stderr and not done.stdout, done


def test_entrypoint_names_variables_without_effect(image):
    idle = words("ZOO_HEAP_SIZE=1 ZOO_SERVER_PASSWORDS=hush ZOO_TLS_CLIENT_KEYSTORE_FILE=/hush ZOOKEEPER_DATA_DIR=/a KAFKA_JMX_PORT=1")
    said = image.run("docker-entrypoint.sh", "true", **idle).stderr
    assert all(name in said for name in idle) and "hush" not in said, said

    # The operator has edited and mounted a copy of the generated file.
    own = image.write("conf/zoo.cfg", (image.conf / "zoo.cfg").read_text(), "tickTime = 7").read_text()
    (image.conf / "zoo.cfg.generated").unlink()
    said = image.run("docker-entrypoint.sh", "true", ZOOKEEPER_TICK_TIME="7", ZOOKEEPER_INIT_LIMIT="3").stderr
    assert "ZOOKEEPER_INIT_LIMIT" in said and "ZOOKEEPER_TICK_TIME" not in said, said
    for vital in (
        "ZOOKEEPER_SERVERS=a:1:2;b:1:2",
        "ZOO_SERVERS=a:1:2,b:1:2",
        "ZOO_TLS_QUORUM_ENABLE=yes",
        "ZOO_ENABLE_AUTH=yes ZOO_SERVER_USERS=a ZOO_SERVER_PASSWORDS=b",
    ):
        assert vital.split("=")[0] in image.run("docker-entrypoint.sh", "true", code=2, **words(vital)).stderr
    assert (image.conf / "zoo.cfg").read_text() == own


@pytest.mark.parametrize("later", ["ZOOKEEPER_SERVER_ID=2 ZOOKEEPER_SERVERS=a:1:2;b:1:2", "ZOO_SERVER_ID=2 ZOO_SERVERS=a:1:2,b:1:2"])
def test_script_sets_variables_after_the_entrypoint(image, later):
    image.run("docker-entrypoint.sh", "env", *later.split(), "docker-entrypoint.sh", "true")
    assert "server.2=b:1:2" in (image.conf / "zoo.cfg").read_text() and (image.data / "myid").read_text() == "2\n"


@pytest.mark.parametrize(
    "data, log, other", [(CONFLUENT_DATA, "var/lib/zookeeper/log", "data"), (BITNAMI_DATA, BITNAMI_DATA, CONFLUENT_DATA)]
)
def test_entrypoint_finds_the_data(image, data, log, other):
    image.write(f"{data}/version-2/snapshot.0")
    for variables in ({}, {"ZOOKEEPER_CLIENT_PORT": "2181"}, {"ALLOW_ANONYMOUS_LOGIN": "yes"}, {"ZOO_SERVERS": member(1, 1)}):
        keys = translated(image, **variables)
        assert (keys["dataDir"], keys["dataLogDir"]) == (f"{image.folder}/{data}", f"{image.folder}/{log}")
    assert (image.folder / data / "myid").exists() and not image.data.exists()
    assert f"/{data} holds data" in image.run("docker-entrypoint.sh", "true", code=3, ZOO_CFG_dataDir="/empty").stderr

    image.write(f"{other}/zoo-1/epochs.1")
    said = image.run("docker-entrypoint.sh", "true", code=3).stderr
    assert f"{image.folder}/{data}" in said and f"{image.folder}/{other}" in said, said
    said = image.run("docker-entrypoint.sh", "true", ZOO_CFG_EXTRA=f"dataDir={image.folder}/{data}").stderr
    assert f"ignoring the data in {image.folder}/{other}" in said, said


def test_entrypoint_reports_anonymous_volumes(image):
    def said(*named, code=0, **variables):
        anonymous = [path for path in ("data", "datalog", CONFLUENT_DATA, "var/lib/zookeeper/log") if path not in named]
        mounts = image.write(
            "mounts",
            *(f"1 1 0:1 /volumes/{'a' * 64}/_data {image.folder}/{path} rw" for path in anonymous),
            *(f"1 1 0:1 /volumes/mine/_data {image.folder}/{path} rw" for path in named),
        )
        (image.conf / "zoo.cfg").unlink(missing_ok=True)
        return image.run("docker-entrypoint.sh", "true", code=code, ENTRYPOINT_MOUNTS=str(mounts), **variables).stderr

    assert said() == said("data", "datalog") == said("bitnami") == ""
    assert "/datalog ends with the container" in said("data")
    parent = image.folder / "var/lib/zookeeper"
    moved = {"ZOO_DATA_DIR": f"{parent}/own", "ZOO_DATA_LOG_DIR": f"{parent}/log"}
    assert f"hides {parent}/log" in said("var/lib/zookeeper", code=3, **moved)
    # Compose keeps the anonymous volumes when the operator adds a volume.
    image.write("data/zoo-1/epochs.1")
    assert f"{BITNAMI_DATA} is not used" in said("bitnami", ALLOW_ANONYMOUS_LOGIN="yes")


def test_the_default_image_has_only_the_official_volumes():
    """Another one would cover a part of a claim at /var/lib/zookeeper."""
    assert re.findall(r"(?m)^VOLUME (.*)", DOCKERFILE) == ['["/data", "/datalog", "/logs"]']


def test_an_image_without_the_volume_of_the_style_does_not_start_empty(image):
    (image.folder / CONFLUENT_DATA).mkdir(parents=True)
    image.write(f"{CONFLUENT_DATA}/myid", 1)
    confluent = {"ZOOKEEPER_CLIENT_PORT": "2181", "ZOO_SERVER_OPTS": "--check"}
    assert "use the confluent tag" in image.run(*START, code=3, IMAGE_STYLE="official", **confluent).stderr
    image.run(*START, IMAGE_STYLE="confluent", **confluent)
    mounts = image.write("mounts", f"1 1 0:1 /volumes/mine/_data {image.folder}/{CONFLUENT_DATA} rw")
    assert "zookeeper/log, so" in image.run(*START, code=3, IMAGE_STYLE="official", ENTRYPOINT_MOUNTS=str(mounts), **confluent).stderr
    image.write("mounts", f"1 1 0:1 /volumes/mine/_data {image.folder}/var/lib/zookeeper rw")
    image.run(*START, IMAGE_STYLE="official", ENTRYPOINT_MOUNTS=str(mounts), **confluent)


@pytest.mark.parametrize(
    "variables, port",
    [
        ("ALLOW_ANONYMOUS_LOGIN=yes", "2181"),
        ("ZOO_PORT=2000", "2000"),
        ("ZOO_CFG_EXTRA=secureClientPort=2281", None),
        ("ZOOKEEPER_SECURE_CLIENT_PORT=2281", None),
        ("JVMFLAGS=-DsecureClientPort=2281", None),
    ],
)
def test_members_without_a_client_port(image, variables, port):
    assert translated(image, ZOO_SERVERS="server.1=a:1:2 server.2=b:1:2", **words(variables)).get("clientPort") == port


def test_leftovers_of_confluent(image):
    assert "no effect: ZOOKEEPER_SERVERS" in image.run(*START, ZOO_SERVER_OPTS="--check", ZOOKEEPER_SERVERS="server.1=a:1:2").stderr
    image.run("docker-entrypoint.sh", "true", code=2, ZOOKEEPER_SERVERS="server.1=a:1:2 server.2=b:1:2")
    image.write("etc/confluent/docker/zookeeper.properties.template", "sessionRequireClientSASLAuth=true")
    assert "template" in image.run("docker-entrypoint.sh", "true", code=2, ZOO_SERVERS=member(1, 1)).stderr


def test_logins_of_bitnami(image):
    image.env |= words(f"""ZOO_PORT_NUMBER={image.port} ZOO_ENABLE_ADMIN_SERVER=no ZOO_ENABLE_AUTH=yes ZOO_SERVER_USERS=ann,b.b
        ZOO_SERVER_PASSWORDS=hush1,hush:2 ZOO_CLIENT_USER=b.b ZOO_CLIENT_PASSWORD=hush:2""")
    # The first start ends before the ACLs are set, and leaves files.
    image.run(*START, code=2, JVMFLAGS="-Dzookeeper.authProvider.2=a.B")
    image.write("data/zoo-1/.zoo-server.lock")
    server = image.spawn(*START)
    anonymous = ("zoo-server", "shell", "-server", f"127.0.0.1:{image.port}")
    assert "Insufficient permission" in image.run(*anonymous, "create", "/a", code=1).stderr
    for path in ("/", "/zookeeper", "/zookeeper/quota"):
        assert image.cli("getAcl", path) == "'sasl,'ann\n: cdrwa\n'sasl,'b.b\n: cdrwa\n"
    assert "hush" not in image.output() + (image.folder / "errors").read_text()
    image.cli("setAcl", "/", "world:anyone:cdrwa")
    terminate(server)
    image.spawn(*START)
    image.run(*anonymous, "create", "/a")


def test_health_checks_of_other_images(new_site):
    one, two = new_site(), new_site()
    members = ";".join(f"127.0.0.1:{free_port()}:{free_port()}" for _ in range(2))
    for number, site in enumerate((one, two), 1):
        site.as_image(ZOO_SERVERS="", ZOOKEEPER_SERVERS=members, ZOOKEEPER_SERVER_ID=str(number), ZOOKEEPER_CLIENT_PORT=str(site.port))
    address = f"127.0.0.1:{one.port}"
    one.run("docker-entrypoint.sh", "healthcheck.sh", code=1)
    one.spawn(*START)
    one.run("healthcheck.sh")
    one.run("cub", "zk-ready", address, "1", code=1)
    two.spawn(*START)
    one.run("cub", "zk-ready", address, "60")
    assert one.run("zookeeper-shell", address, "ls", "/").stdout == "[zookeeper]\n"
    one.run("zookeeper-shell", address, "get", "/missing", code=1)


def test_confluent_with_only_tls(image):
    keys, ca, client = (
        image.write(name, Path(ROOT, "tests/data/stores", name).read_text()) for name in ("server.pem", "ca.pem", "client.pem")
    )
    image.env |= words(f"""ZOOKEEPER_SECURE_CLIENT_PORT={image.port} ZOOKEEPER_ADMIN_ENABLE_SERVER=false
        ZOOKEEPER_SSL_KEYSTORE_LOCATION={keys} ZOOKEEPER_SSL_TRUSTSTORE_LOCATION={ca}""")
    image.spawn(*START)
    assert re.findall(r"binding to port .*:(\d+)", image.output()) == [str(image.port)]
    tls = image.write(
        "kafka.properties",
        "zookeeper.ssl.client.enable=true",
        f"zookeeper.ssl.keystore.location={client}",
        f"zookeeper.ssl.truststore.location={ca}",
        "zookeeper.ssl.endpoint.identification.algorithm=HTTPS",
    )
    assert image.run("zookeeper-shell", f"localhost:{image.port}", "-zk-tls-config-file", tls, "ls", "/").stdout == "[zookeeper]\n"
