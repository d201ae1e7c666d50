"""Sends the admin commands `snapshot` and `restore` to a server that has KEYS."""

from tests.system.lib.frames import digest_id
from tests.system.lib.wait import wait_for
from tests.system.lib.web import command

SUPER = {"Authorization": "digest super:secret"}
KEYS = {
    "DigestAuthenticationProvider.superDigest": digest_id("super:secret"),
    "admin.rateLimiterIntervalInMS": 0,
    "maxSessionTimeout": 600_000,
    "preAllocSize": 64,
}


def snapshot(server):
    # With an interval of zero, Apache can still reject a request in the same millisecond as the previous one.
    response = wait_for("a snapshot is admitted", lambda: (got := command(server, "snapshot", headers=SUPER)).status != 429 and got)
    assert response.status == 200 and response.headers["Content-Type"] == "application/octet-stream", response
    assert int(response.headers["snapshot_size"]) == len(response.body)
    return response.body, int(response.headers["last_zxid"], 16)


def restore(server, body):
    return command(server, "restore", "POST", headers=SUPER, body=body)


def restored(server, body, zxid):
    response = restore(server, body)
    assert response.body == b'{\n  "last_zxid" : %d,\n  "command" : "restore",\n  "error" : null\n}' % zxid, response
