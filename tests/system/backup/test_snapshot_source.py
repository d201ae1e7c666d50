"""`backup extract` with the file of a snapshot."""

import re
import shutil
from pathlib import Path

import pytest

from tests.system.backup.helpers import backup, write_snapshots
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server


@pytest.mark.parametrize("form", ["zoo-1", "version-2"])
def test_a_subtree_comes_back_from_a_snapshot(start_server, tmp_path, form):
    server = start_server({"snapCount": 10})
    client = Client(server)
    assert [client.create(path, b"old").err for path in ("/app", "/app/gone", "/app/changed")] == [OK] * 3
    # The first one may have begun before these writes.
    write_snapshots(server, 3)
    server.stop()
    if form == "version-2":
        assert zoo_server("export", server.config_file).returncode == 0
    snapshots = [file for file in Path(server.data_folder, form).iterdir() if re.fullmatch(r"snapshot\.[0-9a-f]+", file.name)]
    file = Path(shutil.copy(max(snapshots), tmp_path))
    server.start()
    client = Client(server)
    assert client.delete("/app/gone") == client.set("/app/changed", b"new").err == OK

    extract = ["/app", "--server", server.address]
    assert "conflict /app/changed: it was changed after the snapshot" in backup("extract", file, *extract, code=1)
    assert (client.get("/app/gone").data, client.get("/app/changed").data) == (b"old", b"new")

    assert "only one state" in backup("extract", file, *extract, "--to-zxid", "1", "--overwrite", code=2)
    assert "snapshot.ZXID" in backup("extract", shutil.copy(file, tmp_path / "renamed"), *extract, "--overwrite", code=2)
    whole = file.read_bytes()
    file.write_bytes(whole[:100])
    assert "snapshot verify" in backup("extract", file, *extract, "--overwrite", code=1)
    assert client.get("/app/changed").data == b"new"
    file.write_bytes(whole)
    backup("extract", file, *extract, "--overwrite")
    assert client.get("/app/changed").data == b"old"
