"""A Debian machine with systemd as PID 1 (systemd-nspawn), in a sandbox."""

import contextlib
import os
import shutil
from pathlib import Path

from tests.system import ROOT
from tests.system.deploy.sandbox import Sandbox, bootstrap_debian, install_debian, read


def make_system(name, *options):
    """Returns the folder of a Debian system. The first call makes it with these options of mmdebstrap, which takes minutes."""
    system = Path(ROOT, "target", "test-tools", name)
    if not system.exists():
        new = system.with_suffix(".new")
        shutil.rmtree(new, ignore_errors=True)
        new.parent.mkdir(parents=True, exist_ok=True)
        bootstrap_debian(new, "--dpkgopt=force-unsafe-io", "--include=systemd,systemd-sysv,dbus,procps", *options)
        new.rename(system)
    return system


@contextlib.contextmanager
def booted(system, packages):
    install_debian("systemd-container", "procps")
    with Sandbox() as box:
        machine = Machine(box, system, packages)
        yield machine
        print(machine.attempt("journalctl --no-pager --lines 60 --unit zoo-server --unit zookeeper").stdout)


class Machine:
    """A Debian system that has booted. Its changes are private. It sees the folder `packages` as /packages."""

    def __init__(self, box, system, packages):
        self.box, self.packages = box, packages
        for name in ("upper", "work", "root"):
            os.mkdir(box.path(name))
        layers = f"lowerdir={system},upperdir={box.path('upper')},workdir={box.path('work')}"
        box.run("mount", "-t", "overlay", "-o", layers, "overlay", box.path("root"))
        box.run("cp", "/etc/hosts", box.path("root", "etc"))
        self.boot()

    def boot(self):
        self.nspawn = self.box.spawn(
            "systemd-nspawn",
            "--quiet",
            "--boot",
            "--directory",
            self.box.path("root"),
            f"--bind-ro={self.packages}:/packages",
            "--register=no",
            "--keep-unit",
            "--console=pipe",
            "--link-journal=no",
            "--resolv-conf=off",
            "--system-call-filter=io_uring_setup io_uring_enter io_uring_register",
            log="nspawn.log",
        )

        def has_booted():
            assert self.nspawn.poll() is None, read(self.box.path("nspawn.log"))
            self.pid = self.box.attempt("pgrep", "--exact", "--oldest", "systemd").stdout.strip()
            return self.pid and self.attempt("systemctl is-system-running").stdout.strip() in ("running", "degraded")

        self.box.wait_for("systemd", has_booted)

    def reboot(self):
        self.attempt("systemctl poweroff")
        self.nspawn.wait(120)
        self.boot()

    def _enter(self, script):
        return "nsenter", "--all", "--target", self.pid, "env", "-i", "-C/", "PATH=/usr/sbin:/usr/bin", "bash", "-ec", script

    def attempt(self, script):
        return self.box.attempt(*self._enter(script))

    def run(self, script):
        return self.box.run(*self._enter(script)).strip()

    def show(self, name):
        return self.run(f"systemctl show --value --property {name} zoo-server")

    def wait_until(self, name, value):
        self.box.wait_for(f"{name}={value}", lambda: self.show(name) == value)

    def shell(self, command):
        return self.run(f"zoo-server shell -q -waitforconnection -timeout 120000 {command}")

    def is_apache_serving(self):
        answer = self.attempt("exec 3<>/dev/tcp/127.0.0.1/2181; printf srvr >&3; timeout 5 cat <&3").stdout
        return "Mode: standalone" in answer and "zoo-server" not in answer

    def override(self, *lines):
        """Does what `systemctl edit zoo-server` does."""
        self.run(f"""mkdir -p /etc/systemd/system/zoo-server.service.d
            printf '%s\\n' '[Service]' {" ".join(lines)} >/etc/systemd/system/zoo-server.service.d/override.conf
            systemctl daemon-reload""")
