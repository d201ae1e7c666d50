"""The tools read text as people save it, show other people's text as text, and show no secret."""

import json
import os
import pty
import re
import select
import subprocess

import pytest

from tests.system.clients.test_shell_scripts import script, shell
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import ALL, OPEN
from tests.system.lib.servers import zoo_binary
from tests.system.lib.wait import wait_for

FORMS = {
    "byte order mark": lambda text: text.encode("utf-8-sig"),
    "UTF-16": lambda text: text.encode("utf-16"),
    "CRLF": lambda text: text.replace("\n", "\r\n").encode(),
    "CR": lambda text: text.replace("\n", "\r").encode(),
}
REFUSED_FORMS = {
    "typographic quote": lambda text: re.sub(r'"(.*?)"', "“\\1”", text).encode(),
    "NUL character": lambda text: text.encode("utf-16-le"),
    "not valid UTF-8": lambda text: text.replace('"', '"ä', 1).encode("latin-1"),
}


def on_terminal(*words, typed=(), home="/nonexistent"):
    """All that a command shows on a terminal. Each line is typed at a prompt of its own."""
    ours, theirs = pty.openpty()
    shown, environment = bytearray(), os.environ | {"HOME": str(home), "TERM": "xterm"}

    def has_ended():
        try:
            while select.select([ours], [], [], 0)[0]:
                shown.extend(os.read(ours, 65536))
        except OSError:
            return True

    with subprocess.Popen([zoo_binary(), *words], stdin=theirs, stdout=theirs, stderr=theirs, env=environment) as process:
        os.close(theirs)
        try:
            for number, line in enumerate(typed):
                wait_for(lambda: f"prompt {number} after {shown[-300:]}", lambda: has_ended() or f") {number}] ".encode() in shown)
                os.write(ours, f"{line}\n".encode())
            wait_for("the command ends", has_ended)
        finally:
            process.kill()
            os.close(ours)
    return shown.decode().replace("\r\n", "\n")


def test_each_kind_of_file_in_each_form(server, tmp_path):
    file, report = tmp_path / "file", tmp_path / "report.html"
    script(server, "create /a 'ä b'", "create /a/b")
    saved, connect = shell(server, "savetree", "/a", "-").stdout, ("shell", "--server", server.address)
    bench = ["--duration", "100ms", "--warm-up", "0s", "--connections", "1", "--keys", "1", "--json"]
    result = zoo_server("bench", "get", "--server", server.address, *bench).stdout

    def outcome(words, content):
        file.write_bytes(content)
        report.write_bytes(b"")
        done = zoo_server(*words, input=content, text=False)
        return done.returncode, done.stdout, done.stderr.decode(), report.read_bytes(), Client(server).get("/a").data

    for words, text in [
        (connect, '# a comment\nset /a "ä b"\nget /a\n'),
        ((*connect, "loadtree", "--dry-run", file, "/copy"), saved),
        ((*connect, "loadtree", "--dry-run", "-", "/copy"), saved),
        ((*connect, "difftree", f"file:{file}", "/a"), saved),
        ((*connect, "set", "-b", "/a", "-f", file), "w6Qg\nYg==\n"),
        (("bench", "report", file, "-o", report), result),
    ]:
        clean = outcome(words, text.encode())
        assert clean[0] == 0, (words, clean)
        for form, save in FORMS.items():
            assert outcome(words, save(text)) == clean, (words, form)
        for cause, save in REFUSED_FORMS.items() if '"' in text else ():
            code, _, error, _, data = outcome(words, save(text))
            assert code != 0 and cause in error and data == clean[-1], (words, error)


def test_odd_bytes_in_a_script(server):
    def run(line, *options):
        done = zoo_server("shell", "--server", server.address, *options, input=line + b"\nsync /\n", text=False)
        return done.returncode, Client(server).get("/").data

    assert run(b"set / a\0b") == (0, b"a\0b") and run(b"set / c\0d", "--zkcli") == (0, b"c\0d")
    assert run(b"set / caf\xe9") == (1, b"c\0d")
    assert run(b"set / caf\xe9", "--zkcli") == (0, "caf\ufffd".encode())
    for encoding in "utf-16-le", "utf-16-be":
        assert run("set / x".encode(encoding), "--zkcli") == (1, "caf\ufffd".encode())


def test_no_line_of_a_file_of_members_is_skipped(server, tmp_path):
    file, members = tmp_path / "members", "server.1=127.0.0.1:1:2;3\n# a comment\nversion=1\n"
    for content, answer in [
        *((save(members), "Reconfig is disabled") for save in FORMS.values()),
        (f"{members}sever.2=127.0.0.1:4:5;6".encode(), "line 4 sets none of"),
        (f"{members}server.2=“127.0.0.1:4:5;6”".encode(), "line 4 has a typographic quote"),
    ]:
        file.write_bytes(content)
        assert answer in shell(server, "reconfig", "-file", file, code=1).stderr


@pytest.mark.parametrize("options", [(), ("--zkcli",)])
def test_only_ascii_spaces_split_words(server, options):
    client, value = Client(server), "10\u00a0000\u3000円"
    assert client.create("/app").err == client.create("/app\u00a0old").err == OK
    shell(server, *options, input=f"set /app {value}\ndeleteall /app\u00a0old\n")
    assert client.get("/app").data == value.encode() and not client.exists("/app\u00a0old")
    assert "no-break space" in shell(server, *options, input="delete\u00a0/app\n", code=127).stderr
    assert "not closed" in script(server, "delete '/app", code=1).stderr and client.exists("/app")


def test_a_clients_text_stays_text(start_server, tmp_path):
    server = start_server({"snapCount": 2, "preAllocSize": 64})
    client, text, path = Client(server), "\x1b[2J\x9b2J\nforged", "/top/\u202eforged"
    connect, entries = ("shell", "--server", server.address), [*OPEN, (ALL, "digest", f"{text}:hash")]
    assert client.create("/top", b"two\nlines").err == client.create(path, text.encode(), acls=entries).err == OK
    dump = ("snapshot", "dump", "--values", server.data_folder)
    wait_for("a snapshot has the znode", lambda: client.set("/", b"").err == OK and "forged" in zoo_server(*dump).stdout)
    (tmp_path / "empty").write_text('{"version": 1, "znodes": [{"path": "/"}]}')
    commands = [dump, ("log", "dump", "--values", server.data_folder), (*connect, "getAcl", "-R", "/top"), (*connect, "get", path)]
    commands += [(*words, "--json") for words in commands]
    commands += [
        (*connect, *words.split(" "))
        for words in (f"get --raw {path}", "ls /top", "ls -R /top", "find /top", "du /top", "savetree /top -", f"stat {path}/x")
    ]
    commands += [(*connect, "create", f"{path}/new"), (*connect, "difftree", f"file:{tmp_path}/empty", "/top")]
    (tmp_path / "other").write_text('{"version": 1, "znodes": [{"path": "/", "data": "other"}]}')
    commands += [
        (*connect, "difftree", f"file:{tmp_path}/other", path),
        (*connect, "loadtree", "--prune", "--dry-run", f"{tmp_path}/empty", "/top"),
    ]
    for words in [*commands, ("backup", "history", server.config_file, "/top", "--values")]:
        shown = on_terminal(*words)
        assert "forged" in shown and not re.search("[\x1b\x9b\u202e]|^forged", shown, re.MULTILINE), (words, shown)
    shown = on_terminal(*connect, typed=["addWatch /top", "ls /top/\t", "deleteall /top -b 1", "quit"])
    assert "NodeDeleted /top/\\u202eforged" in shown and "\u202e" not in shown
    assert client.create("/text", b"two\nlines").err == client.create("/a", text.encode()).err == OK
    assert on_terminal(*connect, "get", "/text") == "two\nlines\n"
    assert shell(server, "get", "/a").stdout == text + "\n"
    line = shell(server, "--json", "get", "/a").stdout
    assert "\x9b" not in line and json.loads(line)["data"] == text


SECRET_LINES = [
    *(f"{name} digest bob:hunter2" for name in ("addauth", '"addauth"', "addAuth", "login", "\ufeffaddauth", "ls / --auth", "ls /")),
    "addauth\u00a0digest\u00a0bob:hunter2",
    "addauth digest:bob:hunter2",
    "addauth digest bob hunter2",
    "addauth digest bob -hunter2",
    "bob:hunter2",
    "redo bob:hunter2",
    "hunter2",
    *(f"setAcl /a {acl}" for acl in ("digest:bob:hunter2", "digets:bob:hunter2:r", "auth:bob:hunter2:cdrwa", "bob:a,hunter2")),
    "setAcl /a ip:127.0.0.1:cdrwa;digest:bob:hunter2:r",
    "setAcl /a 'world:anyone:cdrwa digest:bob:hunter2:r'",
    "create /d data x509:CN=a:r;bob:hunter2",
    "setAcl /a digest:bob:my hunter2 word:r",
    "create /b data digest:bob:hunter2:r",
    "create /c digest:bob:hunter2:r",
    "set /db/password hunter2",
    "ls / --auth=digest:bob:hunter2",
    "ls / -Dssl.keyStore.password=hunter2",
    "connect bob:hunter2@127.0.0.1",
    "lock /l -- true -phunter2",
    "lock /l true -phunter2",
]


@pytest.mark.parametrize("options", [(), ("--json",), ("--zkcli",)])
def test_no_message_has_a_secret(server, options):
    lines = [f"{line}\nhistory\n" for line in ["create /a x", *SECRET_LINES]]
    done = shell(server, "--log-level", "trace", "--keep-going", *options, input="".join(lines))
    assert "hunter" not in done.stdout + done.stderr and "create /a x" in done.stdout and "setAcl ********" in done.stdout, done


def test_a_login_in_two_words_is_not_quoted():
    for command in (["status"], ["top"], ["limit", "--requests", "1"], ["bench", "get"], ["backup", "extract", "store", "/a"]):
        done = zoo_server(*command, "--server", "127.0.0.1:1", "--auth", "digest", "bob:hunter2")
        assert done.returncode == 2 and "********" in done.stderr and "hunter" not in done.stderr, done


def test_the_history_file_has_no_secret(server, tmp_path):
    file = tmp_path / ".zoo_server_history"
    file.write_text("#V2\nls /earlier\naddAuth digest bob:hunter2\n# addauth digest bob:hunter2\n")
    typed = ["create /a x", "setAcl /a world:anyone:cdrwa", "get /db/password", "quit"]
    connect = ("shell", "--server", server.address, "--log-level", "trace")
    shown = on_terminal(*connect, typed=[*typed[:-1], *SECRET_LINES, typed[-1]], home=tmp_path)
    assert file.read_text().splitlines()[1:] == ["ls /earlier", *typed] and "rustyline" not in shown
