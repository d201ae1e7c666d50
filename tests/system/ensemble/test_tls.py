"""TLS between servers."""

import socket
import ssl
import threading
from collections import deque
from contextlib import suppress

import pytest

from tests.system.ensemble.scenario import layout
from tests.system.ensemble.secured import Authority, probe, survives_the_loss_of_each_member
from tests.system.ensemble.writes import check_serve, check_wait, with_client, write
from tests.system.lib.client import OK

pytestmark = pytest.mark.openssl

ADMITTED, REJECTED = (True, True), (False, False)
APACHE = [pytest.mark.apache, pytest.mark.full]


@pytest.fixture
def ca(tmp_path):
    return Authority(tmp_path)


def wait_logged(ensemble, identity, *words):
    def is_logged():
        return any(all(word in line for word in words) for line in ensemble[identity].log().splitlines())

    ensemble.wait(f"server {identity} logs {words}", is_logged)


@pytest.mark.parametrize(
    "word", [pytest.param("ZZZ", marks=pytest.mark.fallback), *(pytest.param(word, marks=APACHE) for word in ("ZZA", "AAZ"))]
)
def test_survives_the_loss_of_each_member(new_ensemble, ca, word):
    ensemble = new_ensemble(**layout(word), config=ca.keys())
    # The highest id leads first, and the next one after it.
    ensemble.start([2, 3])
    ensemble.start([1])
    assert survives_the_loss_of_each_member(ensemble) == set(layout(word)["kinds"])


@pytest.mark.fallback
def test_a_backlog_and_a_snapshot_arrive_intact(new_ensemble, ca):
    ensemble = new_ensemble(config=ca.keys() | {"forceSnapshotSync": "true", "syncLimit": 60})
    leader = ensemble.start()
    follower = 1 + leader % 3
    values = {f"/{number}": bytes([number]) * 900_000 for number in range(16)}

    def is_intact(client):
        client.sync()
        return all(client.get(path).data == data for path, data in values.items())

    ensemble.pause(follower)
    assert with_client(ensemble, leader, lambda client: {client.create(*each).err for each in values.items()}) == {OK}
    ensemble.resume(follower)
    assert with_client(ensemble, follower, is_intact)
    assert "has failed" not in ensemble[follower].log()
    ensemble.kill(follower)
    ensemble.start([follower])
    assert with_client(ensemble, follower, is_intact)


@pytest.mark.parametrize("word", ["ZZZ", pytest.param("ZAZ", marks=APACHE)])
def test_rolling_upgrade(new_ensemble, ca, word):
    ensemble = new_ensemble(**layout(word))
    ensemble.start()
    names, keys = set(), ca.keys()
    for dials, is_unified in (("false", "true"), ("true", "true"), ("true", "false")):
        for identity in ensemble.ids:
            ensemble.stop(identity)
            ensemble[identity].keys |= keys | {"sslQuorum": dials, "portUnification": is_unified}
            ensemble.start([identity])
            names = check_serve(ensemble, ensemble.ids, names)


def test_cve_2018_8012_a_peer_without_a_trusted_certificate_gets_nothing(new_ensemble, ca, tmp_path):
    ensemble = new_ensemble(config=ca.keys())
    leader = ensemble.start([1, 2])
    for store, problem in (
        (None, "expected TLS, found plaintext"),
        ("", "no certificates"),
        (Authority(tmp_path, "other").issue("IP:127.0.0.1"), 'found "CN=member", issued by "CN=other"'),
    ):
        assert probe(ensemble, leader, 3, store) == REJECTED, problem
        wait_logged(ensemble, leader, "127.0.0.1", problem)
    assert probe(ensemble, leader, 3, ca.issue("IP:127.0.0.1")) == ADMITTED


def test_cve_2026_59969_names_are_checked_in_both_directions(new_ensemble, ca):
    ensemble = new_ensemble(config=ca.keys() | {"fips-mode": "true"})
    leader = ensemble.start([1, 2])
    assert probe(ensemble, leader, 3, ca.issue("DNS:other.test")) == REJECTED
    wait_logged(ensemble, leader, "expected a certificate for", "127.0.0.1, found one for other.test", "hostnameVerification=false")
    own = ca.issue("IP:127.0.0.1")
    assert probe(ensemble, leader, 3, own, source="127.0.0.2") == REJECTED
    assert probe(ensemble, leader, 3, own) == ADMITTED
    # Now only dialers check names, and server 1 accepts with another host's certificate.
    ensemble.kill(1, 2)
    ensemble[1].keys |= ca.keys("DNS:other.test")
    ensemble[2].keys["ssl.quorum.clientHostnameVerification"] = "false"
    ensemble.spawn([1, 2])
    wait_logged(ensemble, 1, "this server's certificate is for other.test, not for 127.0.0.1")
    wait_logged(ensemble, 2, "cannot authenticate with a peer", "found one for other.test")
    check_wait(ensemble, [1, 2], 1.0)
    ensemble.kill(2)
    ensemble[2].keys["ssl.quorum.hostnameVerification"] = "false"
    ensemble.start([2])


@pytest.mark.namespaces
def test_cve_2026_24281_a_ptr_record_alone_proves_nothing(new_ensemble, ca):
    ensemble = new_ensemble(network="pods")
    for identity in ensemble.ids:
        ensemble[identity].keys |= ca.keys(f"DNS:zk{identity}.test")
    leader = ensemble.start([1, 2])
    dns, address = ensemble.network.dns, f"{ensemble.network.subnet}.254"
    dns.pointers[address] = "zk3.test"
    assert probe(ensemble, leader, 3, ca.issue("DNS:zk3.test")) == REJECTED
    dns.pointers[address], store = "new.test", ca.issue("DNS:new.test")
    assert probe(ensemble, leader, 3, store) == REJECTED
    dns.records["new.test"] = address
    assert probe(ensemble, leader, 3, store) == ADMITTED


def client_hello():
    records = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), records, server_hostname="zk.test").do_handshake()
    return records.read()


def test_a_flood_of_handshakes_keeps_no_member_out(new_ensemble, ca):
    """The deadlines outlast the test, so the members cannot wait for the stalled connections to end."""
    limits = {"quorumCnxnTimeoutMs": 600_000, "ssl.quorum.handshakeDetectionTimeoutMillis": 600_000}
    ensemble = new_ensemble(config=ca.keys() | limits)
    leader = ensemble.start([1, 2])
    stop, held = threading.Event(), deque()

    def flood():
        openings = (b"", b"\x16\x03", client_hello())
        while not stop.wait(0.005):
            for port in ensemble.network.ports[leader][1:]:
                for opening in openings:
                    with suppress(OSError):
                        held.append(socket.create_connection(("127.0.0.1", port), 1.0, ("127.0.0.2", 0)))
                        held[-1].sendall(opening)
            while len(held) > 300:
                held.popleft().close()

    thread = threading.Thread(target=flood)
    thread.start()
    try:
        ensemble.wait("the flood exceeds the limit", lambda: len(held) >= 300)
        assert ensemble.start([3]) == leader
        check_serve(ensemble, ensemble.ids, write(ensemble, 3, "flooded"))
    finally:
        stop.set()
        thread.join()
        for sock in held:
            sock.close()
