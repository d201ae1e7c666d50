"""A machine under qemu, with four cores and two NVMe disks. It has only busybox and our server.

Emulation is slow, so the tests and their clients stay on the host. They reach the guest through a root shell and one
forwarded port on loopback. The guest itself can reach nothing.
"""

import re
import shutil
import socket
import subprocess
from pathlib import Path

from tests.system.kernels.debian import kernel_folder, run
from tests.system.kernels.disk import Disk
from tests.system.lib.servers import free_port, spawn_child, zoo_binary

SECONDS_MAX = 300  # for each wait, because a busy host slows a guest down many times
CORES = 4
CLIENT_PORT = 2181
TRACING = "/sys/kernel/tracing"
# One host thread runs all cores, and KVM is not used. So the guest is the same on every host.
MACHINE = f"-nodefaults -no-reboot -display none -machine q35 -accel tcg,thread=single -cpu Nehalem -smp {CORES} -m 1536"
# These skip slow self-tests, and the checks of clocks and lockups that a busy host would trip.
KERNEL_OPTIONS = "console=ttyS0 quiet panic=-1 mitigations=off nowatchdog no_timer_check tsc=reliable cryptomgr.notests init_on_alloc=0"
END_OF_OUTPUT = "exit code of the command:"


def build_initrd(kernel, root, target):
    shutil.copytree(kernel / "modules", root / "modules")
    shutil.copy(Path(__file__).with_name("init"), root)
    (root / "bin").mkdir()
    (root / "bin/sh").symlink_to("busybox")
    for name, program in ("busybox", shutil.which("busybox")), ("zoo-server", zoo_binary()):
        run("strip", "--strip-debug", "-o", root / "bin" / name, program)
        # ldd fails for a static program, which needs nothing.
        for library in re.findall(r"(/\S+) \(0x", subprocess.run(["ldd", program], capture_output=True, text=True).stdout):
            # The guest has no ld.so.cache, so the loader finds only the usual folders.
            run("install", "-D", library, f"{root}{library}" if "/ld-" in library else root / "lib" / Path(library).name)
    run("chmod", "-R", "a+rX", root)
    run("busybox", "cpio", "-o", "-H", "newc", "-F", target, input=run("find", ".", cwd=root), cwd=root)


class Guest:
    def __init__(self, version, folder):
        self.version, self.kernel = version, kernel_folder(version)
        self.initrd, self.console = folder / "initrd", folder / "console"
        self.disks = {size: Disk(folder, size) for size in (512, 4096)}
        self.port = free_port()
        self.process = self.shell = None
        build_initrd(self.kernel, folder / "root", self.initrd)

    def boot(self):
        ours, theirs = socket.socketpair()
        command = ["qemu-system-x86_64", *MACHINE.split(), "-serial", "stdio"]
        command += ["-kernel", self.kernel / "vmlinux", "-initrd", self.initrd, "-append", KERNEL_OPTIONS]
        command += ["-netdev", f"user,id=net,restrict=on,ipv6=off,hostfwd=tcp:127.0.0.1:{self.port}-:{CLIENT_PORT}"]
        command += ["-device", "virtio-net-pci,netdev=net,romfile=", "-device", "virtio-serial-pci"]
        command += ["-chardev", f"socket,id=shell,fd={theirs.fileno()}", "-device", "virtserialport,chardev=shell"]
        command += [option for disk in self.disks.values() for option in disk.attach()]
        with ours, theirs, open(self.console, "w") as console:
            self.process = spawn_child(command, stdin=subprocess.DEVNULL, stdout=console, stderr=console, pass_fds=[theirs.fileno()])
            ours.settimeout(SECONDS_MAX)
            self.shell = ours.makefile("rw", errors="replace")
        assert self.run("uname -r").startswith(f"{self.version}.")

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()
            self.shell.close()
            self.process = None

    def run(self, command):
        """Runs a command in the guest's only shell, and returns its output. The command must succeed."""
        output = []
        try:
            print(f"{{ {command}\n}} </dev/null; echo {END_OF_OUTPUT}$?", file=self.shell, flush=True)
            for line in self.shell:
                text, is_last, code = line.partition(END_OF_OUTPUT)
                output.append(text)
                if is_last:
                    assert int(code) == 0, f"`{command}` failed in the guest: {''.join(output)}"
                    return "".join(output).strip()
        except OSError as error:
            output.append(repr(error))
        self.kill()
        raise AssertionError(f"the guest hung or ended in `{command}`: {''.join(output)}\n{self.console.read_text()[-4000:]}")

    def device(self, disk):
        """The disk's name in the guest. The kernel may number the disks differently at each boot."""
        return self.run(f"grep -lx {disk.block_size} /sys/block/nvme*/queue/logical_block_size").split("/")[3]

    def mount(self, disk, file_system):
        self.run(f"mount -t {file_system} /dev/{self.device(disk)} /disk && chown zoo /disk")

    def unmount(self):
        """The ring of a killed server keeps its files open for a moment."""
        self.run("while grep -q ' /disk ' /proc/mounts; do umount /disk || sleep 0.1; done")

    def start_trace(self, *events):
        """Records these trace events of the kernel, in one order for all cores."""
        self.run(f"cd {TRACING} && echo >set_event && echo global >trace_clock && echo 4096 >buffer_size_kb && echo >trace && cd /")
        for event in events:
            self.run(f"echo 1 >$(ls {TRACING}/events/{event}/enable)")
        self.run(f"echo 1 >{TRACING}/tracing_on")

    def trace(self):
        """The events since `start_trace`."""
        text = self.run(f"cat {TRACING}/trace")
        kept, written = re.search(r"entries-written: (\d+)/(\d+)", text).groups()
        assert kept == written, "the trace has lost events"
        return text

    def stop_trace(self):
        self.run(f"echo 0 >{TRACING}/tracing_on")
        return self.trace()
