"""A member notices credentials that would fail at the next election, and `certs` harms no file."""

import contextlib
import os
import re
import shutil
import subprocess
import time
from pathlib import Path

import pytest

from tests.system.clients.credentials import sasl_keys
from tests.system.ensemble.secured import Authority
from tests.system.ensemble.test_sasl import DIGEST, MEMBER, step_keys
from tests.system.lib.clocks import DAY, Clock
from tests.system.lib.commands import zoo_server
from tests.system.lib.kdc import REALM, Kdc
from tests.system.lib.servers import free_port
from tests.system.lib.wait import wait_for
from tests.system.lib.web import admin_keys, fetch

pytestmark = pytest.mark.openssl


def certs(out, *words):
    return zoo_server("certs", *words, "--out", out, check=True)


def openssl_ca(out, *words):
    (out / "revoked").touch()
    (out / "ca.cnf").write_text("[ca]\ndefault_ca=own\n[own]\ndatabase=revoked\nunique_subject=no\ndefault_md=sha256\n")
    subprocess.run(
        ["openssl", "ca", "-config", "ca.cnf", "-cert", "ca.pem", "-keyfile", "ca.key", *words], cwd=out, check=True, capture_output=True
    )


def publish(out, seconds=90 * 86400, age=0):
    issued = time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() - age))
    openssl_ca(out, "-gencrl", "-crl_lastupdate", issued, "-crlsec", str(seconds), "-out", "next.crl")
    (out / "next.crl").rename(out / "list.crl")


def warnings(member):
    return set(fetch(member, "/health/ready").json()["warning_names"]) - {"disk_low", "disk_slow"}


def deadline(member, name):
    metrics = fetch(member, "/metrics").body.decode()
    return float(re.search(rf'zoo_{name}_expiry_timestamp_seconds{{port="quorum",}} (\S+)', metrics)[1])


def wait_warnings(member, *names):
    wait_for(f"the warnings are {names}", lambda: warnings(member) == set(names))


def check(member):
    done = zoo_server("run", member.config_file, "--check")
    return done.returncode, done.stderr


def start_with_admin_ports(ensemble):
    for member in ensemble.members.values():
        member.keys |= admin_keys()
    return ensemble.start()


@pytest.fixture
def secured(new_ensemble, tmp_path):
    """Three members that share the files in `tmp_path`, and check revocation lists. `certs` has its folder in `ca`."""
    out = tmp_path / "ca"
    certs(out, "127.0.0.1,localhost", "--crl", f"file:{out}/list.crl", "--valid-for", "100d")
    publish(out, age=DAY)
    shutil.copy(out / "127.0.0.1/member.pem", tmp_path)
    ensemble = new_ensemble(
        config={
            "sslQuorum": "true",
            "sslQuorumReloadCertFiles": "true",
            "ssl.quorum.crl": "true",
            "ssl.quorum.keyStore.location": tmp_path / "member.pem",
            "ssl.quorum.trustStore.location": out / "ca.pem",
        }
    )
    start_with_admin_ports(ensemble)
    return ensemble


def test_a_renewal_that_would_not_work_is_not_loaded(secured, tmp_path):
    out, member = tmp_path / "ca", secured[1]

    def issued(host, *options):
        certs(out, host, *options)
        return out / host / "member.pem"

    def revoked():
        openssl_ca(out, "-revoke", issued("127.0.0.1", "--crl", f"file:{out}/list.crl"))
        publish(out)
        return out / "127.0.0.1/member.pem"

    for make, reason, code in [
        (lambda: issued("elsewhere.test"), "not for 127.0.0.1", 0),
        (lambda: Authority(tmp_path).issue("IP:127.0.0.1"), "UnknownIssuer", 1),
        (revoked, "Revoked", 1),
        (lambda: issued("127.0.0.1", "--crl", f"file:{out}/missing.crl"), "its list is not loaded", 1),
        (lambda: issued("127.0.0.1", "--crl", "none"), "names no CRL distribution point", 1),
    ]:
        store, seen = make(), member.log_length()
        found, text = (shutil.copy(store, tmp_path / "member.pem"), check(member))[1]
        assert (found, reason in text) == (code, True), text
        wait_for(
            reason,
            lambda: re.search(f"keeping the old ones.*{reason}", member.log(seen)) or reason == "Revoked" and "Revoked" in member.log(seen),
        )
    for each in secured.members.values():
        wait_warnings(each, "reload_refused")
    secured.kill(secured.leader())
    secured.wait_settled()


def test_a_renewal_keeps_the_options_and_outlasts_an_election(secured, tmp_path):
    def details():
        text = subprocess.check_output(
            [
                "openssl",
                "x509",
                "-noout",
                "-in",
                tmp_path / "member.pem",
                "-checkend",
                str(99 * 86400),
                "-ext",
                "subjectAltName,crlDistributionPoints",
            ],
            text=True,
        )
        assert subprocess.run(["openssl", "x509", "-in", tmp_path / "member.pem", "-checkend", str(101 * 86400)]).returncode
        return sorted(re.split(r"[,\s]+", text))

    before = details()
    shutil.rmtree(tmp_path / "ca/127.0.0.1")
    certs(tmp_path / "ca", "127.0.0.1")
    shutil.copy(tmp_path / "ca/127.0.0.1/member.pem", tmp_path)
    assert details() == before and {"DNS:localhost", f"URI:file:{tmp_path}/ca/list.crl"} <= set(before)
    wait_for("all reload", lambda: all("reloaded certificates" in each.log() for each in secured.members.values()))
    secured.kill(secured.leader())
    assert not warnings(secured[secured.wait_settled()])


@pytest.mark.cc
def test_deadlines_warn_in_advance(secured, tmp_path):
    out, member = tmp_path / "ca", secured[1]
    certs(out, "127.0.0.1", "--valid-for", "1d")
    shutil.copy(out / "127.0.0.1/member.pem", tmp_path)
    wait_for("the new certificate is in use", lambda: deadline(member, "certificate") <= time.time() + DAY)
    assert not warnings(member), "the certificate lasts only a day, but it is new"
    clock = Clock(tmp_path)
    clock.set(-87 * DAY)
    zoo_server("certs", "127.0.0.1", "--valid-for", "100d", "--out", out, check=True, env=os.environ | clock.environment)
    shutil.copy(out / "127.0.0.1/member.pem", tmp_path)
    wait_warnings(member, "certificate_expiring")
    publish(out, 3000, age=DAY // 2)
    wait_warnings(member, "certificate_expiring", "revocation_list_expiring")
    assert 12 * DAY < deadline(member, "certificate") - deadline(member, "revocation_list") < 13 * DAY
    openssl_ca(out, "-revoke", tmp_path / "member.pem")
    publish(out)
    wait_warnings(member, "certificate_expiring", "credentials_rejected")
    assert check(member)[0] == 1


def test_a_member_logs_in_to_itself_with_its_password(new_ensemble, tmp_path):
    ensemble = new_ensemble(config=sasl_keys(tmp_path, DIGEST.replace('password="secret"', 'password="other"')) | step_keys(3))
    ensemble[1].write_config()
    Path(ensemble[1].data_folder).mkdir(exist_ok=True)
    Path(ensemble[1].data_folder, "myid").write_text("1")
    code, text = check(ensemble[1])
    assert code == 1 and "different passwords" in text, text


@pytest.mark.kdc
def test_a_member_logs_in_to_itself_with_its_ticket(new_ensemble, cleanup, tmp_path, monkeypatch):
    kdc = cleanup.enter_context(contextlib.closing(Kdc(tmp_path / "kdc", [MEMBER], life=1800))).start()
    for name, value in (kdc.kinit(MEMBER) | {"KRB5RCACHEDIR": str(tmp_path)}).items():
        monkeypatch.setenv(name, value)
    learner = "QuorumLearner { com.sun.security.auth.module.Krb5LoginModule required useTicketCache=true; };"
    ensemble = new_ensemble(
        config=sasl_keys(tmp_path, kdc.section("QuorumServer", MEMBER) + learner)
        | step_keys(3)
        | {"quorum.auth.kerberos.servicePrincipal": f"zkquorum/_HOST@{REALM}"}
    )
    member = ensemble[start_with_admin_ports(ensemble)]
    wait_warnings(member, "ticket_expiring")
    assert b"zoo_ticket_expiry_timestamp_seconds{" in fetch(member, "/metrics").body and check(member)[0] == 0
    # The KDC gets a new key, which the keytab lacks.
    kdc.kinit(MEMBER)
    kdc.run("kadmin.local", "-p", "admin", input=f"cpw -randkey -keepold {MEMBER}\n")
    code, text = check(member)
    assert code == 1 and "a ticket for zkquorum/127.0.0.1" in text, text


def test_certs_overwrites_only_its_own_files(tmp_path):
    theirs = [tmp_path / "zoo.cfg", tmp_path / "zoo.cfg.tmp", tmp_path / "zk2/member.pem"]
    theirs[2].parent.mkdir()
    for file in theirs:
        file.write_text("mine")
    assert "stays as it is" in certs(tmp_path, "zk1").stderr
    before = (tmp_path / "zk1/member.pem").read_text()
    refused = zoo_server("certs", "zk1", "zk2", "--out", tmp_path)
    assert refused.returncode == 1 and "zk2/member.pem is not from this CA" in refused.stderr, refused
    assert [file.read_text() for file in theirs] == ["mine"] * 3 and (tmp_path / "zk1/member.pem").read_text() == before


def test_a_member_with_another_ca_notices_that_the_others_refuse_it(new_ensemble, tmp_path):
    own, other = Authority(tmp_path), Authority(tmp_path, "other")
    ensemble = new_ensemble(config={"sslQuorumReloadCertFiles": "true"})
    for member in ensemble.members.values():
        member.keys |= own.keys() | {"ssl.quorum.trustStore.location": shutil.copy(own.certificate, tmp_path / f"{member.identity}.pem")}
    start_with_admin_ports(ensemble)

    def replace(member):
        shutil.copy(other.issue("IP:127.0.0.1"), member.keys["ssl.quorum.keyStore.location"])
        shutil.copy(other.certificate, member.keys["ssl.quorum.trustStore.location"])

    replace(ensemble[1])
    wait_for("the warning", lambda: "credentials_rejected" in warnings(ensemble[1]))
    for identity in 2, 3:
        replace(ensemble[identity])
    wait_for("all agree again", lambda: "credentials_rejected" not in warnings(ensemble[1]))


def test_the_client_port_keeps_a_certificate_that_works(start_server, tmp_path):
    out, store = tmp_path / "ca", tmp_path / "server.pem"
    certs(out, "localhost", "alice", "--crl", f"file:{out}/list.crl")
    publish(out)
    shutil.copy(out / "localhost/member.pem", store)
    server = start_server(
        admin_keys()
        | {
            "secureClientPort": free_port(),
            "client.certReload": "true",
            "ssl.crl": "true",
            "ssl.enabledProtocols": "TLSv1.2",
            "ssl.ciphersuites": "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
            "ssl.keyStore.location": store,
            "ssl.trustStore.location": out / "ca.pem",
        }
    )

    def issued(*options):
        subprocess.run(
            [
                "openssl",
                "req",
                "-x509",
                "-nodes",
                "-subj",
                "/CN=localhost",
                "-keyout",
                tmp_path / "key",
                "-out",
                tmp_path / "new",
                "-CA",
                out / "ca.pem",
                "-CAkey",
                out / "ca.key",
                *options,
            ],
            check=True,
            capture_output=True,
        )
        return (tmp_path / "key").read_text() + (tmp_path / "new").read_text()

    for text, reason in [
        (issued("-newkey", "rsa:2048"), "suits none"),
        ((out / "alice/member.pem").read_text(), "for alice, not for localhost"),
        (issued("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-addext", "extendedKeyUsage=clientAuth"), "serverAuth"),
    ]:
        store.write_text(text)
        wait_for(reason, lambda: re.search(f"keeping the old ones.*{reason}", server.log()))
    shutil.copy(out / "localhost/member.pem", store)
    assert check(server)[0] == 0
    (out / "list.crl").unlink()
    code, text = check(server)
    assert code == 1 and "rejects the clients of its CA" in text, text
    wait_warnings(server, "revocation_list_expiring")
