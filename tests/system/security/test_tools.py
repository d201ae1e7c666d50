"""All commands that connect can log in, and none prints a secret."""

import contextlib
import os
from pathlib import Path

import pytest

from tests.system.clients.credentials import sasl_keys
from tests.system.lib.commands import zoo_server
from tests.system.lib.kdc import Kdc
from tests.system.lib.servers import zoo_binary

REQUIRED = {"sessionRequireClientSASLAuth": "true"}
CLIENT = 'Client { org.apache.zookeeper.server.auth.DigestLoginModule required username="jack" password="secret"; };'
BENCH = ["--connections", "2", "--duration", "200ms", "--warm-up", "0s", "--keys", "5", "--quiet"]


def run(*words, **environment):
    return zoo_server(*map(str, words), env=os.environ | environment)


def all_commands_work(server, archive, options, user, **environment):
    shell = ["shell", "-server", server.address, *options]
    commands = [[*shell, "create", "/app", "data"], ["bench", "get", "--server", server.address, *BENCH, *options]]
    if server.kind == "zoo":
        commands += [
            ["backup", "create", server.config_file, "--to", archive, *options],
            [*shell, "delete", "/app"],
            ["backup", "extract", archive, "/app", "--server", server.address, *options],
        ]
    for words in [*commands, ["status", "--server", server.address, *options], [*shell, "delete", "/app"], [*shell, "whoami"]]:
        done = run(*words, **environment)
        assert done.returncode == 0, done
    assert f"sasl: {user}" in done.stdout, done


@pytest.mark.parametrize("kind", ["zoo", pytest.param("apache", marks=pytest.mark.apache)])
@pytest.mark.system
def test_every_way_to_give_a_password(start_server, tmp_path, kind):
    keys, jaas = sasl_keys(tmp_path), tmp_path / "client.conf"
    flags = [f"-Djava.security.auth.login.config={keys['java.security.auth.login.config']}", "-Dzookeeper.fips-mode=false"]
    server = start_server(keys | REQUIRED, kind, jvm_flags=flags)
    jaas.write_text(CLIENT)
    ways = [
        (["--auth", "sasl:jack:secret"], {}),
        (["--jaas", jaas], {}),
        ([], {"ZOO_AUTH": "sasl:jack:secret"}),
        ([], {"CLIENT_JVMFLAGS": f"-Xmx1g -Djava.security.auth.login.config={jaas}"}),
    ]
    for number, (options, environment) in enumerate(ways):
        all_commands_work(server, tmp_path / f"archive-{number}", options, "jack", **environment)
    for words in (["shell", "-server", server.address, "ls", "/"], ["bench", "get", "--server", server.address, *BENCH]):
        done = run(*words, ZOO_AUTH="sasl:jack:hunter2")
        assert done.returncode == 1 and "password" in done.stderr and "hunter2" not in done.stderr, done


@pytest.mark.system
def test_only_a_login_that_was_asked_for_must_work(start_server, tmp_path):
    server, jaas = start_server(), tmp_path / "client.conf"
    jaas.write_text(CLIENT)
    shell = ["shell", "-server", server.address]
    for file in (jaas, tmp_path / "missing"):
        assert run(*shell, "ls", "/", JVMFLAGS=f"-Djava.security.auth.login.config={file}").returncode == 0
        assert run(*shell, "--jaas", file, "ls", "/").returncode == 1
    assert "digest: bob" in run(*shell, "--auth", "digest:bob:pw", "whoami").stdout
    assert run("bench", "get", "--server", server.address, *BENCH, "--auth", "digest:bob:pw").returncode == 0


@pytest.mark.kdc
def test_kerberos_from_a_keytab_and_from_kinit(start_server, cleanup, tmp_path):
    kdc = cleanup.enter_context(contextlib.closing(Kdc(tmp_path / "kdc", ["zookeeper/127.0.0.1", "alice"]))).start()
    server = start_server(
        sasl_keys(tmp_path, kdc.section("Server", "zookeeper/127.0.0.1")) | REQUIRED,
        environment={"KRB5_CONFIG": str(kdc.config), "KRB5RCACHEDIR": str(tmp_path)},
    )
    (tmp_path / "client.conf").write_text(kdc.section("Client", "alice"))
    flags = f"-Djava.security.auth.login.config={tmp_path}/client.conf -Djava.security.krb5.conf={kdc.config}"
    all_commands_work(server, tmp_path / "one", [], "alice", CLIENT_JVMFLAGS=flags)
    all_commands_work(server, tmp_path / "two", ["--kerberos"], "alice", **kdc.kinit("alice"))


def test_no_message_shows_a_secret(tmp_path):
    def check(lines, java_env=""):
        folder = tmp_path / str(len(os.listdir(tmp_path)))
        folder.mkdir()
        (folder / "zoo.cfg").write_text(f"dataDir={folder}\nclientPort=0\n{lines}\n")
        (folder / "java.env").write_text(java_env)
        return ["run", folder / "zoo.cfg", "--check"]

    for words in [
        check("tickTime=2000\\\nssl.keyStore.password=hunter2"),
        check("ssl.keyStore.password=\nhunter2"),
        check("secureClientPort=0\nssl.keyStore.location=a.jks\nssl.keyStore.passwordPath=hunter2"),
        check("zoo.backup.store=s3://bucket/a?signature=hunter2"),
        check("unknown=1", 'JVMFLAGS="-Dzookeeper.ssl.keyStore.password=a$hunter2"'),
        ["run", "-D", "ssl.keyStore.password:hunter2"],
        ["backup", "list", "s3://key:hunter2@bucket"],
        ["backup", "list", "s3://bucket/zk"],
        ["status", "--server", "https://super:hunter2@localhost"],
        ["top", "--server", "super:hunter2@localhost:8080"],
        ["shell", "--auth", "hunter2", "ls", "/"],
    ]:
        done = run(
            *words,
            AWS_ENDPOINT_URL="http://key:hunter2@127.0.0.1:1",
            AWS_ALLOW_HTTP="true",
            AWS_ACCESS_KEY_ID="a",
            AWS_SECRET_ACCESS_KEY="hunter2",
        )
        assert done.returncode != 0 and done.stderr and "hunter2" not in done.stdout + done.stderr, done


@pytest.mark.parametrize("way", ["link", "loader"])
def test_the_restart_for_kerberos_keeps_the_command(new_server, tmp_path, way):
    server, link = new_server(environment={"JVMFLAGS": "-Djava.security.krb5.conf=/dev/null"}), tmp_path / "other-name"
    link.symlink_to(zoo_binary())
    maps = Path("/proc/self/maps").read_text().split()
    first = [str(link)] if way == "link" else [next(file for file in maps if "/ld-" in file), zoo_binary()]
    command = server.command()
    server.command = lambda: [word for own in command for word in (first if own == zoo_binary() else [own])]
    server.start()
    assert b"KRB5_CONFIG=/dev/null" in Path(f"/proc/{server.pid}/environ").read_bytes()
    assert Path(f"/proc/{server.pid}/comm").read_text().strip() == Path(first[0]).name[:15]
