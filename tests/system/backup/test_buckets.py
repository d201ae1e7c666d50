"""Buckets work as their owners have set them up, or the error says why not."""

import re

import pytest

from tests.system.backup.helpers import archiving, backup, is_warned, restore, spans, wait_archived, write, write_snapshots
from tests.system.backup.test_mistakes import add_snapshots
from tests.system.lib.wait import wait_for

pytestmark = [pytest.mark.moto, pytest.mark.xdist_group("s3")]

SIGNED = {"Authorization": "AWS4-HMAC-SHA256 Credential=test/20260101/us-east-1/s3/aws4_request"}
RETENTION = b"""<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>
<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>"""


def has_checksum(request):
    return any(name.lower().startswith("x-amz-checksum-") for name in request.headers)


@pytest.mark.parametrize("conflicts", [1, pytest.param(1000, marks=pytest.mark.full)])
def test_a_conflict_is_not_taken_for_a_stored_object(new_proxy, s3_store, start_server, conflicts):
    """S3 answers 409 while another request for the name is under way. That request may fail too."""
    server, proxy = start_server({"snapCount": 4}), new_proxy()
    answers = [(409, "ConditionalRequestConflict")] * conflicts
    proxy.refusal = lambda request: request.command == "PUT" and "/part/" in request.path and answers and answers.pop()
    write_snapshots(server, 1)
    said = backup("create", server.config_file, "--to", s3_store, code=int(conflicts > 1), environment=proxy.environment)
    assert len(answers) < conflicts and ("ConditionalRequestConflict" in said) == (conflicts > 1)
    backup("verify", s3_store, code=int(conflicts > 1), environment=proxy.environment)


def test_a_versioned_bucket_with_object_lock(new_proxy, s3, start_server):
    assert s3.send("PUT", "/locked", headers=SIGNED | {"x-amz-bucket-object-lock-enabled": "true"})[0] == 200
    assert s3.send("PUT", "/locked?object-lock", RETENTION, SIGNED)[0] == 200
    store, proxy, server = "s3://locked/zk", new_proxy(), start_server({"snapCount": 4})
    proxy.refusal = lambda request: request.command == "PUT" and not has_checksum(request) and (400, "InvalidRequest")
    add_snapshots(server, store, 3, environment=proxy.environment)
    [(first, last)] = spans(store, environment=proxy.environment)
    backup("prune", store, "--before", "2999-01-01T00:00:00Z", environment=proxy.environment)
    [(pruned, end)] = spans(store, environment=proxy.environment)
    assert pruned > first and end == last and b"<DeleteMarker>" in s3.send("GET", "/locked?versions", headers=SIGNED)[2]
    backup("verify", store, environment=proxy.environment)


def test_a_long_object_that_was_cut_is_noticed(new_proxy, s3, s3_store, start_server):
    """The server reads only its start, so the length must come from the answer's Content-Range."""
    environment = new_proxy().environment
    server = start_server(archiving(s3_store), environment=environment)
    wait_archived(server, write(server, size=200_000))
    wait_for("no warning", lambda: not is_warned(server))
    bucket, prefix = s3_store.removeprefix("s3://").split("/", 1)
    keys = re.findall("<Key>(.*?)</Key>", s3.send("GET", f"/{bucket}?list-type=2&prefix={prefix}/", headers=SIGNED)[2].decode())
    objects = {key: s3.send("GET", f"/{bucket}/{key}", headers=SIGNED)[2] for key in keys}
    key = max(keys, key=lambda key: len(objects[key]))
    assert len(objects[key]) > 200_000
    assert s3.send("PUT", f"/{bucket}/{key}", objects[key][:-1], SIGNED)[0] == 200
    assert "does not have the length" in backup("list", s3_store, code=1, environment=environment)
    wait_for("the warning", lambda: is_warned(server) and key.removeprefix(f"{prefix}/") in server.log())
    assert s3.send("PUT", f"/{bucket}/{key}", objects[key], SIGNED)[0] == 200
    wait_for("the warning ends", lambda: not is_warned(server))


def test_a_service_that_refuses_checksums(new_proxy, s3_store, server):
    proxy = new_proxy()
    proxy.refusal = lambda request: has_checksum(request) and (501, "NotImplemented")
    write(server)
    backup("create", server.config_file, "--to", s3_store, environment=proxy.environment)


@pytest.mark.parametrize("refusal", [(403, "InvalidObjectState"), (409, "BlobArchived")], ids=["glacier", "azure"])
def test_objects_in_an_offline_tier(new_proxy, s3_store, start_server, new_server, refusal):
    proxy, offline = new_proxy(), ("/archive.json", "/timeline.1")
    server = start_server(archiving(s3_store), environment=proxy.environment)
    wait_archived(server, write(server))
    server.stop()
    proxy.refusal = lambda request: request.command == "GET" and request.path.endswith(offline) and refusal
    server.start()
    wait_archived(server, last := write(server))
    assert f"as of {last:#x}" in restore(s3_store, new_server(), environment=proxy.environment)
    assert "is in an offline tier" in backup("verify", s3_store, code=1, environment=proxy.environment)

    offline += ("/spare/start",)
    said = restore(s3_store, new_server(), code=1, environment=proxy.environment)
    assert "timeline.1 is in an offline tier" in said and "lifecycle rule" in said
