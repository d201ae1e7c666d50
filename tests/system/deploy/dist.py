"""Builds a release with src/deploy/release, and has the checks that its artifacts share.

With ZOO_RELEASE=FOLDER, the tests use that release instead.
"""

import json
import os
import re
import subprocess
import tomllib
from pathlib import Path

from tests.system import ROOT
from tests.system.deploy.sandbox import install_conda, run
from tests.system.lib.servers import Server

COMMAND = f"{ROOT}/src/deploy/release"
VERSION = tomllib.loads(Path(ROOT, "Cargo.toml").read_text())["workspace"]["package"]["version"]


def build(folder, *arguments, **variables):
    """Returns the folder of the release. The first build compiles for many minutes, and shows that with `pytest -s`."""
    if "ZOO_RELEASE" in os.environ:
        return Path(os.environ["ZOO_RELEASE"]).resolve()
    # With a mount namespace of its own, an interrupted build of the image leaves no mounts.
    subprocess.run(
        ["unshare", "--mount", COMMAND, "--install-tools", "--output", folder, *arguments],
        env=os.environ | variables,
        stdin=subprocess.DEVNULL,
        check=True,
    )
    return folder


def only(folder, pattern):
    [file] = Path(folder).glob(pattern)
    return file


def unpack(file, folder):
    """Returns the only top directory of a tar file."""
    folder.mkdir()
    run("tar", "--extract", "--file", file, "--directory", folder)
    return only(folder, "*")


def guide_commands(heading):
    """The commands in this part of the installation guide, for root."""
    part = Path(ROOT, "src/guide/start/install.md").read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return "".join(re.findall(r"(?s)```sh\n(.*?)```", part)).replace("sudo ", "")


def check_notices(folder):
    """Somewhere below `folder` are both files, and they agree. Returns the names of the listed crates."""
    text = only(folder, "**/zoo-server.licenses.txt").read_text()
    listing = only(folder, "**/zoo-server.cdx.json").read_text()
    bom = json.loads(listing)
    assert (bom["bomFormat"], bom["metadata"]["component"]["version"]) == ("CycloneDX", VERSION)
    assert [each["name"] for each in bom["components"] if f"\n  {each['name']} {each['version']}\n" not in text] == []
    # The authors of liburing and of a part of ring, a license with duties, and a NOTICE file.
    for words in ("Jens Axboe", "fiat-crypto", "Mozilla Public License", "Notice of object_store"):
        assert words in text, words
    assert '"liburing"' in listing and ROOT not in listing + text
    names = {each["name"] for each in bom["components"]}
    assert {"glommio", "aws-lc-sys", "zoo_core"} <= names and not {"criterion", "h2", "cc", "syn", "windows-sys"} & names
    return names


def use(client, value=b"green"):
    """A write, a lock and a watch with kazoo. Afterwards, /app has `value`."""
    changed = client.handler.event_object()
    client.create("/app", b"blue")
    client.get("/app", watch=lambda _: changed.set())
    with client.Lock("/lock"):
        client.set("/app", value)
    assert changed.wait(60) and client.get("/app")[0] == value


def serves_kazoo(server):
    """Starts a `Server`, whose data must then survive a crash."""
    from kazoo.client import KazooClient

    with server:
        client = KazooClient(server.address, timeout=30, command_retry={"max_tries": 10})
        client.start(60)
        try:
            use(client)
            server.kill()
            server.start()
            assert client.retry(client.get, "/app")[0] == b"green"
        finally:
            client.stop()
            client.close()


class OldRoot:
    """A root with nothing but the unpacked archive and glibc 2.28. conda-forge takes these libraries from a rebuild of RHEL 8."""

    def __init__(self, release, arch, folder):
        package = {"x86_64": "sysroot_linux-64", "aarch64": "sysroot_linux-aarch64"}[arch]
        sysroot = only(Path(install_conda(package, f"{package}=2.28")).parent, f"{arch}-conda-linux-gnu/sysroot")
        self.top = unpack(only(release, f"*-linux-{arch}.tar.gz"), folder)
        self.root, self.program = folder, f"/{self.top.name}/bin/zoo-server"
        run("cp", "--recursive", "--no-dereference", f"{sysroot}/lib64/.", folder / "lib64")
        (folder / "lib").symlink_to("lib64")

    def command(self, *command, shared=()):
        """The command line that runs `command` inside. The folders in `shared` have the same path there."""
        mounts = [f"mount --mkdir --rbind '{each}' '{self.root}{each}'" for each in ("/proc", "/sys", "/dev", *shared)]
        return ["unshare", "--mount", "sh", "-ec", "\n".join([*mounts, 'exec chroot "$0" "$@"']), str(self.root), *command]

    def server(self, config=None, prefix=(), shared=(), **options):
        server = Server("zoo", config, **options)
        server.command = lambda: self.command(*prefix, self.program, "run", server.config_file, shared=(server.folder, *shared))
        return server
