"""The licenses of the code in the binary, from cargo-about, and the CycloneDX list of it, from cargo-cyclonedx."""

import hashlib
import json
import os
import shutil
from pathlib import Path

from artifacts import tools
from artifacts.project import ARCHES, ROOT, VERSION, WORK, Failure, emptied, output_of, run, target

# C code that crates contain, and that their manifests do not name: (project, license, file with its text).
BUNDLED = {
    "aws-lc-sys": [
        ("AWS-LC", "Apache-2.0 AND ISC AND MIT AND BSD-3-Clause", "aws-lc/LICENSE"),
        ("fiat-crypto", "MIT", "aws-lc/third_party/fiat/LICENSE"),
    ],
    "glommio": [("liburing", "MIT", "liburing/LICENSE")],
    "libmimalloc-sys": [("mimalloc", "MIT", "mimalloc/LICENSE")],
}

PREFACE = f"""Third-party licenses of zoo-server {VERSION}

The program zoo-server contains the code that this file lists. zoo-server.cdx.json lists the crates for scanners.
It also contains Rust's standard library (Apache-2.0 OR MIT) and LLVM's libunwind (Apache-2.0 WITH LLVM-exception).
The third-party crates are unchanged. The source of each is on crates.io, under its name and version.
"""


def linked_crates():
    """The names and versions. Both tools list more, such as macros, and crates that only a test's features add."""
    tree = output_of(
        "cargo",
        "tree",
        "--locked",
        "--package=zoo_server",
        "--edges=normal,no-proc-macro",
        "--prefix=none",
        *(f"--target={target(arch)}" for arch in ARCHES),
    )
    return {(name, version.removeprefix("v")) for name, version, *_ in map(str.split, filter(None, tree.splitlines()))}


def require_all(linked, found, tool):
    if missing := linked - found:
        raise Failure(f"{tool} has left out {' '.join(min(missing))}, which is linked; check the license in its manifest")


def about():
    """The report of cargo-about. It takes minutes, so it is kept until its input changes."""
    config = Path(__file__).with_name("about.toml")
    inputs = (ROOT / "Cargo.lock", config, ROOT / "Cargo.toml", *sorted(ROOT.glob("src/*/Cargo.toml")))
    key = repr([tools.CRATES["cargo-about"], ROOT, os.environ.get("CARGO_HOME"), *map(Path.read_bytes, inputs)])
    report = WORK / f"about-{hashlib.sha256(key.encode()).hexdigest()[:16]}.json"
    # The report names the crates' folders. Offline, it depends only on their files.
    run("cargo", "fetch", "--locked")
    if not report.exists():
        new = report.with_suffix(".new")
        run(*tools.cargo_tool("cargo-about"), "generate", "--frozen", "--fail", "--format=json", "--config", config, "--output-file", new)
        new.rename(report)
    return json.loads(report.read_text())


def license_sections(linked):
    """Yields pairs of a heading and a text."""
    folders = {}
    for each in about()["licenses"]:
        users = {(use["crate"]["name"], use["crate"]["version"]): Path(use["crate"]["manifest_path"]).parent for use in each["used_by"]}
        folders |= users
        if names := sorted(users.keys() & linked):
            yield f"{each['name']}, for:" + "".join(f"\n  {name} {version}" for name, version in names), each["text"]
    require_all(linked, folders.keys(), "cargo-about")
    for name, version in sorted(linked):
        folder = folders[name, version]
        # The Apache license requires these files in every copy.
        for notice in sorted(folder.glob("NOTICE*")):
            yield f"Notice of {name} {version}", notice.read_text()
        for project, _, file in BUNDLED.get(name, ()):
            yield f"{project}, a part of {name} {version}", (folder / file).read_text()
    yield "zig's runtime, which its linker adds", next(tools.zig().glob("lib/*/site-packages/ziglang/LICENSE")).read_text()


def bill_of_materials(linked):
    # The tool writes next to each manifest, so it gets a copy.
    copy = emptied(WORK / "scratch")
    run("cp", "--recursive", "Cargo.toml", "Cargo.lock", "src", "benches", copy)
    run(
        *tools.cargo_tool("cargo-cyclonedx"),
        "--format=json",
        "--spec-version=1.5",
        "--target=all",
        "--no-build-deps",
        "--describe=binaries",
        "-qq",
        cwd=copy,
    )
    # The ids of our own crates contain the builder's path.
    bom = json.loads((copy / "zoo-server_bin.cdx.json").read_text().replace(copy.as_uri(), "file:///zoo_server"))
    shutil.rmtree(copy)
    components = bom["components"] = [each for each in bom["components"] if (each["name"], each["version"]) in linked]
    require_all(linked, {("zoo_server", VERSION), *((each["name"], each["version"]) for each in components)}, "cargo-cyclonedx")
    kept = {each["bom-ref"] for each in (bom["metadata"]["component"], *components)}
    bom["dependencies"] = [
        {"ref": each["ref"], "dependsOn": [ref for ref in each.get("dependsOn", ()) if ref in kept]}
        for each in bom["dependencies"]
        if each["ref"] in kept
    ]
    for each in components:
        for project, expression, _ in BUNDLED.get(each["name"], ()):
            each.setdefault("components", []).append({"type": "library", "name": project, "licenses": [{"expression": expression}]})
    return bom


def collect():
    """Returns a folder with the two files. The Dockerfile and the RPM rely on their prefix."""
    linked, folder = linked_crates(), emptied(WORK / "notices")
    sections = [f"\n{'=' * 80}\n{heading}\n{'-' * 80}\n{text.strip(chr(10))}\n" for heading, text in license_sections(linked)]
    (folder / "zoo-server.licenses.txt").write_text(PREFACE + "".join(sections))
    (folder / "zoo-server.cdx.json").write_text(json.dumps(bill_of_materials(linked), indent=1) + "\n")
    return folder
