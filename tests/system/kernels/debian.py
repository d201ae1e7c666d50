"""Downloads Debian's kernels from this machine's mirror. They are only unpacked, and never installed."""

import lzma
import re
import shutil
import struct
import subprocess
import zlib
from pathlib import Path

from tests.system import TEST_ENV

SUITES = {"5.10": "bullseye", "6.1": "bookworm", "6.12": "trixie"}
MODULES = ("virtio_pci", "virtio_console", "virtio_net", "nvme", "ext4", "xfs")
KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"


def run(program, *arguments, **options):
    """Runs a program of the host, and returns its output. Only root has sbin in its PATH."""
    command = [shutil.which(program, path="/usr/sbin:/sbin") or program, *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, **options)
    assert done.returncode == 0, f"{' '.join(command)} failed:\n{done.stdout}{done.stderr}"
    return done.stdout


def kernel_folder(version):
    """A folder with `vmlinux` and `modules`. It gets its name last, so a killed download starts again."""
    folder = Path(TEST_ENV, "kernels", f"{version}-{zlib.crc32(repr(MODULES).encode()):08x}")
    if not folder.exists():
        print(f"downloading Linux {version} from Debian {SUITES[version]}", flush=True)
        work = folder.with_name(f"{version}-partial")
        shutil.rmtree(work, ignore_errors=True)
        run("dpkg-deb", "--extract", download(SUITES[version], work / "apt"), work / "package")
        copy_modules(work / "package", work / "kernel/modules")
        decompress(next(work.glob("package/boot/vmlinuz-*")), work / "kernel/vmlinux")
        (work / "kernel").rename(folder)
        shutil.rmtree(work)
    return folder


def download(suite, folder):
    """Returns the package of the suite's current kernel. apt checks the signatures, and keeps all its state in `folder`."""
    mirrors = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").split()
    assert mirrors, "apt knows no mirror of Debian: use Debian, and run `apt-get update`"
    (folder / "lists/partial").mkdir(parents=True)
    (folder / "sources.list").write_text(f"deb [signed-by={KEYRING}] {mirrors[0]} {suite} main\n")
    settings = {
        "Dir::Etc::sourcelist": folder / "sources.list",
        "Dir::Etc::sourceparts": "-",
        "Dir::State::lists": folder / "lists",
        "Dir::State::status": "/dev/null",
        "Dir::Cache": folder,
        "Acquire::Languages": "none",
    }
    options = [f"--option={key}={value}" for key, value in settings.items()]
    run("apt-get", *options, "--error-on=any", "update")
    package = re.search(r"Depends: (linux-image-\d\S+)", run("apt-cache", *options, "depends", "linux-image-amd64"))[1]
    run("apt-get", *options, "download", package, cwd=folder)
    return next(folder.glob("*.deb"))


def decompress(image, target):
    """Saves several seconds in each boot. Linux's Documentation/arch/x86/boot.rst describes the header."""
    code = image.read_bytes()
    offset, length = struct.unpack_from("<II", code, 0x248)
    payload = code[(code[0x1F1] + 1) * 512 + offset :][: length - 4]  # without the size at its end
    # Debian's zstd reads both formats of these kernels, xz and its own.
    subprocess.run(["zstd", "--quiet", "--decompress", "-o", target], input=payload, check=True)


def copy_modules(package, target):
    """Copies MODULES and their dependencies. The new names sort in the order in which they must be loaded."""
    root = package if (package / "lib/modules").exists() else package / "usr"
    release = next(root.glob("lib/modules/*")).name
    run("depmod", "--basedir", root, release)
    steps = run("modprobe", "--config=/dev/null", "--dirname", root, "--set-version", release, "--show-depends", "--all", *MODULES)
    target.mkdir(parents=True)
    for number, module in enumerate(dict.fromkeys(map(Path, re.findall(r"insmod (.+\.ko\S*)", steps)))):
        code = lzma.decompress(module.read_bytes()) if module.suffix == ".xz" else module.read_bytes()
        (target / f"{number:02}-{module.name.removesuffix('.xz')}").write_bytes(code)
    # The kernel would spend seconds on checking this type information.
    run("strip", "--strip-debug", "--remove-section=.BTF", *target.iterdir())


if __name__ == "__main__":
    for version in SUITES:
        kernel_folder(version)
