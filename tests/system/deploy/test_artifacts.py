"""Builds a release for x86-64, and installs each artifact in a root without Rust or Java.

test_artifacts_aarch64.py and test_artifacts_crates.py have the other artifacts, because each file compiles the server.
"""

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.system.clients.credentials import sasl_keys
from tests.system.clients.test_kerberos import KAZOO, SERVICE
from tests.system.deploy import dist, image
from tests.system.deploy.dist import VERSION, check_notices, guide_commands, only
from tests.system.deploy.machine import booted, make_system
from tests.system.deploy.marks import SANDBOXED
from tests.system.deploy.node import install_helm
from tests.system.deploy.sandbox import Sandbox, install_conda, install_debian, run
from tests.system.deploy.test_containers import Engine, kazoo, serves_kazoo, start_docker
from tests.system.lib.kdc import REALM, Kdc
from tests.system.lib.servers import zoo_binary
from tests.system.lib.wait import wait_for

pytestmark = [*SANDBOXED, pytest.mark.cargo, pytest.mark.kazoo, pytest.mark.micromamba]

# The system calls that RHEL 8's kernel lacks, and that a server or its libraries might try.
AFTER_LINUX_4_18 = (
    "io_uring_setup",
    "io_uring_enter",
    "io_uring_register",
    "clone3",
    "close_range",
    "openat2",
    "faccessat2",
    "epoll_pwait2",
    "pidfd_open",
    "pidfd_send_signal",
    "process_madvise",
    "futex_waitv",
)


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    folder = tmp_path_factory.mktemp("release")
    (folder / "storage.conf").write_text(f'[storage]\ndriver = "vfs"\ngraphroot = "{folder}/images"\nrunroot = "{folder}/run"\n')
    return dist.build(
        folder / "dist",
        "archive",
        "deb",
        "rpm",
        "wheel",
        "image",
        "chart",
        "--arch=x86_64",
        f"--base-image={image.export_base(folder / 'base.tar')}",
        PATH=f"{os.path.dirname(install_helm())}:{os.environ['PATH']}",
        CONTAINERS_STORAGE_CONF=f"{folder}/storage.conf",
    )


@pytest.fixture
def m(release):
    """A new machine, with copies of the files in /root."""
    with booted(make_system("plain", "--include=rpm"), release) as machine:
        assert machine.run("find /usr /opt /root -name java -o -name rustc -o -name cargo") == ""
        assert ": OK" in machine.run(f"cp /packages/* /root; cd /root; {guide_commands('Check the download')}")
        yield machine


@pytest.fixture
def old_root(release, tmp_path):
    root = dist.OldRoot(release, "x86_64", tmp_path / "root")
    assert "version 2.28" in run(*root.command("/lib64/libc.so.6"))
    return root


def use(machine):
    with kazoo(machine.box) as client:
        dist.use(client)


def copy_out(machine, folder):
    machine.box.run("cp", "--recursive", machine.box.path("root") + folder, machine.box.path("copy"))
    return machine.box.path("copy")


def test_checksums(release):
    checked = run("sha256sum", "--check", "--strict", "SHA256SUMS", cwd=release).splitlines()
    assert sorted(checked) == sorted(f"{file.name}: OK" for file in release.iterdir() if file.name != "SHA256SUMS")


def test_archive_on_glibc_2_28(old_root):
    dist.serves_kazoo(old_root.server())
    dist.serves_kazoo(old_root.server(launch=[word for call in AFTER_LINUX_4_18 for word in ("--refuse", call, "ENOSYS")]))
    listed = check_notices(old_root.top)
    # The paths in panic messages show crates that are linked. Those of the standard library have other paths.
    paths = re.findall(rb"/registry/src/[^/]+/([\w-]+?)-\d+\.\d+\.\d+", (old_root.top / "bin/zoo-server").read_bytes())
    assert len(set(paths)) > 50 and set(map(bytes.decode, paths)) <= listed


@pytest.mark.kdc
def test_kerberos_on_glibc_2_28(old_root, tmp_path):
    libraries = Path(install_conda("krb5", "krb5")).parent / "lib"
    with contextlib.closing(Kdc(tmp_path / "kdc", [SERVICE, "alice"])) as kdc:
        keys = sasl_keys(kdc.folder, kdc.start().section("Server", SERVICE)) | {"sessionRequireClientSASLAuth": "true"}
        variables = {"LD_LIBRARY_PATH": "/krb5", "KRB5_CONFIG": str(kdc.config), "KRB5RCACHEDIR": str(kdc.folder)}
        with contextlib.closing(old_root.server(keys, shared=[kdc.folder], environment=variables)) as server:
            assert "cannot load libgssapi_krb5" in server.fails_to_start()[1]
            (old_root.root / "krb5").symlink_to(libraries)
        with old_root.server(keys, shared=[kdc.folder, libraries], environment=variables) as server:
            said = run(sys.executable, "-c", KAZOO, f"localhost:{server.port}", env=os.environ | kdc.kinit("alice"), timeout=120)
            assert said.splitlines()[-1] == f"alice@{REALM}"


def test_archive_as_in_the_guide(m):
    m.run(
        f"cat >/root/start <<'END'\n{guide_commands('Unpack the tarball')}END\nsystemd-run -u guide -p WorkingDirectory=/root sh -e start"
    )
    use(m)
    # The scripts find the server without a PATH.
    m.run("""systemctl stop guide; cd /root/zoo-server-*-linux-x86_64
        sed "s|^dataDir=.*|dataDir=$PWD/data|" conf/zoo_sample.cfg >conf/zoo.cfg; bin/zkServer.sh start""")
    assert "green" in m.run("/root/zoo-server-*/bin/zkCli.sh -waitforconnection get /app")


def test_deb(m, release):
    """test_systemd.py has the rest of the package's life."""
    assert run("dpkg-deb", "--field", only(release, "*_amd64.deb"), "Depends").strip() == "passwd, libc6 (>= 2.28)"
    m.run(f"""echo 'APT::Install-Recommends "false";' >/etc/apt/apt.conf; cd /root; {guide_commands("Install the Debian package")}""")
    use(m)
    check_notices(copy_out(m, "/usr/share/doc/zoo-server"))
    install_debian("lintian")
    run("lintian", "--fail-on=error,warning", only(release, "*_amd64.deb"))


# Debian's rpm knows no installed package. test_rpm_needs_only_glibc_2_28 checks the dependencies.
RPM_INSTALL = "rpm --upgrade --nodeps /root/*.x86_64.rpm"


def test_rpm(m):
    """The package installs and serves. Its data and configuration survive an upgrade, a reboot and a removal."""
    m.run(f"{RPM_INSTALL}; zoo-server status --server 127.0.0.1:2181; rpm --verify --nodeps zoo-server")
    use(m)
    assert m.run(f"ps -o user:16= -p {m.show('MainPID')}") == "zookeeper"
    assert m.run("stat -c '%U %a' /var/lib/zoo-server") == "zookeeper 750"
    assert "Mode: standalone" in m.run("/usr/share/zoo-server/bin/zkServer.sh status")
    check_notices(copy_out(m, "/usr/share/doc/zoo-server"))

    # Like an upgrade, this runs the new package's scripts and then those of the old one.
    upgrade, before = "rpm --reinstall --nodeps /root/*.x86_64.rpm", m.show("MainPID")
    m.run(f"echo maxClientCnxns=77 >>/etc/zoo-server/zoo.cfg; {upgrade}; grep -q =77 /etc/zoo-server/zoo.cfg")
    assert m.show("MainPID") not in (before, "0")
    m.reboot()
    assert m.shell("get /app") == "green"

    assert "was kept" in m.run("rpm --erase zoo-server")
    assert m.attempt("pgrep --exact zoo-server").returncode == 1
    assert m.run("find /etc /usr -path '*zoo-server*' ! -type d") == "/etc/zoo-server/zoo.cfg.rpmsave"
    m.run(RPM_INSTALL)
    assert m.shell("get /app") == "green"

    # An upgrade respects the operator's decision.
    m.run(f"systemctl disable --now zoo-server; {upgrade}")
    assert (m.show("ActiveState"), m.show("UnitFileState")) == ("inactive", "disabled")


def test_rpm_beside_the_data_of_apache(m):
    assert "stays disabled" in m.run(f"mkdir -p /var/lib/zookeeper/version-2; {RPM_INSTALL}")
    assert (m.show("ActiveState"), m.show("UnitFileState")) == ("inactive", "disabled")


def test_rpm_needs_only_glibc_2_28(release, old_root):
    needed = set(run("rpm", "--query", "--requires", "--package", only(release, "*.x86_64.rpm")).splitlines())
    provided = set(run("/usr/lib/rpm/elfdeps", "--provides", *old_root.root.glob("lib64/*-2.28.so")).splitlines())
    assert "libc.so.6(GLIBC_2.28)(64bit)" in needed
    assert {each for each in needed - provided if not each.startswith(("rpmlib(", "config("))} == {
        "/bin/sh",
        "/usr/bin/env",
        "/usr/sbin/groupadd",
        "/usr/sbin/useradd",
        "coreutils",
        "grep",
    }


def test_wheel(m):
    # Debian's own Python is too old.
    m.box.run("cp", "--archive", os.path.dirname(install_conda("python", "python=3.15")), m.box.path("root", "opt", "python"))
    m.run(f"cd /root; export PIP_NO_INDEX=1 PATH=/opt/python/bin:$PATH; {guide_commands('Install the wheel')}")
    m.run("systemd-run -p WorkingDirectory=/root /root/venv/bin/zoo-server")
    use(m)
    check_notices(copy_out(m, m.run("echo /root/venv/lib/*/site-packages/zoo_server-*.dist-info")))


def test_image(release):
    install_debian("docker.io", "iptables", "podman", "crun", "runsc", "skopeo")
    file = only(release, "zoo-server-*-image-x86_64.oci.tar")
    assert json.loads(run("tar", "-xOf", file, "oci-layout")) == {"imageLayoutVersion": "1.0.0"}
    with Sandbox() as box:
        podman = Engine(
            box,
            "podman",
            "--root",
            box.path("podman"),
            "--runroot",
            "/run/podman",
            "--cgroup-manager",
            "cgroupfs",
            "--events-backend",
            "none",
        )
        loaded = podman("load", "-i", file).split()[-1]
        assert loaded.endswith(f"zoo-server:{VERSION}")
        podman("tag", loaded, image.NAME)
        with podman.server("--network=host") as name:
            serves_kazoo(podman, name)
            assert podman("exec", name, "find", "/usr", "/opt", "-name", "java", "-o", "-name", "rustc") == ""
            podman("cp", f"{name}:/usr/share/zoo-server", box.path("copy"))
        check_notices(box.path("copy"))
        for style, count in (("bitnami", 0), ("confluent", 3)):
            loaded = podman("load", "-i", only(release, f"zoo-server.{style}-*-image-x86_64.oci.tar")).split()[-1]
            assert loaded.endswith(f"zoo-server:{VERSION}-{style}") and len(podman.inspect(loaded)["Config"].get("Volumes", ())) == count

        os.mkdir(box.path("guide"))
        os.symlink(file, box.path("guide", file.name))
        Path(box.path("guide", "image.tar")).write_text("the result of an earlier conversion")
        box.run("sh", "-ec", guide_commands("Load the image").splitlines()[1], cwd=box.path("guide"))
        docker = start_docker(box, box.path("guide", "image.tar"))
        assert docker("run", "--rm", "zoo-server", "zoo-server", "--version") == f"zoo-server {VERSION}"


def test_chart(release, tmp_path):
    """test_kubernetes.py installs the chart."""
    helm, file = install_helm(), only(release, "*.tgz")
    run(helm, "lint", "--strict", file)
    assert re.search(rf'image: "?(\S+/)?zoo-server:{VERSION}"?\n', run(helm, "template", "zk", file))
    check_notices(dist.unpack(file, tmp_path / "chart"))


def attempt(*arguments):
    return subprocess.run([dist.COMMAND, "--install-tools", *arguments], capture_output=True, text=True, timeout=600)


@pytest.mark.fault_injection
def test_an_unfit_binary_is_rejected(tmp_path):
    done = attempt("archive", "--arch=x86_64", "--binary", zoo_binary(), "--output", tmp_path / "dist")
    assert done.returncode == 1 and list(tmp_path.iterdir()) == []
    for reason in ("must run on 2.28", "libgcc_s", "fault-injection"):
        assert reason in done.stderr, done.stderr


def test_the_folder_is_whole_or_absent(old_root, tmp_path):
    """A kill leaves the earlier result, the next run replaces it, and no run deletes a file of the user."""
    output = tmp_path / "out/dist"
    options = ["--arch=x86_64", "--binary", old_root.top / "bin/zoo-server", "--output", output]
    assert attempt("archive", *options).returncode == 0
    objections = (output / "DO-NOT-PUBLISH.txt").read_text()
    assert "--binary" in objections and "Not built: archive for aarch64, deb for x86_64" in objections
    before = (output / "SHA256SUMS").read_text()

    with subprocess.Popen([dist.COMMAND, "--install-tools", "archive", "deb", "rpm", *options], start_new_session=True) as process:
        try:
            wait_for("the first artifact", lambda: list(output.parent.glob(".*/*/*.tar.gz")), 600)
            assert "another run" in attempt("archive", *options).stderr
        finally:
            os.killpg(process.pid, signal.SIGKILL)
    assert (output / "SHA256SUMS").read_text() == before
    test_checksums(output)

    (output / "SHA256SUMS.asc").write_text("a signature")
    assert "SHA256SUMS.asc" in attempt("archive", *options).stderr
    (output / "SHA256SUMS.asc").unlink()
    # The same input gives the same archive.
    assert attempt("archive", *options).stdout == before
    assert list(output.parent.iterdir()) == [output]
