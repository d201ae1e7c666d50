"""Each file that people write gives the same result in each encoding, or an error that names the cause."""

import re
from pathlib import Path

import pytest

from tests.system.lib import tls
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.servers import free_port
from tests.system.lib.wait import wait_for

SECRET = "hunter2"
BASE = "dataDir=.\nclientPort=2181\n"
MEMBERS = "server.1=127.0.0.1:2888:3888\nserver.2=127.0.0.1:2889:3889\n"
ENSEMBLE = f"{BASE}initLimit=5\nsyncLimit=2\n"
SECURE = f"{BASE}secureClientPort=2281\nssl.clientAuth=none\nssl.keyStore.location="
JAAS = f'Server {{ org.apache.zookeeper.server.auth.DigestLoginModule required\n user_app="{SECRET}"; }};\n'
FLAGS = '-Dzookeeper.admin.serverAddress=127.0.0.1"\n'
ENCODINGS = {
    "byte order mark": lambda text: text.encode("utf-8-sig"),
    "UTF-16": lambda text: text.encode("utf-16"),
    "UTF-16, big-endian": lambda text: f"\ufeff{text}".encode("utf-16-be"),
    "CRLF": lambda text: text.replace("\n", "\r\n").encode(),
}
# The file's text, the zoo.cfg that uses it, and what to put into typographic quotes.
FILES = {
    "zoo.cfg": (f"clientPortAddress=127.0.0.1\n{BASE}ssl.keyStore.password={SECRET}\n", "", SECRET),
    "members": (MEMBERS, f"{ENSEMBLE}dynamicConfigFile=members", "127.0.0.1:2888:3888"),
    "myid": ("2\n", ENSEMBLE + MEMBERS, "2"),
    "jaas": (JAAS, f"{BASE}java.security.auth.login.config=jaas", f'"{SECRET}"'),
    "password": (f"{tls.PASSWORD}\n", f"{SECURE}{tls.store('server_keytool.jks')}\nssl.keyStore.passwordPath=password", tls.PASSWORD),
    "key.pem": (Path(tls.store("server.pem")).read_text(), f"{SECURE}key.pem", "BEGIN CERTIFICATE"),
    "hosts": ("127.0.0.7 zk.test\n", f"{BASE}clientPortAddress=zk.test\njdk.net.hosts.file=hosts", "zk.test"),
    "security": ("networkaddress.cache.ttl=5\n", f"{BASE}java.security.properties=security", "5"),
    "java.env": (f'JVMFLAGS="{FLAGS}', BASE, f'"{FLAGS.strip()}'),
    "environment": (f'JAVA_OPTS="{FLAGS}', BASE, f'"{FLAGS.strip()}'),
}


def assert_variants(file, text, quoted, use):
    def outcome(content):
        file.write_bytes(content)
        done = use()
        said = re.sub(r"\d{4}-\S+Z", "", done.stdout + done.stderr)
        assert SECRET not in said.replace("\0", "") and tls.PASSWORD not in said, said
        return done.returncode, said

    def assert_refused(content, cause):
        code, said = outcome(content)
        assert code != 0 and re.search(cause, said), (content, said)

    clean = outcome(text.encode())
    assert clean[0] == 0, clean
    for form, encode in ENCODINGS.items():
        if file.name in ("java.env", "environment") and form != "CRLF":
            assert_refused(encode(text), "byte order mark")
        else:
            assert outcome(encode(text)) == clean, form
    assert_refused(text.encode("utf-16-le"), "UTF-16")
    typographic = text.replace(quoted, "\u201c{}\u201d".format(quoted.strip('"')))
    assert_refused(typographic.encode(), "typographic quote")
    assert_refused(typographic.encode("cp1252", "replace"), "typographic quote|not valid UTF-8")
    return clean[1]


@pytest.mark.parametrize("name", FILES)
def test_a_file_of_the_server(tmp_path, name):
    text, config, quoted = FILES[name]
    (tmp_path / "zoo.cfg").write_text(config)
    (tmp_path / "myid").write_text("1")
    assert_variants(tmp_path / name, text, quoted, lambda: zoo_server("run", "zoo.cfg", "--check", cwd=tmp_path))


def test_the_configuration_of_a_client(start_server, tmp_path):
    server, file = start_server(tls.tls_keys() | {"client.portUnification": "true"}), tmp_path / "client.properties"
    stores = f"zookeeper.ssl.trustStore.location={tls.store('ca.pem')}\nzookeeper.ssl.keyStore.location={tls.store('client.pem')}\n"

    def whoami():
        return zoo_server("shell", "--server", f"localhost:{server.port}", "--client-configuration", file, "whoami")

    assert "x509" in assert_variants(file, f"zookeeper.client.secure=true\n{stores}", "true", whoami)
    for line in "zookeeper.client.secure=yes", "zookeeper.client.secur=true", "zookeeper.ssl.client.enable=true", SECRET:
        file.write_text(f"{line}\n{stores}")
        done = whoami()
        assert done.returncode != 0 and "client.properties:1" in done.stderr and SECRET not in done.stderr, done
    file.write_text(f"zookeeper.client.secure=true\nzookeeper.shuffleDnsResponse=true\n{stores}")
    assert "x509" in whoami().stdout


@pytest.mark.parametrize("form", ENCODINGS)
def test_a_rewritten_file_keeps_its_meaning(new_server, form):
    keys = {"initLimit": 10, "syncLimit": 5, "standaloneEnabled": "false", "reconfigEnabled": "true"}
    server = new_server(keys)
    server.write_config()
    file, server.keeps_config = Path(server.config_file), True
    content = ENCODINGS[form](f"server.1=127.0.0.1:{free_port()}:{free_port()}\n{file.read_text()}# 5 \u20ac\n")
    file.write_bytes(content)
    Path(server.data_folder).mkdir()
    Path(server.data_folder, "myid").write_text("1")
    server.start()
    assert Client(server).create("/kept", b"").err == OK
    wait_for("zoo.cfg is rewritten", lambda: b"dynamicConfigFile" in file.read_bytes())
    server.stop()
    assert "server.1" not in (text := file.read_text(encoding="utf-8")) and "# 5 \u20ac" in text
    assert file.with_name("zoo.cfg.bak").read_bytes() == content
    server.start()
    assert Client(server).get("/kept").err == OK
