"""Builds the container image from the project's Dockerfile, without a registry.

    archive = image.build()         # for `docker load -i`, `podman load -i` or `ctr images import`; it contains image.NAME

The image gets the binary in ZOO_SERVER, unless `compiles` is set. mmdebstrap makes the base images from the machine's
Debian mirror. They and the build's layers are kept in the test environment, so only the first build takes minutes.
"""

import contextlib
import fcntl
import tempfile
from pathlib import Path

from tests.system import ROOT, TEST_ENV
from tests.system.deploy.sandbox import bootstrap_debian, install_debian, run
from tests.system.lib.servers import zoo_binary

NAME = "localhost/zoo-server:test"
# The image that replaces each of the others.
NAMES = {"official": NAME, "bitnami": f"{NAME}-bitnami", "confluent": f"{NAME}-confluent"}
BASE = "localhost/debian:1"
STORE = Path(TEST_ENV, "images").resolve()


def buildah(*args):
    # With a mount namespace of its own, an interrupted build leaves no mounts.
    return run("unshare", "--mount", "buildah", "--root", STORE / "layers", "--runroot", STORE / "run", *args).strip()


def import_image(name, source):
    """Makes an image from a tar file or a directory."""
    container = buildah("from", "scratch")
    buildah("add", container, source, "/")
    buildah("commit", "--rm", container, name)
    return name


def debian_image(name, *packages):
    """An image with the packages of debian:bookworm-slim, and `packages`."""
    if name in buildah("images", "--format", "{{.Name}}:{{.Tag}}").split():
        return name
    with tempfile.TemporaryDirectory(dir=STORE) as folder:
        slim = [f"--dpkgopt=path-exclude=/usr/share/{each}/*" for each in ("doc", "info", "locale", "man")]
        include = [f"--include={package}" for package in packages]
        bootstrap_debian(f"{folder}/root.tar", *slim, *include)
        return import_image(name, f"{folder}/root.tar")


def given_binary(folder):
    """The options of a build that takes the binary from ZOO_SERVER."""
    run("strip", "--strip-debug", "-o", folder / "zoo-server", zoo_binary())
    # The build must not need the compiler's image, so that name does not exist.
    return [f"--build-context=build={folder}", "--build-arg=BUILD_IMAGE=localhost/none:1"]


def compiler(folder):
    """The options of a build that compiles. In place of the image `rust`, it gets this machine's toolchain and crates."""
    (folder / "cargo").mkdir()
    (folder / "cargo/config.toml").write_text(run("cargo", "vendor", "--locked", folder / "vendor", cwd=ROOT))
    container = buildah("from", debian_image("localhost/compiler:1", "gcc", "libc6-dev", "make", "git"))
    path = "/opt/rust/bin:/usr/sbin:/usr/bin:/sbin:/bin"
    buildah("config", f"--env=PATH={path}", f"--env=CARGO_HOME={folder}/cargo", container)
    buildah("commit", "--rm", container, "localhost/rust:1")
    toolchain = run("rustc", "--print", "sysroot", cwd=ROOT).strip()
    return ["--build-arg=BUILD_IMAGE=localhost/rust:1", f"--volume={toolchain}:/opt/rust:ro", f"--volume={folder}:{folder}"]


def remove_old_images():
    """Removes earlier builds. Layers that the newest build shares with them stay."""
    # A container that buildah has left would keep its image.
    buildah("rm", "--all")
    buildah("rmi", "--prune")


@contextlib.contextmanager
def locked_store():
    install_debian("buildah", "binutils")
    STORE.mkdir(parents=True, exist_ok=True)
    with open(STORE / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def export_base(file):
    """Writes the base image to `file`, and returns its name for another store."""
    with locked_store():
        buildah("push", debian_image(BASE), f"oci-archive:{file}:{BASE}")
    return f"oci-archive:{file}"


def build(compiles=False, source=ROOT, style="official"):
    """Returns the path of an archive with the image NAMES[style]. `source` is the clone to build from. Needs root."""
    archive = Path(source, "target", "test-images", "compiled.tar" if compiles else f"{style}.tar")
    archive.parent.mkdir(parents=True, exist_ok=True)
    with locked_store(), tempfile.TemporaryDirectory(dir=STORE) as folder:
        options = (compiler if compiles else given_binary)(Path(folder))
        options.append(f"--build-arg=RUNTIME_IMAGE={debian_image(BASE)}")
        command, files = ("build", "--isolation=chroot", "--format=docker", "--layers", "--pull-never"), f"{source}/src/deploy/container"
        options += [f"--tag={NAME}"] if style == "official" else [f"--tag={NAMES['bitnami']}", "--target=bitnami"]
        buildah(*command, *options, f"--file={files}/Dockerfile", source)
        if style == "confluent":
            buildah(
                *command,
                f"--build-arg=BASE_IMAGE={NAMES['bitnami']}",
                f"--tag={NAMES[style]}",
                f"--file={files}/confluent.Dockerfile",
                source,
            )
        # Another test may be reading the old archive.
        new = archive.with_suffix(".new")
        new.unlink(missing_ok=True)
        buildah("push", NAMES[style], f"docker-archive:{new}:{NAMES[style]}")
        new.replace(archive)
        remove_old_images()
    return str(archive)
