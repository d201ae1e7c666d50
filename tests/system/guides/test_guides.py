"""Runs the shell and Python examples of the README and the guide, so that they stay correct.

The `sh` and `python` blocks of a page run in order, in one shell and an empty directory. Every command must succeed. A
command with the comment `# prints: TEXT` must also print that text. The server under test (ZOO_SERVER, see
tests/system/lib/servers.py) replaces `zoo-server` and `cargo run --release`.

If a page has a link named "example server" or "example ensemble", the commands of that section run first.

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
from tests.system.guides.links import GUIDE, anchor_of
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
    if "--duration" not in command and "--print-load" not in command:
        command = re.sub(r"zoo-server bench (?!report)(\w+|--load \S+)", r"\g<0> --duration 200ms --warm-up 0s", command)
    if comment.startswith("prints: "):
        expected = shlex.quote(comment.removeprefix("prints: "))
        return f'output=$({command})\ngrep -qwF -- {expected} <<<"$output"'
    return command


def read(page):
    return Path(ROOT, page).read_text(encoding="utf-8")


def with_example(page):
    """The text of a page, after the example that it links to."""
    text = read(page)
    if not (link := re.search(r"\[example\s(?:server|ensemble)\]\((.+?)#(.+?)\)", text)):
        return text
    parts = re.split(r"(?m)^## (.+)$", read(page.parent / link[1]))
    return dict(zip(map(anchor_of, parts[1::2]), parts[2::2]))[link[2]] + text


NOT_HERE = {
    # These need packages, containers or Apache's data. See tests/system/deploy and tests/system/takeover.
    "develop/pytest.md",
    "operate/docker.md",
    "operate/kubernetes-backup.md",
    "operate/kubernetes.md",
    "operate/migrate.md",
    "start/install.md",
    # This has its own module.
    "start/tutorial.md",
}
TEXTS = {"README.md": read("README.md")} | {
    name: with_example(page)
    for page in sorted(GUIDE.rglob("*.md"))
    if (name := str(page.relative_to(GUIDE))) not in NOT_HERE and not name.startswith("internals/") and "\n```sh\n" in read(page)
}


def test_every_emergency_is_rehearsed():
    assert TEXTS.keys() >= {f"operate/{name}.md" for name in ("undelete", "repair", "lost-quorum", "restore", "snapshots")}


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
