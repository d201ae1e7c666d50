"""Drives real command line clients against a server: Debian's zkCli (Java), Debian's cli_mt (C), and our shell.

Each client runs a script. After each input line, its output must match that line's patterns in order. zkCli and our
shell run the same script, each against a fresh server.
"""

import contextlib
import os
import pty
import queue
import re
import select
import signal
import subprocess
import threading

import pytest

from tests.system.lib.commands import zoo_server
from tests.system.lib.servers import free_port, zoo_binary
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for

ZKCLI = "/usr/share/zookeeper/bin/zkCli.sh"
CLI_MT = "/usr/lib/zookeeper/bin/cli_mt"
ENVIRONMENT = {"JVMFLAGS": "-Xmx128m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC", "TZ": "UTC", "HOME": "/nonexistent", "TERM": "xterm"}
ZXID = r"0x[0-9a-f]+"
DATE = r"\w{3} \w{3} \d\d \d\d:\d\d:\d\d UTC \d{4}"


def stat(version=0, cversion=0, acl=0, owner="0x0", length=0, children=0):
    """The block that zkCli prints for a stat."""
    return [
        rf"^cZxid = {ZXID}$",
        rf"^ctime = {DATE}$",
        rf"^mZxid = {ZXID}$",
        rf"^mtime = {DATE}$",
        rf"^pZxid = {ZXID}$",
        rf"^cversion = {cversion}$",
        rf"^dataVersion = {version}$",
        rf"^aclVersion = {acl}$",
        rf"^ephemeralOwner = {owner}$",
        rf"^dataLength = {length}$",
        rf"^numChildren = {children}$",
    ]


def event(kind, path):
    return ["^WATCHER::$", f"^WatchedEvent state:SyncConnected type:{kind} path:{re.escape(path)}"]


# Input lines and their expected output. Later lines check the effect of lines that print nothing.
ZKCLI_SCRIPT = [
    (None, event("None", "null")),
    ("ls /", [r"^\[zookeeper\]$"]),
    ("create /a hello", ["^Created /a$"]),
    ("create /a again", ["^Node already exists: /a$"]),
    ("get /a", ["^hello$"]),
    ("get -s /a", ["^hello$", *stat(length=5)]),
    ("stat /a", stat(length=5)),
    ("set -s /a 'two words'", stat(version=1, length=9)),
    ("get /a", ["^two words$"]),
    ("set -v 7 /a x", ["^version No is not valid : /a$"]),
    ("create -s /a/s- x", ["^Created /a/s-0000000000$"]),
    ("create -s /a/s- y", ["^Created /a/s-0000000001$"]),
    ("create -e /e mine", ["^Created /e$"]),
    ("create -e -s /e- mine", ["^Created /e-0000000002$"]),
    ("create /e/child", ["^Ephemerals cannot have children: /e/child$"]),
    ("stat /e", stat(owner=r"0x[1-9a-f][0-9a-f]*", length=4)),
    ("create -c /box", ["^Created /box$"]),
    ("create -t 60000 /ttl v", ["^Created /ttl$"]),
    ("create -t 60000 -s /ttl- v", ["^Created /ttl-0000000005$"]),
    ("create /deep/er", ["^Node does not exist: /deep/er$"]),
    ("create nopath", ["^Path must start with / character$"]),
    ("create /a/../b", [r'^Invalid path string "/a/\.\./b" caused by relative paths not allowed @4$']),
    ("ls /a", [r"^\[s-0000000000, s-0000000001\]$"]),
    ("ls -s /a", [r"^\[s-0000000000, s-0000000001\]$", *stat(version=1, cversion=2, length=9, children=2)]),
    ("ls -R /a", ["^/a$", "^/a/s-0000000000$", "^/a/s-0000000001$"]),
    ("getAllChildrenNumber /a", ["^2$"]),
    ("getEphemerals /", [r"^\[(/e, /e-0000000002|/e-0000000002, /e)\]$"]),
    ("getEphemerals /e-", [r"^\[/e-0000000002\]$"]),
    ("get /nope", ["^Node does not exist: /nope$"]),
    ("stat /nope", ["^Node does not exist: /nope$"]),
    ("ls /nope", ["^Node does not exist: /nope$"]),
    ("delete /a", ["^Node not empty: /a$"]),
    ("delete -v 5 /e", ["^version No is not valid : /e$"]),
    ("delete /nope", ["^Node does not exist: /nope$"]),
    # Access control.
    ("getAcl /a", ["^'world,'anyone$", "^: cdrwa$"]),
    ("create /open o world:anyone:r,ip:127.0.0.1:cdrwa", ["^Created /open$"]),
    ("getAcl -s /open", ["^'world,'anyone$", "^: r$", "^'ip,'127.0.0.1$", "^: cdrwa$", *stat(length=1)]),
    ("setAcl /a bogus", ["^bogus does not have the form scheme:id:perm$", "^Acl is not valid : "]),
    ("setAcl /a foo:bar:r", ["^Acl is not valid : /a$"]),
    ("create /secret s", ["^Created /secret$"]),
    ("setAcl -s /secret digest:u:Jq7wMyA/w2Vd5WIDAKdu4OIIFEQ=:cdrwa", stat(acl=1, length=1)),
    ("get /secret", ["^Insufficient permission : /secret$"]),
    ("addauth digest u:p", []),
    ("whoami", ["^Auth scheme: User$", "^ip: 127.0.0.1$", "^digest: u$"]),
    ("get /secret", ["^s$"]),
    ("setAcl -R /secret auth::cdrwa", []),
    ("getAcl /secret", ["^'digest,'u:Jq7wMyA/w2Vd5WIDAKdu4OIIFEQ=$", "^: cdrwa$"]),
    # Watches.
    ("get -w /a", ["^two words$"]),
    ("set /a three", event("NodeDataChanged", "/a")),
    ("ls -w /a", [r"^\[s-0000000000, s-0000000001\]$"]),
    ("create /a/new", event("NodeChildrenChanged", "/a")),
    ("stat -w /later", ["^Node does not exist: /later$"]),
    ("create /later", event("NodeCreated", "/later")),
    ("stat -w /later", stat()),
    ("delete /later", event("NodeDeleted", "/later")),
    ("addWatch -m PERSISTENT /a", []),
    ("set /a four", event("NodeDataChanged", "/a")),
    ("set /a five", event("NodeDataChanged", "/a")),
    ("removewatches /a", event("PersistentWatchRemoved", "/a")),
    ("removewatches /a", ["^KeeperErrorCode = No such watcher for /a$"]),
    ("addWatch -m PERSISTENT_RECURSIVE /box", []),
    ("create /box/x", event("NodeCreated", "/box/x")),
    ("create /box/x/y", event("NodeCreated", "/box/x/y")),
    ("removewatches /box -a", event("PersistentWatchRemoved", "/box")),
    ("printwatches", ["^printwatches is on$"]),
    ("printwatches off", []),
    ("printwatches", ["^printwatches is off$"]),
    ("printwatches on", []),
    # Quotas.
    ("listquota /a", ["^absolute path is /zookeeper/quota/a/zookeeper_limits$", "^quota for /a does not exist.$"]),
    ("setquota -n 3 /a", ["the count quota you create is less than the existing count:4"]),
    ("setquota -B 1000 /a", []),
    (
        "listquota /a",
        [
            "^absolute path is ",
            "^Output quota for /a count=3,bytes=-1=;byteHardLimit=1000;countHardLimit=-1$",
            "^Output stat for /a count=4,bytes=6$",
        ],
    ),
    ("setquota -n 3 /a/new", ["^/a/new has a parent /a which has a quota$"]),
    ("delquota -n /a", []),
    ("listquota /a", ["^Output quota for /a count=-1,bytes=-1=;byteHardLimit=1000;countHardLimit=-1$"]),
    ("delquota /a", []),
    ("delquota /a", ["^Quota does not exist for /a$"]),
    ("setquota -n 3 /nope", ["^/nope does not exist.$"]),
    # The rest.
    ("sync /", ["^Sync is OK$"]),
    ("config", []),
    ("reconfig -add server.9=127.0.0.1:1:2;3", ["^KeeperErrorCode = Reconfig is disabled"]),
    ("reconfig", [r"^reconfig \[-s\] \[-v version\]"]),
    ("version", ["^ZooKeeper CLI version: "]),
    ("history", [r"^\d+ - version$", r"^\d+ - history$"]),
    ("redo 1", ["^Node already exists: /a$"]),
    ("redo 9999", ["^Command index out of range$"]),
    (
        "nonsense",
        [r"^\tcreate \[-s\] \[-e\] \[-c\] (\[-i\] \[-p\] )?\[-t ttl\] path \[data(\|-f file)?\] \[acl\]$", r"Command not found nonsense$"],
    ),
    ("deleteall /a", []),
    ("get /a", ["^Node does not exist: /a$"]),
    ("deleteall /box -b 1", []),
    ("ls /", [r"^\[e, e-0000000002, open, secret, ttl, ttl-0000000005, zookeeper\]$"]),
    ("connect {address}", ["^WatchedEvent state:Closed type:None path:null", *event("None", "null")]),
    ("ls /", [r"^\[open, secret, ttl, ttl-0000000005, zookeeper\]$"]),
    ("close", ["^WatchedEvent state:Closed type:None path:null"]),
    ("ls /", ["^Not connected"]),
    ("quit", []),
]

# Commands that run on their own: the arguments, the exit code and the expected output.
ZKCLI_ALONE = [
    (["create", "/one", "data"], 0, "^Created /one$"),
    (["get", "/one"], 0, "^data$"),
    (["set", "/one", "with space"], 0, ""),
    (["get", "-s", "/one"], 0, "^with space$"),
    (["get", "/none"], 1, "^Node does not exist: /none$"),
    (["delete", "-v", "9", "/one"], 1, "^version No is not valid : /one$"),
    (["nonsense"], 127, "Command not found nonsense$"),
    (["deleteall", "/one"], 0, ""),
]

CLI_MT_SCRIPT = [
    (None, ["Watcher SESSION_EVENT state = CONNECTED_STATE", "Got a new session id: 0x"]),
    ("create /c", [r"^\[/c\]: rc = 0$", "name = /c$"]),
    ("create /c", [r"^\[/c\]: rc = -110$"]),
    ("set /c world", ["^/c: rc = 0"]),
    ("get /c", ["^/c: rc = 0$", "value_len = 5$", "^world$", r"version=1\taversion=0$", "ephemeralOwner = 0$"]),
    ("aget /c", ["^/c: rc = 0$", "value_len = 5$"]),
    ("create2 /c2", [r"^\[/c2\]: rc = 0$", "name = /c2$", "czxid=", r"version=0\taversion=0$"]),
    ("create +s /c/s-", [r"^\[/c/s-\]: rc = 0$", "name = /c/s-0000000000$"]),
    ("create +e /ce", [r"^\[/ce\]: rc = 0$"]),
    ("create +c /cc", [r"^\[/cc\]: rc = 0$"]),
    ("create +t=60000 /ct", [r"^\[/ct\]: rc = 0$"]),
    ("ls /c", ["^/c: rc = 0$", "s-0000000000$"]),
    ("ls2 /c", ["^/c: rc = 0$", "s-0000000000$", "version=1"]),
    # This client prints nothing for a znode that exists.
    ("exists /c2", []),
    ("exists /nope", ["Error -101 for /nope"]),
    ("get /nope", ["^/nope: rc = -101$"]),
    ("wexists /w", ["Error -101 for /w"]),
    ("create /w", ["Watcher CREATED_EVENT state = CONNECTED_STATE for path /w", "name = /w$"]),
    ("wexists /w", []),
    ("delete /w", ["Watcher DELETED_EVENT state = CONNECTED_STATE for path /w", "^/w: rc = 0$"]),
    ("sync /c", [r"^\[/c\]: rc = 0$"]),
    ("addauth digest u:p", []),
    ("config", ["^/zookeeper/config: rc = 0$", "value_len = 0"]),
    ("delete /c", ["^/c: rc = -111$"]),
    ("delete /c/s-0000000000", ["^/c/s-0000000000: rc = 0$"]),
    ("delete /c", ["^/c: rc = 0$"]),
    ("quit", ["Quitting"]),
]


def both_shells(*zkcli_marks):
    return pytest.mark.parametrize(
        "shell",
        [
            pytest.param([ZKCLI], id="zkcli", marks=[pytest.mark.apache, *zkcli_marks]),
            pytest.param([zoo_binary(), "shell", "--zkcli"], id="shell"),
        ],
    )


@pytest.fixture
def address(kind, start_server):
    server = start_server({"extendedTypesEnabled": "true"}, kind)
    yield server.address
    assert server.alive()


@pytest.fixture
def spawn(cleanup):
    """Starts clients, which end with the test."""

    def start(command, **options):
        process = subprocess.Popen(command, env=os.environ | ENVIRONMENT, start_new_session=True, **options)
        # zkCli.sh runs Java as a child.
        cleanup.callback(lambda: process.poll() is None and os.killpg(process.pid, signal.SIGKILL))
        return process

    return start


def run_script(spawn, command, script, address):
    client = spawn(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace")
    output = queue.Queue()

    def read():
        for line in client.stdout:
            output.put(line.rstrip("\n"))
        output.put(None)

    def appears(pattern):
        with contextlib.suppress(queue.Empty):
            while (line := output.get(timeout=WAIT_SECONDS_MAX)) is not None:
                print(line)
                if re.search(pattern, line):
                    return True
        return False

    threading.Thread(target=read, daemon=True).start()
    for line, patterns in script:
        if line is not None:
            print(">", line)
            print(line.replace("{address}", address), file=client.stdin, flush=True)
        for pattern in patterns:
            assert appears(pattern), f"after {line!r}"
    client.stdin.close()
    assert client.wait(WAIT_SECONDS_MAX) == 0


@both_shells()
def test_script(spawn, shell, address):
    run_script(spawn, [*shell, "-server", address], ZKCLI_SCRIPT, address)


@pytest.mark.c_client
def test_cli_mt(spawn, address):
    run_script(spawn, [CLI_MT, address], CLI_MT_SCRIPT, address)


@both_shells(pytest.mark.full)
def test_single_commands(spawn, shell, address):
    for words, code, pattern in ZKCLI_ALONE:
        client = spawn([*shell, "-server", address, *words], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        text = client.communicate(timeout=WAIT_SECONDS_MAX)[0].decode(errors="replace")
        assert client.returncode == code and re.search(pattern, text, re.MULTILINE), (words, text[-500:])


@pytest.mark.parametrize("prompt", [b") 0] ", b""], ids=["at_the_prompt", "at_the_start"])
def test_burst(spawn, cleanup, address, prompt):
    """Sends many lines at once to our shell on a terminal: as a paste at the prompt, or as a script that does not wait
    for the prompt. The input is longer than one read of the line editor."""
    lines = [f"set /burst {'x' * 50}{number}\nget /burst" for number in range(40)]
    master, slave = pty.openpty()
    cleanup.callback(os.close, master)
    shell = spawn([zoo_binary(), "shell", "-server", address], stdin=slave, stdout=slave, stderr=slave)
    os.close(slave)
    shown = bytearray()

    def has_ended():
        try:
            while select.select([master], [], [], 0)[0]:
                shown.extend(os.read(master, 65536))
        except OSError:
            return True
        return False

    wait_for("the prompt", lambda: prompt in shown or has_ended())
    os.write(master, "\n".join(["create /burst", *lines, "delete /burst", "\x04"]).encode())
    wait_for(lambda: f"the shell ends after {shown[-1000:]}", has_ended)
    # Results have their own lines, unlike echoed input.
    missing = [number for number in range(40) if f"\n{'x' * 50}{number}\r\n".encode() not in shown]
    assert (shell.wait(), missing) == (0, []), shown[-1000:]


def test_output_for_scripts(address):
    """Checks what scripts rely on: only results on standard output, JSON, and errors that name the server."""
    refused = f"127.0.0.1:{free_port()}"
    stat = '"stat":{'
    for server, words, code, out, err in [
        (address, ["create", "/script", "data"], 0, "^$", "^Created /script\n$"),
        (address, ["--zkcli", "get", "/script"], 0, "^data\n$", "^Connecting to "),
        (address, ["get", "/script"], 0, "^data\n$", "^$"),
        (address, ["--json", "get", "/script"], 0, '^{"command":"get","data":"data","data_base64":"ZGF0YQ==","path":"/script",' + stat, ""),
        (address, ["--json", "-q", "get", "/none"], 1, '"code":-101,"message":"Node does not exist: /none","name":"NONODE"', "^Node does"),
        (address, ["-q", "delete", "/script"], 0, "^$", "^$"),
        (refused, ["-q", "ls", "/"], 1, "^$", f"^cannot connect to {refused}: connection refused\n$"),
        (
            refused,
            ["-q", "-timeout", "1000", "-waitforconnection", "ls", "/"],
            1,
            "^$",
            f"^cannot connect to {refused}: connection refused\n$",
        ),
    ]:
        done = zoo_server("shell", "-server", server, *words, stdin=subprocess.DEVNULL)
        assert done.returncode == code and re.search(out, done.stdout) and re.search(err, done.stderr), done
