"""Slips in variables and secret files: a line break at the end, no value, and bytes that are not UTF-8.

backup/test_variables.py has the variables of the clouds."""

import pytest

from tests.system.clients.credentials import JAAS, sasl_keys
from tests.system.lib import tls
from tests.system.lib.commands import zoo_server

BAD_BYTE = "\udcff"
FLAGS = ["JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "EXTRA_ARGS", "KAFKA_OPTS", "SERVER_JVMFLAGS", "JVMFLAGS", "_JAVA_OPTIONS"]
FLAGS += ["KAFKA_HEAP_OPTS", "KAFKA_JVM_PERFORMANCE_OPTS", "KAFKA_GC_LOG_OPTS", "KAFKA_JMX_OPTS", "KAFKA_LOG4J_OPTS"]
OTHERS = ["HOME", "USER", "LOGNAME", "TMPDIR", "PATH", "KRB5_CONFIG", "KUBERNETES_SERVICE_HOST", "ZOO_SOURCED_DIR", "JMXPORT"]
OTHERS += ["NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC", "ZK_SERVER_HEAP", "JAVA_OPTS", "ZOO_FAILURES", "SSL_CERT_FILE"]


def run(*words, **variables):
    done = zoo_server(*map(str, words), env=variables, errors="replace")
    return done.returncode, done.stdout + done.stderr


def check(server, **variables):
    server.write_config()
    return run("run", server.config_file, "--check", **variables)


@pytest.mark.parametrize("end", ["\r\n", f" -Dother={BAD_BYTE}"], ids=["line-break", "bad-byte"])
def test_a_slip_drops_no_flag(new_server, end):
    server = new_server()
    for name in FLAGS:
        code, said = check(server, **{name: f"-Dzookeeper.audit.enable=true{end}"})
        assert code == 0 and "audit log   " in said, (name, said)


def test_the_variables_of_a_client(server):
    def whoami(**variables):
        return run("shell", "whoami", **{"ZOO_CONNECT": server.address + "\n"} | variables)

    # A digest login always succeeds, so only an ACL shows the password.
    login = ["--server", server.address, "--auth", "digest:bob:hunter2"]
    assert run("shell", *login, "create", "/own", "data", "auth::cdrwa")[0] == 0
    assert run("shell", "get", "/own", ZOO_CONNECT=server.address, ZOO_AUTH="digest:bob:hunter2\r\n") == (0, "data\n")
    assert whoami(ZOO_AUTH="", CLIENT_JVMFLAGS="")[0] == 0
    for slip in f"digest:bob:hunter2{BAD_BYTE}", "bob:hunter2":
        code, said = whoami(ZOO_AUTH=slip)
        assert code != 0 and "ZOO_AUTH" in said and "hunter2" not in said, said
    flags = f"-Dother={BAD_BYTE} -Dzookeeper.client.secure=true -Dzookeeper.ssl.trustStore.location=/absent.jks\n"
    for name in "CLIENT_JVMFLAGS", "JVMFLAGS":
        code, said = whoami(**{name: flags})
        assert code != 0 and "/absent.jks" in said, said


@pytest.mark.full
@pytest.mark.parametrize("value", ["", "1\n", BAD_BYTE], ids=["empty", "line-break", "bad-byte"])
def test_no_other_variable_harms_a_server_or_a_client(start_server, value):
    variables = dict.fromkeys(FLAGS + OTHERS, value)
    server = start_server(environment=variables)
    for command in ["shell", "ls", "/"], ["status"]:
        code, said = run(*command, ZOO_CONNECT=server.address, **variables)
        assert code == 0, said


@pytest.mark.full
def test_secret_files(new_server, tmp_path):
    password, jaas = tmp_path / "password", tmp_path / "jaas.conf"
    server = new_server(tls.tls_keys() | sasl_keys(tmp_path) | {"ssl.keyStore.password": None, "ssl.keyStore.passwordPath": password})
    good = {password: tls.PASSWORD.encode(), jaas: JAAS.encode()}
    # A password file may end with one line end, and all other bytes belong to the password.
    for file, content, is_valid, words in [
        (password, good[password] + b"\n", True, "is valid"),
        (password, good[password] + b"\n\n", False, "ssl.keyStore."),
        (password, b"", False, "ssl.keyStore."),
        (password, b"\xff", False, "ssl.keyStore.passwordPath"),
        (jaas, good[jaas].replace(b"\n", b"\r\n") + b"\n// \xff\n", True, "is valid"),
        (jaas, b"", True, "jaas.conf has no section Server"),
        (jaas, b"\xff", False, "jaas.conf"),
    ]:
        for each, its_content in (good | {file: content}).items():
            each.write_bytes(its_content)
        code, said = check(server)
        assert (code == 0) == is_valid and words in said and tls.PASSWORD not in said, (content, said)
