"""Archives in S3, behind proxies that fail."""

import contextlib
import os
import time
from pathlib import Path

import pytest

from tests.system.backup.cloud import KEY, POD, Cloud
from tests.system.backup.helpers import archiving, backup, has_all_writes, is_warned, restore, spans, timelines, wait_archived, write
from tests.system.backup.s3 import FAULTS
from tests.system.lib import tls
from tests.system.lib.client import Client
from tests.system.lib.commands import status
from tests.system.lib.wait import wait_for

pytestmark = [pytest.mark.moto, pytest.mark.xdist_group("s3")]


def test_a_faulty_store_gets_a_whole_archive(new_proxy, s3_store, start_server, seed):
    proxy = new_proxy(seed)
    proxy.fault_rate = 0.25
    server = start_server(archiving(s3_store) | {"snapCount": 20}, environment=proxy.environment)
    last = 0

    def has_met_every_fault():
        nonlocal last
        wait_archived(server, last := write(server, 15))
        return all(proxy.seen[fault] for fault in FAULTS) and proxy.seen["log"] >= 4

    wait_for("every fault has occurred", has_met_every_fault, seconds_max=300)
    server.stop()
    # A command gives up if one request fails six times in a row.
    proxy.fault_rate = 0.1
    assert "the backup is intact" in backup("verify", s3_store, environment=proxy.environment)
    [(_, end)] = spans(s3_store, environment=proxy.environment)
    assert end == last and "hidden-secret" not in server.log()


def test_members_that_lose_the_store_in_turn_leave_one_chain(new_proxy, s3_store, new_ensemble):
    ensemble = new_ensemble(config=archiving(s3_store, interval="500ms"))
    proxies = {identity: new_proxy() for identity in ensemble.ids}
    for identity, proxy in proxies.items():
        ensemble[identity].environment, proxy.is_away = proxy.environment, identity == 3
    ensemble.start()
    for cut_off, other in [(1, 2), (2, 1)]:
        # The member that is cut off may hang in the middle of a write.
        proxies[cut_off].is_away = True
        before = proxies[other].seen["log"]
        wait_archived(ensemble[other], last := write(ensemble[other], 5))
        assert proxies[other].seen["log"] > before
        proxies[cut_off].come_back()
        wait_archived(ensemble[cut_off], last)
    assert ensemble.stop(3)[0] == 0 and "stopping before the archive is complete" in ensemble[3].log()
    environment = proxies[1].environment
    assert len(timelines(s3_store, environment=environment)) == 1 and has_all_writes(s3_store, last, environment=environment)
    backup("verify", s3_store, environment=environment)


def test_only_a_single_server_may_use_a_store_without_conditional_writes(new_proxy, s3_store, new_ensemble, server):
    proxy = new_proxy()
    proxy.drops_conditions = True
    ensemble = new_ensemble(config=archiving(s3_store))
    ensemble[1].environment = proxy.environment
    ensemble.spawn([1])
    wait_for("the member refuses the store", lambda: "ignores conditional writes" in ensemble[1].log())
    write(server)
    backup("create", server.config_file, "--to", s3_store, environment=proxy.environment)


def test_the_store_must_prove_who_it_is(new_proxy, s3, s3_store, server):
    write(server)
    plain, secure = new_proxy().environment, new_proxy(tls=True).environment | {"SSL_CERT_FILE": tls.store("ca.pem")}
    backup("create", server.config_file, "--to", s3_store, environment=secure)
    assert "certificate" in backup("list", s3_store, code=1, environment=secure | {"SSL_CERT_FILE": tls.store("untrusted.pem")})
    assert "AWS_ALLOW_HTTP" in backup("list", s3_store, code=1, environment=plain | {"AWS_ALLOW_HTTP": "false"})
    assert "NoSuchBucket" in backup("list", "s3://absent/zk", code=1, environment=plain)

    # A range of an empty object is an error in S3, but it is damage in the archive.
    name = s3_store.removeprefix("s3:/") + "/1/snapshot/0000000000000000"
    assert s3.send("PUT", name, headers={"Authorization": "AWS4-HMAC-SHA256 Credential=test/20260101/us-east-1/s3/aws4_request"})[0] == 200
    assert "0000000000000000 is damaged" in backup("verify", s3_store, code=1, environment=plain)


def test_every_object_is_encrypted_with_the_configured_key(new_proxy, s3_store, server):
    write(server)
    proxy = new_proxy()
    environment = proxy.environment | {"AWS_SERVER_SIDE_ENCRYPTION": "aws:kms", "AWS_SSE_KMS_KEY_ID": "alias/zk"}
    assert "has no effect" in backup("list", s3_store, code=1, environment=proxy.environment | {"AWS_SSE_KMS_KEY_ID": "alias/zk"})
    backup("create", server.config_file, "--to", s3_store, environment=environment)
    assert proxy.seen["PUT", "alias/zk"] >= 4 and not proxy.seen["PUT", None]
    backup("verify", s3_store, environment=proxy.environment)


def test_create_outlasts_the_purges_of_a_busy_server(new_proxy, s3_store, start_server):
    server, proxy = start_server({"snapCount": 4, "preAllocSize": 64}), new_proxy()
    folder = Path(server.data_folder, "zoo-1")
    wait_for("the server has a snapshot", lambda: write(server, 5) and list(folder.glob("snapshot.0*")))
    last, files = write(server), [*folder.glob("snapshot.0*"), min(folder.glob("log.0*"))]

    def wait_for_purge(_):
        with Client(server) as client:
            client.create("/large")
            wait_for("the files are purged", lambda: client.set("/large", os.urandom(1_000_000)) and not any(map(Path.exists, files)))
        proxy.gate = None

    proxy.gate = wait_for_purge
    backup("create", server.config_file, "--to", s3_store, environment=proxy.environment)
    assert proxy.gate is None and spans(s3_store, environment=proxy.environment)[0][1] == last
    backup("verify", s3_store, environment=proxy.environment)


def test_a_token_with_a_line_break_only_delays_the_archive(new_proxy, s3_store, start_server, cleanup, tmp_path):
    identity = cleanup.enter_context(contextlib.closing(Cloud(tmp_path)))
    environment = {name: value for name, value in new_proxy().environment.items() if name not in KEY} | identity.fill(POD)
    server = start_server(archiving(s3_store), environment=environment)
    wait_archived(server, write(server))
    identity.token = "hunter2\n"
    write(server)
    wait_for("the warning", lambda: is_warned(server))
    identity.token = "issued"
    wait_archived(server, write(server))
    assert "hunter2" not in server.log()


@pytest.mark.fault_injection
def test_a_panic_of_the_archiver_shows_in_the_health_at_once(start_server, tmp_path):
    """The lag would warn only after five minutes."""
    trigger = tmp_path / "panic"
    server = start_server(archiving(tmp_path / "archive"), environment={"ZOO_FAULT": f"store:{trigger}"})
    wait_archived(server, write(server))
    server.may_panic = True
    trigger.touch()
    write(server)
    wait_for("the archiver has panicked", lambda: "archiving starts again" in server.log())
    report = status(server.address)
    assert report["verdict"] == "degraded" and "archiving has stopped after an internal error" in str(report)
    trigger.unlink()
    wait_archived(server, write(server))
    wait_for("the warning has ended", lambda: not is_warned(server) and "archiving works again" in server.log())


def test_a_listing_without_its_rest_is_an_error(new_proxy, s3_store, server, new_server):
    proxy = new_proxy()
    for _ in range(5):
        last = write(server)
        backup("create", server.config_file, "--to", s3_store, environment=proxy.environment)
    proxy.page_len = 3
    assert spans(s3_store, environment=proxy.environment) == [(0, last)]
    proxy.drops_tokens = True
    for command in ("list", "verify"):
        assert "cut off a listing" in backup(command, s3_store, code=1, environment=proxy.environment)
    assert "cut off a listing" in restore(s3_store, new_server(), code=1, environment=proxy.environment)


def test_a_throttle_of_seconds_ends_no_command(new_proxy, s3_store, server):
    proxy = new_proxy()
    write(server)
    for code, command in (503, ("create", server.config_file, "--to")), (429, ("verify",)):
        times = []

        def throttle(_, times=times, code=code):
            times.append(time.monotonic())
            return len(times) > 3 and times[-1] < times[3] + 4 and (code, "SlowDown")

        proxy.refusal = throttle
        backup(*command, s3_store, environment=proxy.environment)
        assert times[-1] >= times[3] + 4


def test_only_a_single_server_may_use_a_store_that_refuses_conditions(new_proxy, s3_store, new_ensemble, start_server):
    proxy = new_proxy()
    proxy.refusal = lambda request: "If-None-Match" in request.headers and (501, "NotImplemented")
    ensemble = new_ensemble(config=archiving(s3_store))
    ensemble[1].environment = proxy.environment
    ensemble.spawn([1])
    wait_for("the member refuses the store", lambda: "ignores conditional writes" in ensemble[1].log())
    server = start_server(archiving(s3_store), environment=proxy.environment)
    wait_archived(server, write(server))
    assert "the backup is intact" in backup("verify", s3_store, environment=proxy.environment)


def test_a_store_that_has_taken_conditions_gets_no_write_without_one(new_proxy, s3_store, start_server):
    proxy = new_proxy()
    server = start_server(archiving(s3_store), environment=proxy.environment)
    wait_archived(server, write(server))
    unconditional = []

    def refusal(request):
        if request.command == "PUT" and "If-None-Match" not in request.headers:
            unconditional.append(request)
        return "If-None-Match" in request.headers and (501, "NotImplemented")

    proxy.refusal = refusal
    last = write(server)
    wait_for("the server gives the write up", lambda: unconditional or "501 Not Implemented" in server.log())
    proxy.refusal = lambda _: None
    wait_archived(server, last)
    assert not unconditional
