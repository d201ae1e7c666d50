"""Builds each kind of artifact. Every one contains the two files of `notices`."""

import email.utils
import json
import os
import re
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from artifacts.project import (
    ARCHES,
    COMMIT,
    CONTACT,
    DEPLOY,
    EPOCH,
    HOST,
    REGISTRY,
    REPOSITORY,
    ROOT,
    VERSION,
    WORK,
    Failure,
    emptied,
    output_of,
    run,
    say,
)

DOCKERFILE = DEPLOY / "container/Dockerfile"
IMAGE = f"{REGISTRY.rstrip('/')}/zoo-server" if REGISTRY else "zoo-server"


class Inputs(NamedTuple):
    notices: Path  # a folder
    binaries: dict  # by architecture
    base_image: str  # an id


def scratch():
    return emptied(WORK / "scratch")


def option(name, value):
    """An option that is left out while its address is empty."""
    return [name, value] if value else []


def add_licenses(inputs, folder):
    shutil.copytree(inputs.notices, folder, dirs_exist_ok=True)
    shutil.copyfile(ROOT / "LICENSE", folder / "LICENSE")


def pack(folder, output):
    """Makes FOLDER.tar.gz. It has no trace of the builder's user, umask or clock."""
    run(
        "tar",
        "--create",
        "--gzip",
        "--sort=name",
        "--owner=0",
        "--group=0",
        "--numeric-owner",
        "--mode=u+w,go=rX,a-s",
        f"--mtime=@{EPOCH}",
        "--file",
        output / f"{folder.name}.tar.gz",
        "--directory",
        folder.parent,
        folder.name,
    )


def archive(inputs, arch, output):
    top = scratch() / f"zoo-server-{VERSION}-linux-{arch}"
    shutil.copytree(DEPLOY / "bin", top / "bin")
    run("install", inputs.binaries[arch], top / "bin/zoo-server")
    run("install", "-D", "--mode=644", DEPLOY / "archive/zoo_sample.cfg", top / "conf/zoo_sample.cfg")
    shutil.copytree(ROOT / "src/guide", top / "guide", ignore=shutil.ignore_patterns("__pycache__"))
    add_licenses(inputs, top)
    pack(top, output)


def deb(inputs, arch, output, compressor="xz"):
    # Ubuntu's default is zstd, which Debian 11 cannot read.
    return output_of(
        DEPLOY / "debian/build",
        "--binary",
        inputs.binaries[arch],
        "--notices",
        inputs.notices,
        "--output",
        output,
        *option("--maintainer", CONTACT),
        *option("--homepage", REPOSITORY),
        env={"DPKG_DEB_COMPRESSOR_TYPE": compressor},
    )


def rpm(inputs, arch, output):
    """The files and the description come from the Debian package, so the two cannot drift apart."""
    top = scratch()
    source = deb(inputs, arch, top, compressor="none")
    run("dpkg-deb", "--extract", source, top / "files")
    summary, *description = output_of("dpkg-deb", "--field", source, "Description").splitlines()
    (top / "description").write_text("\n".join(line.strip().removeprefix(".") for line in description))
    macros = {
        "_topdir": top,
        "_rpmdir": output,
        "_build_name_fmt": "%%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm",
        "zoo_version": output_of("dpkg-deb", "--field", source, "Version"),
        "zoo_summary": summary[0].upper() + summary[1:],
        "zoo_root": ROOT,
        "zoo_repository": REPOSITORY,
        "zoo_contact": CONTACT,
    }
    run(
        "rpmbuild",
        "-bb",
        "--quiet",
        "--target",
        f"{arch}-linux",
        DEPLOY / "rpm/zoo-server.spec",
        *(f"--define={name} {value}" for name, value in macros.items() if value),
    )


def wheel(inputs, arch, output):
    run(
        DEPLOY / "python/build",
        "--binary",
        inputs.binaries[arch],
        "--arch",
        arch,
        "--notices",
        inputs.notices,
        "--output",
        output,
        *option("--repository", REPOSITORY),
    )


def default_base_image():
    return re.search(r"(?m)^ARG RUNTIME_IMAGE=(.+)$", DOCKERFILE.read_text())[1]


def pull(base_image):
    """Returns the image's id."""
    say(f"getting the base image {base_image}")
    try:
        return output_of("buildah", "pull", "--quiet", base_image, cwd=os.getcwd()).split()[-1]
    except Failure as failure:
        raise Failure(f"{failure}\nName a Debian image that this machine can get with --base-image.") from None


def image(inputs, arch, output):
    """The Dockerfile runs programs of the base image, so this works only for the machine's own architecture."""
    context = scratch()
    shutil.copytree(inputs.notices, context, dirs_exist_ok=True)
    run("install", inputs.binaries[arch], context / "zoo-server")
    labels = {"version": VERSION, "revision": COMMIT, "source": REPOSITORY, "authors": CONTACT}

    def build(style: str, *options: str) -> str:
        # A pattern for the default image's file must not match the others.
        name, tag = (f"zoo-server.{style}", f"{VERSION}-{style}") if style else ("zoo-server", VERSION)
        archive = f"oci-archive:{output}/{name}-{VERSION}-image-{arch}.oci.tar"
        run(
            "buildah",
            "build",
            "--isolation=chroot",
            "--format=oci",
            "--pull-never",
            "--disable-compression=false",
            f"--timestamp={EPOCH}",
            *(f"--label=org.opencontainers.image.{key}={value}" for key, value in labels.items() if value),
            f"--tag={archive}:{IMAGE}:{tag}",
            *options,
            ROOT,
        )
        return archive

    from_base = (f"--build-context=build={context}", f"--build-arg=RUNTIME_IMAGE={inputs.base_image}", f"--file={DOCKERFILE}")
    build("", *from_base)
    without_volumes = pull(build("bitnami", *from_base, "--target=bitnami"))
    build("confluent", f"--build-arg=BASE_IMAGE={without_volumes}", f"--file={DOCKERFILE.with_name('confluent.Dockerfile')}")


def chart(inputs, _, output):
    copy = shutil.copytree(DEPLOY / "helm/zoo-server", scratch() / "zoo-server")
    add_licenses(inputs, copy)
    values, count = re.subn(r"(?m)^  repository: zoo-server$", f"  repository: {IMAGE}", (copy / "values.yaml").read_text())
    if count != 1:
        raise Failure(f"the chart's values.yaml no longer has one `repository: zoo-server`; adapt {__file__}")
    (copy / "values.yaml").write_text(values)
    with open(copy / "Chart.yaml", "a") as file:
        if REPOSITORY:
            file.write(f"home: {json.dumps(REPOSITORY)}\n")
        if CONTACT:
            name, address = email.utils.parseaddr(CONTACT)
            file.write(f"maintainers: {json.dumps([{'name': name, 'email': address}])}\n")
    run("helm", "package", copy, "--version", VERSION, "--app-version", VERSION, "--destination", output)


def crates(inputs, _, output):
    """The crates are what `cargo publish` would upload. The licenses therefore lie beside them, in one archive."""
    top = scratch() / f"zoo-server-{VERSION}-crates"
    add_licenses(inputs, top)
    build = WORK / "crates"
    # cargo compiles the packaged files to verify them. An earlier run may have left crates of this version there.
    shutil.rmtree(build / "package", ignore_errors=True)
    run(
        "cargo",
        "package",
        "--workspace",
        "--locked",
        "--allow-dirty",
        env={"CARGO_TARGET_DIR": str(build), "CARGO_PROFILE_DEV_DEBUG": "0", "CARGO_INCREMENTAL": "0"},
    )
    for crate in build.glob("package/*.crate"):
        shutil.copy(crate, top)
    pack(top, output)


class Kind(NamedTuple):
    build: Callable  # takes the `Inputs`, an architecture and the output folder
    arches: tuple


KINDS = {
    "archive": Kind(archive, tuple(ARCHES)),
    "deb": Kind(deb, tuple(ARCHES)),
    "rpm": Kind(rpm, tuple(ARCHES)),
    "wheel": Kind(wheel, tuple(ARCHES)),
    "image": Kind(image, (HOST,)),
    "chart": Kind(chart, (None,)),
    "crates": Kind(crates, (None,)),
}
