"""Isolates programs that change a machine: dockerd edits the firewall, and the kubelet sets sysctls.

    install_debian("docker.io")
    with Sandbox() as box:
        box.spawn("dockerd", "--data-root", box.path("docker"), log="dockerd.log")
        box.wait_for("dockerd", lambda: box.succeeds("docker", "info"))
        print(box.run("docker", "ps"))

A sandbox has its own namespaces and control groups, and no route to other machines. It sees the machine's files, but
/run is empty, and changes below /etc, /var/lib and /var/log are private. No process or mount outlives it, even if the
test is killed.
"""

import contextlib
import ctypes
import os
import shutil
import signal
import subprocess
import tempfile

from tests.system import ROOT
from tests.system.lib import wait

CLONE_NEWNET = 0x40000000

# The kubelet writes these sysctls unless they have these values. No namespace covers them, so plain files hide them.
KUBELET_SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1000000,
    "kernel/keys/root_maxbytes": 25000000,
}


class Failed(Exception):
    """A command failed."""


def output_of(done):
    """The standard output of a `CompletedProcess`. Raises `Failed` unless it has succeeded."""
    if done.returncode != 0:
        raise Failed(f"{' '.join(map(str, done.args))}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def run(*command, **options):
    """Runs a command outside of any sandbox, and returns its standard output."""
    return output_of(subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace", **options))


def install_debian(*packages):
    """Installs those Debian packages that are missing."""

    def is_installed(package):
        query = subprocess.run(["dpkg-query", "-W", "-f", "${Status}", package], capture_output=True, text=True)
        return query.stdout.endswith("ok installed")

    missing = [package for package in packages if not is_installed(package)]
    if not missing:
        return
    print("installing", *missing, flush=True)
    install = ["env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-o", "DPkg::Lock::Timeout=600", "install", "-yq"]
    install += ["--no-install-recommends", *missing]
    if subprocess.run(install).returncode != 0:
        # The package lists may be missing or outdated.
        subprocess.run(["apt-get", "update", "-q"], check=True)
        subprocess.run(install, check=True)


def bootstrap_debian(target, *options):
    """Makes a minimal Debian system from this machine's mirror, in a folder or a tar file. `options` go to mmdebstrap."""
    install_debian("mmdebstrap")
    mirrors = subprocess.check_output(["apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"], text=True)
    run("mmdebstrap", "--variant=minbase", *options, "bookworm", target, mirrors.split()[0])


def install_conda(name, *packages):
    """Installs conda-forge packages into target/test-tools/NAME, unless they are there. Returns the `bin` folder."""
    prefix = os.path.join(ROOT, "target", "test-tools", name)
    marker, wanted = os.path.join(prefix, "installed"), " ".join(packages)
    if not os.path.exists(marker) or read(marker) != wanted:
        print("installing", wanted, flush=True)
        shutil.rmtree(prefix, ignore_errors=True)
        subprocess.run(["micromamba", "create", "-yq", "-p", prefix, "-c", "conda-forge", *packages], check=True)
        with open(marker, "w") as file:
            file.write(wanted)
    return os.path.join(prefix, "bin")


def read(path):
    with open(path, errors="replace") as file:
        return file.read()


def cgroup_hierarchies():
    """Yields (mount point, type, mount options, folder of this process's group) for each cgroup hierarchy."""
    own = [line.split(":", 2)[1:] for line in read("/proc/self/cgroup").splitlines()]
    for _, point, kind, options, *_ in map(str.split, read("/proc/self/mounts").splitlines()):
        if kind in ("cgroup", "cgroup2") and point.startswith("/sys/fs/cgroup"):
            for controllers, group in own:
                if set(controllers.split(",")) <= set(options.split(",")) if controllers else kind == "cgroup2":
                    yield point, kind, controllers or "rw", point + group


class Sandbox:
    """A context manager. `folder` is a temporary folder that has the same path inside and outside.

    `env` is the environment of all commands, and may be changed. `logs` names the folder for the output of `spawn`,
    which is then kept.
    """

    def __init__(self, logs=None):
        self.env = {key: value for key, value in os.environ.items() if not key.lower().endswith("_proxy")}
        # Debian's programs come first, because their versions fit together.
        self.env["PATH"] = "/usr/sbin:/usr/bin:" + self.env["PATH"]
        self.logs = logs
        self._groups = []
        self._spawned = []

    def __enter__(self):
        install_debian("iproute2", "util-linux")
        with contextlib.ExitStack() as undo:
            self.folder = tempfile.mkdtemp(prefix="zoo-box-", dir=os.environ.get("ZOO_TEST_TMP"))
            undo.callback(shutil.rmtree, self.folder)
            os.chmod(self.folder, 0o755)
            self.logs = self.logs or self.folder
            os.makedirs(self.logs, exist_ok=True)
            undo.callback(self._remove_groups)
            self._create_groups()
            # PID 1 ends when its standard input is closed. The kernel then kills all other processes of the sandbox.
            unshare = "unshare --mount --net --pid --uts --ipc --cgroup --fork --kill-child --mount-proc".split()
            command = self._in_groups(*unshare, "bash", "-ec", self._init_script())
            self._init = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=self.env, start_new_session=True)
            undo.callback(self._stop)
            if not self._init.stdout.readline():
                raise Failed("cannot create the sandbox; see the message above")
            self.pid = int(read(f"/proc/{self._init.pid}/task/{self._init.pid}/children"))
            self._undo = undo.pop_all()
        return self

    def __exit__(self, *_):
        self._undo.close()

    def path(self, *names):
        return os.path.join(self.folder, *names)

    def write(self, name, text):
        """Writes a file below `folder`, and returns its path."""
        os.makedirs(os.path.dirname(self.path(name)), exist_ok=True)
        with open(self.path(name), "w") as file:
            file.write(text)
        return self.path(name)

    def command(self, *args, cwd=None):
        """The command line that runs `args` inside."""
        enter = ["nsenter", "-t", str(self.pid), "-m", "-n", "-p", "-u", "-i", "-C"]
        return self._in_groups(*enter, "env", "-C", cwd or self.folder, *map(str, args))

    def attempt(self, *args, input="", cwd=None, timeout=300):
        """Runs a command inside, and returns its `CompletedProcess`."""
        command, pipe = self.command(*args, cwd=cwd), subprocess.PIPE
        options = dict(stdin=pipe, stdout=pipe, stderr=pipe, text=True, errors="replace", start_new_session=True)
        with subprocess.Popen(command, env=self.env, **options) as process:
            try:
                output, errors = process.communicate(input, timeout)
            except BaseException:
                os.killpg(process.pid, signal.SIGKILL)
                raise
        return subprocess.CompletedProcess(args, process.returncode, output, errors)

    def succeeds(self, *args, **options):
        return self.attempt(*args, **options).returncode == 0

    def run(self, *args, **options):
        """Runs a command inside, and returns its standard output. Raises `Failed` unless it succeeds."""
        return output_of(self.attempt(*args, **options))

    def spawn(self, *args, log, cwd=None):
        """Starts a command inside. Its output goes to the file `log` in `logs`. Signal it with `os.killpg`."""
        with open(os.path.join(self.logs, log), "w") as output:
            options = dict(stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True)
            self._spawned.append(subprocess.Popen(self.command(*args, cwd=cwd), env=self.env, **options))
        return self._spawned[-1]

    @staticmethod
    def wait_for(what, condition, seconds=120, pause=0.5):
        """`wait.wait_for` with more patience, for conditions that run commands."""
        return wait.wait_for(what, condition, seconds, pause)

    @contextlib.contextmanager
    def network(self):
        """Moves this thread into the sandbox's network. Threads and sockets that it creates there stay there.

        Host names are still resolved with the machine's /etc/resolv.conf, so use addresses.
        """

        def enter(namespace):
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET) != 0:
                raise OSError(ctypes.get_errno(), "setns")

        with open("/proc/thread-self/ns/net") as outside, open(f"/proc/{self.pid}/ns/net") as inside:
            enter(inside)
            try:
                yield
            finally:
                enter(outside)

    def _init_script(self):
        lines = ["mount -t tmpfs -o mode=755 run /run", "mount -t sysfs sys /sys", "mount -t tmpfs groups /sys/fs/cgroup"]
        for point, kind, options, _ in cgroup_hierarchies():
            lines += [f"mkdir -p {point}", f"mount -t {kind} -o {options} cgroup {point}"]
        for folder in ("/etc", "/var/lib", "/var/log"):
            upper, work = f"/run/sandbox{folder}/upper", f"/run/sandbox{folder}/work"
            lines += [f"mkdir -p {upper} {work}"]
            lines += [f"mount -t overlay -o lowerdir={folder},upperdir={upper},workdir={work} overlay {folder}"]
        for name, value in KUBELET_SYSCTLS.items():
            file = "/run/sandbox/" + name.replace("/", ".")
            lines += [f"echo {value} >{file}", f"mount --bind {file} /proc/sys/{name}"]
        lines += ["rm -f /etc/resolv.conf", "echo nameserver 127.0.0.1 >/etc/resolv.conf"]
        lines += ["hostname sandbox", "printf '127.0.0.1 localhost sandbox\\n::1 localhost\\n' >/etc/hosts"]
        lines += ["mount --make-rshared /", "ip link set lo up"]
        # The shell stays PID 1, because it reaps orphans while it waits for `cat`.
        return "\n".join([*lines, "echo ready", "cat >/dev/null", "exit"])

    def _in_groups(self, *args):
        join = "".join(f"echo $$ >'{group}/cgroup.procs'; " for group in self._groups)
        return ["sh", "-ec", join + 'exec "$@"', "sh", *args]

    def _create_groups(self):
        # The groups are children of this process's groups, so the limits of the test run still apply.
        for _, kind, _, parent in cgroup_hierarchies():
            group = os.path.join(parent, os.path.basename(self.folder))
            os.mkdir(group)
            self._groups.append(group)
            for name in ("cpuset.cpus", "cpuset.mems"):
                if kind == "cgroup" and os.path.exists(os.path.join(group, name)):
                    with open(os.path.join(group, name), "w") as file:
                        file.write(read(os.path.join(parent, name)))

    def _stop(self):
        self._init.communicate()
        for process in self._spawned:
            process.wait()

    def _remove_groups(self):
        def remove():
            for group in self._groups:
                for folder, _, _ in os.walk(group, topdown=False):
                    with contextlib.suppress(OSError):
                        os.rmdir(folder)
            return not any(map(os.path.exists, self._groups))

        self.wait_for("the sandbox's control groups to become empty", remove, seconds=30, pause=0.1)
