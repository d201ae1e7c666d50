"""What 0.1.0 has stored must open in every later release. Never regenerate the sample; add one for a new format.

Apache's server got the znodes that `assert_whole` expects. `imported` is its data folder right after `import`. A server then
started there with `zoo.backup.keep=forever`, and wrote `archive`. `tree.json` is from `savetree`, and `bench.json` from `bench`.
`fuzzy` is the folder of a member that was killed right after it had taken the same znodes from an Apache leader.
`compressed` is the folder of a killed server that had started on `imported`. It has segments and a snapshot of version 2. The
snapshot has `/text/0` to `/text/2`, and the log after it has the rest.
"""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.system import ROOT
from tests.system.backup.helpers import backup, restore
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.compression import streams
from tests.system.lib.damage import data_files, used_segments

DATA = {"/app": b"top", "/app/secret": b"hidden", "/app/item-0000000001": b"1", "/app/item-0000000002": b"2"}
ACL = "'digest,'bob:fyVmFCwVbTJYrznoSu1koqYEYF0=\n: cdrwa\n"


@pytest.fixture
def sample(tmp_path):
    for name in ("formats", "fuzzy", "compressed"):
        subprocess.run(["tar", "--no-same-owner", "-xzf", Path(ROOT, f"tests/data/{name}-0.1.0.tar.gz")], cwd=tmp_path, check=True)
    return tmp_path


def shell(server, *words):
    done = zoo_server("shell", "--server", server.address, "--auth", "digest:bob:secret", *map(str, words))
    assert done.returncode == 0, done
    return done.stdout


def assert_whole(server):
    with Client(server) as client:
        assert {path: client.get(path).data for path in ["/app", *(f"/app/{name}" for name in client.children("/app"))]} == DATA
        # The third item was deleted.
        assert client.create("/app/item-", flags=2) == (OK, "/app/item-0000000004")
    assert ACL in shell(server, "getAcl", "/app/secret")


def test_an_imported_folder_starts(sample, new_server):
    server = new_server()
    shutil.copytree(sample / "imported", server.data_folder, dirs_exist_ok=True)
    server.start()
    assert_whole(server)
    assert "importing" not in Path(server.log_file).read_text(), "`origin` says that the import is done"


def test_a_folder_with_compressed_frames_starts(sample, new_server):
    files = data_files(sample / "compressed", "snapshot.")[-1], used_segments(sample / "compressed")[-1]
    assert all(any(streams(file.read_bytes())) for file in files)
    server = new_server()
    shutil.copytree(sample / "compressed", server.data_folder, dirs_exist_ok=True)
    server.start()
    assert_whole(server)
    with Client(server) as client:
        assert [client.get(f"/text/{number}").data for number in range(6)] == [b"phrase %d, " % number * 2000 for number in range(6)]


def test_a_fuzzy_snapshot_is_read(sample, server):
    (snapshot,) = (sample / "fuzzy/zoo-1").glob("snapshot.????????????????")
    done = zoo_server("backup", "extract", str(snapshot), "/app", "--server", server.address, "--auth", "digest:bob:secret")
    assert done.returncode == 0 and "the tree changed while this snapshot was written" in done.stderr, done
    assert {path: shell(server, "get", path).strip().encode() for path in DATA} == DATA
    assert shell(server, "getAcl", "/app/secret") == ACL


def test_an_archive_with_a_retention_period_is_restored(sample, new_server):
    assert "the backup is intact" in backup("verify", sample / "archive")
    assert "forever" in backup("list", sample / "archive")
    restore(sample / "archive", server := new_server())
    server.start()
    assert_whole(server)


def test_a_saved_tree_is_loaded(sample, server):
    shell(server, "loadtree", sample / "tree.json", "/app")
    assert_whole(server)


def test_a_saved_run_is_reported(sample):
    done = zoo_server("bench", "report", str(sample / "bench.json"), "-o", str(sample / "report.html"))
    assert done.returncode == 0 and "38109.183" in (sample / "report.html").read_text(), done
