"""Runs the shell and Python examples of the README, the operating guide and the backup guide, so that they stay correct.

The `sh` and `python` blocks of a page run in order, in one shell and an empty directory. Every command must succeed. A
command with the comment `# prints: TEXT` must also print that text. The server under test (ZOO_SERVER, see
tests/system/lib/servers.py) replaces `zoo-server` and `cargo run --release`.

Each part of the backup guide runs on its own, after the example server or ensemble that it links to.

The examples use fixed ports, so each page gets its own network namespace. If the system forbids that, the ports must be
free.
"""

import contextlib
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.system import ROOT
from tests.system.lib.commands import private_loopback
from tests.system.lib.servers import zoo_binary

# These commands compile the project or would run this test again.
SKIPPED = ("cargo install ", "cargo doc ", "cargo test", "tests/run")
CLIENT_PORTS = [*range(2181, 2185), *range(2281, 2284)]
PAGE_SECONDS_MAX = 180


def translate(line):
    """The shell code that tests one line of an `sh` block."""
    command, _, comment = line.partition("  # ")
    command = command.rstrip()
    if command.startswith(SKIPPED):
        return ""
    if command == "cargo run --release":
        # The reader leaves this server running in another terminal.
        return "zoo-server &\nzoo-server shell --wait-for-connection ls /"
    command = command.replace("cargo run --release --", "zoo-server")
    assert not command.startswith("cargo "), "add this command to SKIPPED"
    if comment.startswith("prints: "):
        expected = shlex.quote(comment.removeprefix("prints: "))
        return f'output=$({command})\ngrep -qwF -- {expected} <<<"$output"'
    return command


def read(page):
    return Path(ROOT, page).read_text(encoding="utf-8")


def sections(text, mark):
    """The text below each heading of this level, by the heading's anchor."""
    parts = re.split(rf"(?m)^{mark} (.+)$", text)
    return {heading.lower().replace(" ", "-"): body for heading, body in zip(parts[1::2], parts[2::2])}


def backup_parts():
    """The parts of the backup guide that must have commands, each with the text of its example before it."""
    text = read("src/guide/backup.md")
    parts = sections(text, "##")
    examples = sections(parts.pop("try-the-examples"), "###")
    situations = re.findall(r"(?m)^\| \[[^]]+\]\(#([\w-]+)\)", text.partition("\n## ")[0])
    assert len(situations) >= 4 and parts.keys() >= set(situations), situations
    for name, body in parts.items():
        if name in situations or "```sh" in body:
            linked = [example for anchor, example in examples.items() if f"(#{anchor})" in body]
            # Without commands, the test of a situation must fail.
            yield f"backup.md#{name}", "".join(linked) + body if "```sh" in body else ""


SECURITY = sections(read("src/guide/security.md"), "##")
TEXTS = {
    "README.md": read("README.md"),
    # The part "Install" builds packages and needs root. The modules in tests/system/deploy cover it.
    "operating.md": re.sub(r"(?ms)^## Install\n.*?(?=^## )", "", read("src/guide/operating.md")),
    "security.md#create-certificates": SECURITY["create-certificates"],
    "security.md#revoke-a-certificate": SECURITY["use-certificates-for-clients"] + SECURITY["revoke-a-certificate"],
    **dict(backup_parts()),
}


def script_of(text):
    blocks = re.findall(r"^```(sh|python)\n(.*?)^```$", text, re.M | re.S)
    assert blocks, "the page contains no examples"
    lines = ["set -euxo pipefail"]
    for language, code in blocks:
        if language == "python":
            lines.append(shlex.join([sys.executable, "-c", code]))
        else:
            lines.extend(map(translate, code.splitlines()))
    return "\n".join(lines)


@pytest.mark.curl
@pytest.mark.kazoo
@pytest.mark.openssl
@pytest.mark.xdist_group("default_ports")
@pytest.mark.parametrize("page", TEXTS)
def test_examples(page, tmp_path):
    run_examples(TEXTS[page], tmp_path)


def run_examples(text, tmp_path):
    if not (prefix := private_loopback()):
        # The examples must never write to a server that they did not start.
        for port in CLIENT_PORTS:
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", port)) == 0:
                    pytest.skip(f"port {port} is in use, and network namespaces are unavailable")
    # The trap waits for the servers, so that their ports are free for the next page.
    script = "trap 'set +ex; kill $(jobs -p) 2>/dev/null; wait' EXIT\n" + script_of(text)
    (tmp_path / "work").mkdir()
    (tmp_path / "zoo-server").symlink_to(zoo_binary())
    environment = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    shell = subprocess.Popen(
        [*prefix, "bash", "-c", script],
        cwd=tmp_path / "work",
        env=environment,
        stdin=subprocess.DEVNULL,
        stderr=subprocess.STDOUT,
        start_new_session=True,
    )
    try:
        assert shell.wait(PAGE_SECONDS_MAX) == 0, "the last command in the captured output has failed"
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)
        shell.wait()
