"""SASL between servers, with DIGEST-MD5 and GSSAPI."""

import contextlib
import itertools
import re
import socket
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.clients.credentials import digest_md5
from tests.system.ensemble.secured import Authority, survives_the_loss_of_each_member
from tests.system.lib.client import Client
from tests.system.lib.kdc import REALM, Kdc, gssapi_exchange
from tests.system.lib.wait import wait_for
from tests.system.security.test_guesses import BURST, PERIOD, WARNING

MAGIC = bytes.fromhex("5f2435013501edcc")
MEMBER = "zkquorum/127.0.0.1"
STEPS = ("enableSasl", "learnerRequireSasl", "serverRequireSasl")
MODULE = "org.apache.zookeeper.server.auth.DigestLoginModule required"
DIGEST = (
    f'QuorumServer {{ {MODULE} user_peer="secret"; }}; Server {{ {MODULE} user_jack="j"; }};'
    f'QuorumLearner {{ {MODULE} username="peer" password="secret"; }};'
)
MECHANISMS = ["digest", pytest.param("gssapi", marks=pytest.mark.kdc)]
MOSTLY_DIGEST = ["digest", pytest.param("gssapi", marks=[pytest.mark.kdc, pytest.mark.full])]


def step_keys(step):
    return {f"quorum.auth.{key}": str(number < step).lower() for number, key in enumerate(STEPS)}


@pytest.fixture
def new_kdc(cleanup, tmp_path):
    def new(**options):
        principals = [MEMBER, "eve", "hbase/127.0.0.1", "zkquorum/elsewhere"]
        return cleanup.enter_context(contextlib.closing(Kdc(tmp_path / "kdc", principals, **options)))

    return new


@pytest.fixture
def with_sasl(new_ensemble, new_kdc, tmp_path, monkeypatch):
    """Creates an ensemble in the last step of the upgrade."""

    def new(mechanism, kinds=("zoo",) * 3, kdc=None, config=(), **options):
        flags = [f"-Djava.security.auth.login.config={tmp_path}/jaas.conf", "-Dzookeeper.fips-mode=false"]
        jaas = DIGEST
        if mechanism == "gssapi":
            kdc = kdc or new_kdc().start()
            jaas = kdc.section("QuorumServer", MEMBER) + kdc.section("QuorumLearner", MEMBER)
            flags.append(f"-Djava.security.krb5.conf={kdc.config}")
        (tmp_path / "jaas.conf").write_text(jaas)
        monkeypatch.setenv("SERVER_JVMFLAGS", " ".join(flags))
        config = step_keys(3) | {"quorum.auth.kerberos.servicePrincipal": "zkquorum/_HOST"} | dict(config)
        return new_ensemble(kinds, config=config, jvm_flags=flags, **options)

    return new


class Probe:
    """A peer with the id 3, which is a member's, on the quorum port or the election port of `target`."""

    def __init__(self, ensemble, target, port, source="127.0.0.1"):
        self.is_voter = port == "election"
        self.socket = socket.create_connection(("127.0.0.1", ensemble.network.ports[target][1 + self.is_voter]), 20, (source, 0))
        self.file = self.socket.makefile("rb")
        if self.is_voter:
            address = f"127.0.0.1:{ensemble.network.ports[3][2]}".encode()
            self.socket.sendall(struct.pack(">qqi", -65536, 3, len(address)) + address)

    def ask(self, token):
        self.socket.sendall(MAGIC + struct.pack(">ii", 0, len(token)) + token)
        magic, status, length = struct.unpack(">8sii", self.file.read(16))
        assert magic == MAGIC
        return None if status == -1 else self.file.read(max(length, 0))

    def log_in(self, *account):
        return self.ask(digest_md5(self.ask(b""), *account, uri=b"zookeeper-quorum/zk-quorum-sasl-md5"))

    def is_answered(self):
        """Votes, or asks to follow."""
        vote = struct.pack(">iiqqqqii", 44, 0, 3, 0, 1, 0, 2, 0)
        follower_info = struct.pack(">iqiqiqi", 11, 0, 20, 3, 0x10000, 0, -1)
        with self.socket, self.file, contextlib.suppress(ConnectionError):
            self.socket.sendall(vote if self.is_voter else follower_info)
            return self.file.read(8) not in (b"", MAGIC)
        return False


def logs(ensemble, identity, pattern):
    ensemble.wait(f"the log has {pattern}", lambda: re.search(pattern, ensemble[identity].log(0)))


@pytest.mark.fallback
@pytest.mark.parametrize("port", ["quorum", "election"])
def test_cve_2018_8012_a_peer_without_the_password_gets_no_vote_and_no_data(with_sasl, port):
    ensemble = with_sasl("digest")
    leader = ensemble.start([1, 2])

    def joins(*account):
        probe = Probe(ensemble, leader, port)
        if account:
            probe.log_in(*account)
        return probe.is_answered()

    assert not joins()
    assert not joins("peer", "wrong") and not joins("jack", "j") and not joins("peer", "secret", "other")
    logs(ensemble, leader, r"127\.0\.0\.1:\d+.*expected the password of .*peer.*found the user .*jack")
    assert joins("peer", "secret", "peer")
    assert "secret" not in ensemble[leader].log(0)


@pytest.mark.parametrize("source", ["127.0.0.1", pytest.param("127.0.0.2", marks=pytest.mark.full)])
@pytest.mark.system
def test_guesses_are_limited_and_keep_no_member_out(with_sasl, source):
    """Both ports and all user names share the limit. The guesser is at the members' address, or at another."""
    ensemble = with_sasl("digest", config={"quorumCnxnTimeoutMs": 60_000})
    leader = ensemble.start([1, 2])
    is_over, count = threading.Event(), itertools.count()

    def guess(port):
        while not is_over.is_set():
            probe = Probe(ensemble, leader, port, source)
            with probe.socket, probe.file:
                assert probe.log_in(f"user{next(count)}", "wrong") is None

    ports, begin = ["quorum", "election"] * 2, time.monotonic()
    with ThreadPoolExecutor(len(ports)) as pool:
        guessers = [pool.submit(guess, port) for port in ports]
        try:
            logs(ensemble, leader, WARNING)
            ensemble.start([3])
        finally:
            is_over.set()
        for guesser in guessers:
            guesser.result()
    assert next(count) <= BURST + (time.monotonic() - begin) / PERIOD + 1


@pytest.mark.kdc
@pytest.mark.fallback
@pytest.mark.parametrize("port", ["quorum", "election"])
def test_cve_2023_44981_only_the_principal_of_a_member_joins(with_sasl, new_kdc, monkeypatch, port):
    kdc = new_kdc().start()
    ensemble = with_sasl("gssapi", kdc=kdc)
    leader = ensemble.start([1, 2])

    def joins(principal, authzid=""):
        for name, value in kdc.kinit(principal).items():
            monkeypatch.setenv(name, value)
        probe = Probe(ensemble, leader, port)
        gssapi_exchange(probe.ask, "zkquorum@127.0.0.1", authzid)
        return probe.is_answered()

    for principal in ("eve", "hbase/127.0.0.1", "zkquorum/elsewhere"):
        assert not joins(principal) and not joins(principal, f"{MEMBER}@{REALM}")
        logs(ensemble, leader, rf"127\.0\.0\.1:\d+.*expected a principal .*zkquorum/HOST@{REALM}.*found .*{principal}@")
    assert not Probe(ensemble, leader, port).is_answered()
    assert joins(MEMBER)


@pytest.mark.parametrize("proof", [b"", b"rspauth=00"])
def test_a_dialer_does_not_believe_a_bare_success(with_sasl, proof):
    ensemble = with_sasl("digest")
    with socket.create_server(("127.0.0.1", ensemble.network.ports[1][2])) as impostor:
        impostor.settimeout(20)
        ensemble.spawn([2])
        connection, _ = impostor.accept()
        connection.settimeout(20)
        with connection, connection.makefile("rb") as file:
            file.read(struct.unpack(">qqi", file.read(20))[2])
            for status, token in ((0, b'realm="zk-quorum-sasl-md5",nonce="n"'), (1, proof)):
                file.read(struct.unpack(">8sii", file.read(16))[2])
                connection.sendall(MAGIC + struct.pack(">ii", status, len(token)) + token)
            assert file.read(1) == b"", "the impostor has received a vote"
    logs(ensemble, 2, "found a wrong rspauth")


@pytest.mark.kdc
def test_members_start_without_the_kdc_and_elect_after_their_tickets_have_expired(with_sasl, new_kdc):
    life, skew = 4, 2
    kdc = new_kdc(life=life, skew=skew)
    ensemble = with_sasl("gssapi", kdc=kdc, config={"quorum.auth.kerberos.servicePrincipal": f"zkquorum/_HOST@{REALM}"})
    ensemble.spawn()
    logs(ensemble, 1, "Cannot contact any KDC")
    assert not any(ensemble.modes().values())
    kdc.start()
    leader = ensemble.wait_settled()
    expired = time.monotonic() + life + skew + 1
    wait_for("the tickets have expired", lambda: time.monotonic() > expired)
    ensemble.kill(leader)
    assert Client(ensemble[ensemble.wait_settled()]).create("/after").err == 0


@pytest.mark.parametrize(
    "kinds", [("zoo",) * 3, pytest.param(("zoo", "apache", "zoo"), marks=[pytest.mark.apache, pytest.mark.full])], ids="-".join
)
@pytest.mark.parametrize("mechanism", MOSTLY_DIGEST)
@pytest.mark.system
def test_the_rolling_upgrade(with_sasl, mechanism, kinds):
    ensemble = with_sasl(mechanism, kinds, config=step_keys(0))
    ensemble.start()
    for step in (1, 2, 3):
        for identity in ensemble.ids:
            ensemble.kill(identity)
            ensemble.wait_settled()
            ensemble[identity].keys.update(step_keys(step))
            ensemble.start([identity])
            assert Client(ensemble[identity]).create(f"/{step}-{identity}").err == 0


@pytest.mark.apache
@pytest.mark.full
@pytest.mark.parametrize("kinds", [("zoo", "zoo", "apache"), ("apache", "apache", "zoo")], ids="-".join)
@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_a_mixed_ensemble_survives_the_loss_of_each_member(with_sasl, mechanism, kinds):
    ensemble = with_sasl(mechanism, kinds)
    # The highest id leads first, and the next one after it.
    ensemble.start([2, 3])
    ensemble.start([1])
    assert survives_the_loss_of_each_member(ensemble) == {"zoo", "apache"}


@pytest.mark.openssl
@pytest.mark.fallback
@pytest.mark.parametrize(
    "kinds", [("zoo",) * 3, pytest.param(("zoo", "zoo", "apache"), marks=[pytest.mark.apache, pytest.mark.full])], ids="-".join
)
@pytest.mark.parametrize("mechanism", MOSTLY_DIGEST)
def test_sasl_runs_inside_tls(with_sasl, tmp_path, mechanism, kinds):
    ensemble = with_sasl(mechanism, kinds, config=Authority(tmp_path).keys())
    ensemble.start()
    survives_the_loss_of_each_member(ensemble)
