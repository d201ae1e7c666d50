"""Builds the Debian package from the binary in ZOO_SERVER, and checks its contents without installing it."""

import gzip
import os
import re

import pytest

from tests.system.deploy.package import build
from tests.system.deploy.sandbox import run
from tests.system.lib.servers import zoo_binary

pytestmark = [pytest.mark.debhelper, pytest.mark.xdist_group("package")]


@pytest.fixture(scope="module")
def package(tmp_path_factory):
    return build(tmp_path_factory.mktemp("package"))


@pytest.fixture(scope="module")
def root(package, tmp_path_factory):
    """The unpacked files."""
    root = tmp_path_factory.mktemp("root")
    run("dpkg-deb", "--raw-extract", package, root)
    return root


def test_control(package, root):
    def field(name):
        return run("dpkg-deb", "--field", package, name).strip()

    assert field("Version") == run(zoo_binary(), "--version").split()[1].replace("-", "~")
    assert field("Architecture") == run("dpkg", "--print-architecture").strip()
    assert re.fullmatch(r"passwd, libc6 \(>= [\d.]+\), libgcc-s1 \(>= [\d.]+\)", field("Depends")), field("Depends")
    assert field("Recommends") == "libgssapi-krb5-2"
    assert (root / "DEBIAN/conffiles").read_text().split() == ["/etc/default/zoo-server", "/etc/zoo-server/zoo.cfg"]
    for line in run("dpkg-deb", "--contents", package).splitlines():
        assert re.match(r"(drwxr-xr-x|-rwxr-xr-x|-rw-r--r--) root/root ", line), line


@pytest.mark.apache
@pytest.mark.c_client
def test_no_file_of_apache_is_replaced(root):
    theirs = run("dpkg-query", "--listfiles", "zookeeper", "zookeeper-bin").splitlines()
    assert not [path for path in theirs if path.startswith("/") and (root / path[1:]).is_file()]


def test_files(root):
    assert len(list(root.glob("**/systemd/system/zoo-server.service"))) == 1
    for script in ("zkServer.sh", "zkCli.sh", "zkCleanup.sh"):
        assert os.access(root / "usr/share/zoo-server/bin" / script, os.X_OK), script
    # The default configuration is valid, and so are the examples in its comments.
    default = (root / "etc/zoo-server/zoo.cfg").read_text()
    (root / "myid").write_text("1")
    for text in (default, re.sub(r"(?m)^#(?=\w)", "", default)):
        (root / "zoo.cfg").write_text(text)
        run(root / "usr/bin/zoo-server", "run", root / "zoo.cfg", "--check", f"-DdataDir={root}")


def commands(*parents):
    """Yields the words and the long options of each command, as `--help` lists them."""
    text = run(zoo_binary(), *parents, "--help")
    yield parents, re.findall(r"(?m)^(?:  -\w, | {6})(--[\w-]+)", text)
    # The top level lists its commands under several headings.
    listed = re.search(r"(?ms)^Commands:\n(.*?)\n\n" if parents else r"(?ms)^Usage:(.*?)^Options:", text)
    for name in re.findall(r"(?m)^  ([a-z-]+)", listed[1] if listed else ""):
        if name != "help":
            yield from commands(*parents, name)


def test_manuals_and_completions(root):
    share = root / "usr/share"
    bash = share / "bash-completion/completions/zoo-server"
    zsh = (share / "zsh/vendor-completions/_zoo-server").read_text()
    fish = (share / "fish/vendor_completions.d/zoo-server.fish").read_text()
    found = dict(commands())
    assert "--check" in found["run",] and "--json" in found["log", "verify"], found
    for words, options in found.items():
        page = gzip.decompress((share / "man/man1" / ("-".join(["zoo-server", *words]) + ".1.gz")).read_bytes()).decode()
        press_tab = f"""COMP_WORDS=(zoo-server {" ".join(words)} --) COMP_CWORD={len(words) + 1}
            $(complete -p zoo-server | grep -Po '(?<=-F )\\S+') zoo-server -- "${{COMP_WORDS[-2]}}"; echo "${{COMPREPLY[@]}}" """
        offered = run("bash", "-c", f"source {bash}; {press_tab}").split()
        for option in options:
            assert option.replace("-", r"\-") in page and option in offered, (words, option, offered)
            assert option in zsh and f"-l {option[2:]}" in fish, (words, option)
