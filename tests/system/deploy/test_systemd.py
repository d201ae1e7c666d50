"""The Debian package on a machine with systemd as PID 1 (systemd-nspawn). Needs root, and installs its tools.

Each test boots a new machine. The first run makes their Debian system from this machine's mirror, which takes minutes.
"""

import re
import shutil
from pathlib import Path

import pytest

from tests.system import ROOT
from tests.system.deploy import package
from tests.system.deploy.machine import booted, make_system
from tests.system.deploy.marks import SANDBOXED
from tests.system.deploy.sandbox import install_debian, read, run
from tests.system.lib.servers import zoo_binary

pytestmark = SANDBOXED

PACKAGES = Path(ROOT, "target", "test-images", "debian")
OLD, NEW = "/packages/zoo-server_0.0.1_*.deb", "/packages/zoo-server_0.0.2_*.deb"
# The package zookeeper depends on a Java with graphics, which only its browser needs.
INSTALL_APACHE = "dpkg --install --ignore-depends=default-jre /root/zookeeper_*.deb"
# The limit for `systemd-analyze security`, on its scale from 0 to 10.
EXPOSURE_MAX = 2.0


@pytest.fixture(scope="module")
def packages():
    install_debian("debhelper", "build-essential", "lintian", "zsh", "fish")
    shutil.rmtree(PACKAGES, ignore_errors=True)
    for version in ("0.0.1", "0.0.2"):
        package.build(PACKAGES, "--version", version)
    return PACKAGES


@pytest.fixture
def m(packages):
    """A new machine."""
    system = make_system(
        "systemd",
        "--include=adduser,default-jre-headless,libzookeeper-java",
        '--customize-hook=chroot "$1" env -C /root apt-get download zookeeper zookeeperd',
    )
    with booted(system, packages) as machine:
        yield machine


def test_life_cycle(m):
    """The package installs and serves. Its data survives an upgrade, a reboot, a removal and a purge."""
    m.run(f"dpkg --install {OLD}")
    # The server serves as soon as the installation returns.
    m.run("zoo-server status --server 127.0.0.1:2181")
    m.shell("create /kept one")
    assert m.show("StatusText") == "standalone: ready"
    assert m.run(f"ps -o user:16= -p {m.show('MainPID')}") == "zookeeper"
    assert "Mode: standalone" in m.run("/usr/share/zoo-server/bin/zkServer.sh status")
    assert "one" in m.run("/usr/share/zoo-server/bin/zkCli.sh get /kept")
    m.run("runuser -u zookeeper -- /usr/share/zoo-server/bin/zkCleanup.sh -n 3")
    assert m.run("systemd-analyze verify --man=no zoo-server.service 2>&1") == ""
    exposure = re.search(r"exposure level .*: ([\d.]+)", m.run("systemd-analyze security zoo-server"))[1]
    print(f"systemd-analyze security: {exposure}")
    assert float(exposure) <= EXPOSURE_MAX

    before = m.show("MainPID")
    m.run(f"echo 4lw.commands.whitelist=conf,srvr >>/etc/zoo-server/zoo.cfg; dpkg --install {NEW}")
    assert m.show("MainPID") not in (before, "0")
    assert m.shell("get /kept") == "one"
    assert "dataDir=" in m.run("exec 3<>/dev/tcp/127.0.0.1/2181; printf conf >&3; cat <&3")
    m.reboot()
    assert m.shell("get /kept") == "one"

    m.run("dpkg --remove zoo-server")
    assert m.attempt("pgrep --exact zoo-server").returncode == 1
    m.run(f"test -e /etc/zoo-server/zoo.cfg; dpkg --install {NEW}")
    assert m.shell("get /kept") == "one"
    assert "was kept" in m.run("dpkg --purge zoo-server")
    assert m.run("find /etc /usr /var/log -name '*zoo-server*'") == ""
    m.run(f"dpkg --install {NEW}")
    assert m.shell("get /kept") == "one"

    # An upgrade respects the operator's decision.
    m.run(f"systemctl disable --now zoo-server; dpkg --install {NEW}")
    assert (m.show("ActiveState"), m.show("UnitFileState"), m.show("Result")) == ("inactive", "disabled", "success")


def test_restarts(m):
    """systemd restarts a frozen or killed server, but not one that needs an operator."""
    m.run(f"dpkg --install {NEW}")
    m.shell("create /kept one")
    # With this override, a forbidden system call kills the server.
    m.override("WatchdogSec=5", "SystemCallErrorNumber=")
    m.run("systemctl restart zoo-server")
    first = m.show("WatchdogTimestampMonotonic")
    m.box.wait_for("a keepalive", lambda: m.show("WatchdogTimestampMonotonic") != first)
    for count, signal in enumerate(("STOP", "KILL"), 1):
        m.run(f"kill -{signal} {m.show('MainPID')}")
        m.wait_until("NRestarts", str(count))
        assert m.shell("get /kept") == "one"
    assert m.run("journalctl --unit zoo-server").count("Watchdog timeout") == 1
    for setting, code in (("tickTime=x", "2"), ("dataDir=/srv/forbidden", "3")):
        m.attempt(f"echo ZOO_SERVER_OPTS=-D{setting} >/etc/default/zoo-server; systemctl restart zoo-server")
        assert (m.show("ActiveState"), m.show("ExecMainStatus")) == ("failed", code)


def test_data_elsewhere(m):
    """The hardening never hides a dataDir. Where it forbids writes, the message names the remedy."""
    m.run(f"dpkg --install {NEW}")

    def start(folder):
        m.run(f"install -d -o zookeeper {folder}; echo dataDir={folder} >>/etc/zoo-server/zoo.cfg")
        return m.attempt("systemctl restart zoo-server").returncode == 0

    for folder in ("/srv/zk", "/tmp/zk", "/var/tmp/zk", "/dev/shm/zk"):
        assert start(folder)
        m.shell(f"create /place {folder}")
        m.run("systemctl stop zoo-server")
        assert "/place" in m.run(f"zoo-server log dump {folder}")
    # The first start must create the files, and the second finds them.
    for action in ("creating", "locking"):
        m.override()
        assert not start("/home/zk")
        # The journal may not know the invocation of a process that ends at once.
        m.box.wait_for("the advice", lambda: re.search(rf"{action} it failed.*\n.*ReadWritePaths", m.run("journalctl -t zoo-server")))
        m.override("ReadWritePaths=/home/zk")
        assert start("/home/zk")


def test_ensemble_member(m):
    """A member starts without a quorum. A reconfiguration survives a restart, whether or not zoo.cfg is writable."""
    m.run(f"""dpkg --install {NEW}; systemctl stop zoo-server; rm -r /var/lib/zoo-server/*
        cd /etc/zoo-server; sed -i /^clientPort/d zoo.cfg
        printf '%s\\n' reconfigEnabled=true skipACL=yes admin.enableServer=false >>zoo.cfg
        for i in 1 2; do echo "server.$i=127.0.0.1:288$i:388$i;218$i" >>zoo.cfg; done
        mkdir /srv/2; cp zoo.cfg /srv/2; echo 2 >/srv/2/myid; echo 1 >/var/lib/zoo-server/myid
        systemctl start zoo-server""")
    assert m.show("StatusText").startswith("the member has no data, so its vote does not count yet")
    m.run("systemd-run zoo-server run /srv/2/zoo.cfg -DdataDir=/srv/2")
    for id, folder in ((3, "/var/lib/zoo-server"), (4, "/etc/zoo-server")):
        line = f"server.{id}=127.0.0.1:288{id}:388{id}:observer"
        m.box.wait_for("a quorum", lambda: m.show("StatusText").endswith(": ready"))
        m.shell(f"reconfig -add '{line};218{id}'")
        m.box.wait_for("the dynamic file", lambda: m.attempt(f"grep {line} {folder}/zoo.cfg.dynamic.[0-9]*").stdout)
        assert ("dynamicConfigFile=" in m.run("cat /etc/zoo-server/zoo.cfg")) == (folder == "/etc/zoo-server")
        m.run("chown zookeeper /etc/zoo-server; systemctl restart zoo-server")
        assert line in m.shell("config")


def guide_commands(task):
    """The commands below the heading of the migration guide that starts with `task`."""
    guide = read(f"{ROOT}/src/guide/operate/migrate.md")
    return re.search(rf"(?s)## {task}.*?```console\n(.*?)```", guide)[1].replace("$ sudo ", "")


def test_beside_apache(m):
    """The installation leaves a running Apache server alone. The guide's commands switch to this server and back."""
    m.run(f"""{INSTALL_APACHE}; echo 1 >/etc/zookeeper/conf/myid
        sed -i 's,^dataDir=.*,dataDir=/var/lib/zookeeper,' /etc/zookeeper/conf/zoo.cfg
        dpkg --install /root/zookeeperd_*.deb""")
    m.box.wait_for("Apache ZooKeeper", m.is_apache_serving, seconds=300)
    assert "stays disabled" in m.run(f"dpkg --install {OLD}")
    m.shell("create /first apache")
    m.run(f"dpkg --install {NEW}")
    assert (m.show("ActiveState"), m.show("UnitFileState")) == ("inactive", "disabled")

    # An operator who forgets to stop Apache gets an error, and no import of files that still change.
    m.run("cp /etc/default/zoo-server /root; echo ZOOCFGDIR=/etc/zookeeper/conf >/etc/default/zoo-server")
    assert m.attempt("systemctl start zoo-server").returncode != 0
    m.run("systemctl stop zoo-server; cp /root/zoo-server /etc/default")
    assert m.run("find /var/lib/zookeeper -path '*/zoo-1*/snapshot.*'") == "" and m.is_apache_serving()

    m.run(guide_commands("Switch from Debian"))
    assert m.shell("get /first") == "apache" and not m.is_apache_serving()
    assert "/etc/zookeeper/conf/zoo.cfg" in m.run("/usr/share/zoo-server/bin/zkServer.sh status 2>&1")
    m.shell("create /second ours")
    m.reboot()
    assert m.shell("get /second") == "ours" and not m.is_apache_serving()

    m.run(guide_commands("Switch back"))
    m.box.wait_for("Apache ZooKeeper", m.is_apache_serving, seconds=300)
    assert m.shell("get /second") == "ours"
    m.run("dpkg --purge zoo-server")
    assert m.is_apache_serving()


def test_purge_of_apache(m):
    """Purging the package zookeeper deletes the shared user and its home. This server keeps its data, and starts."""
    m.run(f"dpkg --install {NEW}; {INSTALL_APACHE}")
    m.shell("create /kept one")
    m.run("systemctl stop zoo-server; dpkg --purge zookeeper; systemctl start zoo-server")
    assert m.shell("get /kept") == "one"


def test_lintian(packages):
    """Debian's checker has no objection, and the shells accept their completions."""
    file = next(packages.glob("*_0.0.2_*.deb"))
    uncompressed = "uses-no-compression-for-control-tarball,uses-no-compression-for-data-tarball"
    run("lintian", "--fail-on=error,warning", "--suppress-tags", uncompressed, file)
    for shell, check in (("zsh", "-n"), ("fish", "--no-execute")):
        run("bash", "-ec", f'"$0" generate completions {shell} | {shell} {check}', zoo_binary())
