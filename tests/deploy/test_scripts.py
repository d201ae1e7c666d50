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

from tests import ROOT
from tests.lib.disks import temporary_folder
from tests.lib.servers import four_letters, free_port, zoo_binary
from tests.lib.wait import wait_for

DEPLOY = Path(ROOT, "src", "deploy")
DOCKERFILE = (DEPLOY / "container" / "Dockerfile").read_text()
NOBODY = 65534
USER = dict(user=NOBODY, group=NOBODY, extra_groups=[]) if os.geteuid() == 0 else {}


class Site:
    """The directories and the environment of one server."""

    def __init__(self, folder, installed):
        self.folder, self.port = Path(folder), free_port()
        self.conf, self.data = self.folder / "conf", self.folder / "data"
        self.env = {"PATH": f"{installed}/bin:/usr/bin:/bin", "ZOOCFGDIR": str(self.conf)}
        self.foreground = []
        self.conf.mkdir()
        if USER:
            for each in (self.folder, self.conf):
                os.chown(each, NOBODY, NOBODY)

    def write(self, name, *lines):
        path = self.folder / name
        path.parent.mkdir(exist_ok=True)
        path.write_text("".join(f"{line}\n" for line in lines))
        if USER:
            for each in (path, path.parent):
                os.chown(each, NOBODY, NOBODY)
        return path

    def configure(self, *lines, name="conf/zoo.cfg"):
        return self.write(name, f"dataDir = {self.data} ", "admin.enableServer=false", "initLimit=10", "syncLimit=5", *lines)

    def as_image(self, **variables):
        """Sets the variables of the Dockerfile, with directories and a port of this site."""
        self.env |= dict(re.findall(r"\b(ZOO_\w+)=(\S+)", DOCKERFILE))
        self.env |= {key: f"{self.folder}{value}" for key, value in self.env.items() if re.fullmatch("ZOO_.*_DIR", key)}
        self.env |= {"ZOO_ADMINSERVER_ENABLED": "false", "ZOO_SERVERS": member(1, self.port), **variables}

    def run(self, *command, code=0, **variables):
        done = subprocess.run(command, env=self.env | variables, cwd=self.folder, stdin=subprocess.DEVNULL,
                              capture_output=True, text=True, timeout=120, **USER)
        assert code is None or done.returncode == code, done
        return done

    def cli(self, *words, **options):
        return self.run("zkCli.sh", "-server", f"127.0.0.1:{self.port}", *words, **options).stdout

    def spawn(self, *command):
        """Starts a server in the foreground, and waits for the line that Testcontainers users wait for."""
        with open(self.folder / "output", "w") as output:
            process = subprocess.Popen(command, env=self.env, cwd=self.folder, stdout=output, stderr=output, **USER)
        self.foreground.append(process)
        wait_for("the log line", lambda: process.poll() is not None or re.search("binding to port.*\n", self.output()))
        assert process.poll() is None, self.output()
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
        shutil.copy(DEPLOY / "container" / "docker-entrypoint.sh", f"{folder}/bin")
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
    site.spawn("bash", "-c", "exec " + site.run("zkServer.sh", "print-cmd", file).stdout.split(">>")[0])


def test_flags_reach_the_server(site):
    site.configure(f"clientPort={site.port}")
    # The server's own reader of this file would take only the first line.
    site.write("conf/java.env", "SERVER_JVMFLAGS=-Xmx1g",
               'if true; then SERVER_JVMFLAGS+=" -Dzookeeper.4lw.commands.whitelist=*"; fi')
    site.env |= {"JVMFLAGS": "-Djute.maxbuffer=2000", "JAVA_TOOL_OPTIONS": "-Dzookeeper.extendedTypesEnabled=true",
                 "ZOO_SERVER_OPTS": "--log-format json"}
    server = site.spawn("zkServer.sh", "start-foreground")
    assert four_letters("127.0.0.1", site.port, b"ruok") == b"imok"
    site.cli("create", "-t", "1000", "/ttl", "x" * 1000)
    site.cli("create", "/large", "x" * 3000, code=1)
    assert f'"binding to port 0.0.0.0/0.0.0.0:{site.port}"' in site.output() and "java.env" not in site.output()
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
    keys, ca, client = (site.write(name, Path(ROOT, "tests/stores", name).read_text())
                        for name in ("server.pem", "ca.pem", "client.pem"))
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
    site.env["CLIENT_JVMFLAGS"] = (f"-Dzookeeper.client.secure=true -Dzookeeper.ssl.trustStore.location={ca} "
                                   f"-Dzookeeper.ssl.keyStore.location={client}")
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
        f"dataDir={site.data}", f"dataLogDir={site.folder}/datalog", "tickTime=2000", "initLimit=5", "syncLimit=2",
        "autopurge.snapRetainCount=3", "autopurge.purgeInterval=0", "maxClientCnxns=60", "standaloneEnabled=true",
        "admin.enableServer=true", "server.1=localhost:2888:3888;2181"]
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
    assert "ZOO_SERVERS" in site.run("docker-entrypoint.sh", "true", code=2, ZOO_SERVERS="a:2888:3888,b:2888:3888").stderr
    assert not config.exists()
    site.write("x=a file that the pattern matches")
    site.run("docker-entrypoint.sh", "true", ZOO_MY_ID="7", ZOO_SERVERS=" server.7=a:1:2;3\n server.8=b:1:2;3",
             ZOO_4LW_COMMANDS_WHITELIST="srvr, ruok", ZOO_CFG_EXTRA="x=* y=1")
    assert config.read_text().splitlines()[-5:] == [
        "server.7=a:1:2;3", "server.8=b:1:2;3", "4lw.commands.whitelist=srvr, ruok", "x=*", "y=1"]
    assert (site.data / "myid").read_text() == "7\n"


def test_entrypoint_turns_archiving_on(site):
    site.as_image()
    archive, secret = site.folder / "archive", site.write("secret", "one two")
    variables = {"ZOO_BACKUP_STORE": str(archive), "ZOO_BACKUP_KEEP": "3d", "AWS_SECRET_ACCESS_KEY_FILE": str(secret)}
    assert site.run("docker-entrypoint.sh", "printenv", "AWS_SECRET_ACCESS_KEY", **variables).stdout == "one two\n"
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

    site.env["ZOO_4LW_COMMANDS_WHITELIST"] = "ruok"
    site.spawn(*start)
    assert four_letters("127.0.0.1", site.port, b"ruok") == b"imok"


def test_entrypoint_refuses_security_variables(site):
    bitnami = """ZOO_ENABLE_AUTH=yes ZOO_SERVER_USERS=hush ZOO_SERVER_PASSWORDS=hush ZOO_CLIENT_USER=hush
        ZOO_CLIENT_PASSWORD=hush ZOO_ENABLE_QUORUM_AUTH=TRUE ZOO_QUORUM_LEARNER_USER=hush ZOO_QUORUM_SERVER_PASSWORDS=hush
        ZOO_TLS_CLIENT_ENABLE=1 ZOO_TLS_CLIENT_KEYSTORE_FILE=/hush ZOO_TLS_QUORUM_ENABLE=true ALLOW_ANONYMOUS_LOGIN=no
        ZOO_TLS_QUORUM_TRUSTSTORE_PASSWORD=hush ZOO_ENABLE_ADMIN_SERVER=no ZOO_CFG_enforce_auth_enabled=true""".split()
    confluent = """ZOOKEEPER_SECURE_CLIENT_PORT=2182 ZOOKEEPER_SSL_KEYSTORE_PASSWORD=hush ZOOKEEPER_SSL_QUORUM=true
        ZOOKEEPER_AUTH_PROVIDER_SASL=hush ZOOKEEPER_X509_AUTHENTICATION_PROVIDER_SUPER_USER=hush ZOOKEEPER_SASL_ENABLED=true
        ZOOKEEPER_REQUIRE_CLIENT_AUTH_SCHEME=sasl ZOOKEEPER_CLIENT_PORT_UNIFICATION=true ZOOKEEPER_ADMIN_ENABLE_SERVER=false
        ZOOKEEPER_CLIENT_PORT_ADDRESS=127.0.0.1""".split()
    files = [f"{each.split('=')[0]}_FILE=/hush" for each in (*bitnami, "JVMFLAGS")]
    harmless = """ALLOW_ANONYMOUS_LOGIN=yes ZOO_ENABLE_AUTH=no ZOO_TLS_CLIENT_ENABLE=false ZOO_TLS_CLIENT_AUTH=none
        ZOO_SERVER_USERS= ZOOKEEPER_SSL_QUORUM=false ZOO_USER=zookeeper JVMFLAGS=-Dzookeeper.ssl.clientAuth=need
        ZOOKEEPER_SSL_SERVICE_HOST=10.0.0.1 ZOOKEEPER_SSL_PORT=tcp://10.0.0.1:2281 ZOO_TLS_PORT_2281_TCP_PORT=2281
        KAFKA_OPTS=-Djava.security.auth.login.config=/jaas.conf""".split()
    ignored = "ZOO_SERVER_ID=2 ZOOKEEPER_SERVERS=a:1:2 ZOO_SERVERS_FILE=/a".split()
    site.as_image()
    for variable in (*bitnami, *confluent, *files):
        done = site.run("env", variable, "docker-entrypoint.sh", "echo", "started", code=2)
        assert variable.split("=")[0] in done.stderr and "hush" not in done.stderr and not done.stdout, done
    assert not list(site.conf.iterdir()) and not site.data.exists()
    assert site.run("env", *harmless, "docker-entrypoint.sh", "true").stderr == ""
    said = site.run("env", *ignored, "docker-entrypoint.sh", "true").stderr
    assert all(variable.split("=")[0] in said for variable in ignored), said
