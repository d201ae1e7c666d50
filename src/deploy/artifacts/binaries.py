"""Compiles the server for old systems, and checks that a binary is fit for a release."""

import os
import re

from artifacts import tools
from artifacts.project import HOST, VERSION, WORK, Failure, output_of, run, say, target

# The version of RHEL 8.
GLIBC = "2.28"
# The parts of glibc. Any other library may be missing on the operator's machine.
LIBRARIES = re.compile(r"(lib(c|m|dl|pthread|rt|util)|ld-linux-[\w-]+)\.so\.\d")
ELF_MACHINES = {62: "x86_64", 183: "aarch64"}


def build(arch):
    environment = tools.rustc(arch) | {
        "PATH": f"{tools.zig()}/bin:{os.environ['PATH']}",
        "CARGO_TARGET_DIR": str(WORK / f"cargo-{arch}"),
        # glommio configures its liburing with this compiler, whose headers may be newer than zig's.
        # See "Install with cargo" in src/guide/start/install.md.
        "CC": "cc -D_LINUX_OPENAT2_H",
    }
    say(f"compiling the server for {arch}")
    run("cargo", "zigbuild", "--profile=dist", "--locked", "--bin", "zoo-server", "--target", f"{target(arch)}.{GLIBC}", env=environment)
    binary = WORK / f"cargo-{arch}" / target(arch) / "dist/zoo-server"
    check(binary, arch)
    return binary


def by_arch(files):
    found = {}
    for file in files:
        with open(file, "rb") as content:
            header = content.read(20)
        arch = ELF_MACHINES.get(int.from_bytes(header[18:], "little"))
        if not header.startswith(b"\x7fELF") or not arch:
            raise Failure(f"{file} is not a program for {' or '.join(ELF_MACHINES.values())}; correct --binary")
        if arch in found:
            raise Failure(f"{found[arch]} and {file} are both for {arch}; omit one of them")
        found[arch] = file.resolve()
    return found


def numbers(version):
    return [int(part) for part in version.split(".")]


def problems(binary, arch):
    elf = output_of("readelf", "--wide", "--dynamic", "--version-info", binary, env={"LC_ALL": "C"})
    libraries = re.findall(r"\(NEEDED\).*\[(.*)\]", elf)
    if "libc.so.6" not in libraries:
        yield "it is not linked dynamically with glibc, so it cannot load Kerberos"
    if others := [name for name in libraries if not LIBRARIES.fullmatch(name)]:
        yield f"it needs {', '.join(others)}"
    # Names without a number, such as GLIBC_ABI_DT_RELR, are all newer.
    versions = set(re.findall(r"Name: GLIBC_(\S+)", elf))
    if newer := [name for name in versions if not name[0].isdigit() or numbers(name) > numbers(GLIBC)]:
        yield f"it needs glibc {max(newer)}, but must run on {GLIBC}"
    emulator = [] if arch == HOST else [f"qemu-{arch}", "-L", f"/usr/{arch}-linux-gnu"]
    # A build with fault injection names that feature here.
    if (version := output_of(*emulator, binary, "--version")) != f"zoo-server {VERSION}":
        yield f"its version is `{version}`, not `zoo-server {VERSION}`"


def check(binary, arch):
    if found := list(problems(binary, arch)):
        raise Failure(
            f"{binary} is not fit for a release:"
            + "".join(f"\n  - {each}" for each in found)
            + "\nLet this command compile the server, without --binary and without RUSTFLAGS."
        )
