"""Other users of the machine cannot read the data. The umask decides about the group."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.system.faults.test_surroundings import public_binary  # noqa: F401
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.wait import wait_for

SECRET = b"qwjzkxv-5810397"


@pytest.fixture
def umask(cleanup):
    cleanup.callback(os.umask, os.umask(0o022))


def readers(top):
    """Maps each file with the secret to the read permissions that it and its folders give to the group and to others."""

    def permissions(path):
        mode = path.stat().st_mode
        return 0o044 if path == top else (mode << 2 if path.is_dir() else mode) & permissions(path.parent)

    def has_secret(path):
        # An archive is compressed.
        return path.is_relative_to(top / "archive") or SECRET in path.read_bytes()

    return {str(path.relative_to(top)): permissions(path) for path in top.rglob("*") if path.is_file() and has_secret(path)}


def store_secret(server, path):
    seen = server.log_length()
    with Client(server) as client:
        assert client.create(path, SECRET).err == OK
        wait_for("a snapshot", lambda: client.set(path, SECRET) and server.log(seen).count("snapshot written") >= 2)


@pytest.mark.usefixtures("umask")
def test_new_and_existing_data_is_hidden(start_server, tmp_path):
    data, log = tmp_path / "data", tmp_path / "log"
    server = start_server({"dataDir": data, "dataLogDir": log, "snapCount": 4, "preAllocSize": 64})
    store_secret(server, "/a")
    server.stop()
    assert set(readers(tmp_path).values()) == {0o040}
    assert not any(path.stat().st_mode & 0o007 for path in tmp_path.glob("*/zoo-1/[ls]*"))

    # An earlier release has left such files.
    shutil.copytree(data / "zoo-1", data / "zoo-1.discarded")
    subprocess.run(["chmod", "-R", "o+rX", data, log], check=True)
    assert set(readers(tmp_path).values()) == {0o044}
    server.start()
    assert data.stat().st_mode & 0o777 == 0o755
    server.stop()
    for words in ["export", server.config_file], ["backup", "create", server.config_file, "--to", tmp_path / "archive"]:
        assert zoo_server(*words).returncode == 0
    found = readers(tmp_path)
    assert not any(mode & 0o004 for mode in found.values()), found
    for folder in "data/zoo-1/", "data/zoo-1.discarded/", "log/zoo-1/", "data/version-2/", "archive/":
        assert any(name.startswith(folder) for name in found), found


@pytest.mark.root
@pytest.mark.usefixtures("umask")
def test_another_user_of_the_group_takes_the_volume_over(start_server, temp_folder, public_binary):  # noqa: F811
    """As in OpenShift, where the user changes, and the volume's folders pass their group on."""
    os.umask(0o002)
    folder = Path(temp_folder, "server")
    (folder / "data").mkdir(parents=True)
    os.chown(folder / "data", 0, 4000)
    (folder / "data").chmod(0o2775)
    server = start_server({"snapCount": 4, "preAllocSize": 64}, launch=["--user", "4000"], binary=public_binary, folder=str(folder))
    store_secret(server, "/a")
    server.stop()
    server.launch = ["--user", "4001:4000"]
    server.start()
    assert os.stat(f"/proc/{server.pid}").st_uid == 4001 and Client(server).get("/a").data == SECRET
    store_secret(server, "/b")
    Client(server).create("/last")
    written_at = Client(server).get("/last").stat["ctime"] // 1000
    server.stop()
    assert max(int(path.stat().st_mtime) for path in folder.glob("data/zoo-1/log.0*")) > written_at, "a mirror would miss the last write"
    assert set(readers(folder).values()) == {0o040} and "WARN storage" not in server.log()
