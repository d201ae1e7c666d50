"""Runs the shell and Python examples of the README and the operating guide, so that they stay correct.

    tests/py guides                both pages
    tests/py guides README.md      one page

The `sh` and `python` blocks of a page run in order, in one shell and an empty directory. Every command must succeed. A
command with the comment `# prints: TEXT` must also print that text. The server under test (ZOO_SERVER, see
tests/lib/servers.py) replaces `zoo-server` and `cargo run --release`.

The examples use fixed ports, so each page gets its own network namespace. If the system forbids that, the ports must be
free. The Python that runs this script needs kazoo.
"""

import argparse
import contextlib
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.lib.servers import ROOT, zoo_binary

PAGES = ("README.md", "src/guide/operating.md")
# These commands compile the project or would run this test again.
SKIPPED = ("cargo install ", "cargo doc ", "tests/run")
CLIENT_PORTS = range(2181, 2185)
PAGE_SECONDS_MAX = 60


def translate(line):
    """The shell code that tests one line of an `sh` block."""
    command, _, comment = line.partition("  # ")
    command = command.rstrip()
    if command.startswith(SKIPPED):
        return ""
    if command == "cargo run --release":
        # The reader leaves this server running in another terminal.
        return "zoo-server &\nzoo-server shell -waitforconnection ls /"
    command = command.replace("cargo run --release --", "zoo-server")
    if command.startswith("cargo "):
        raise SystemExit(f"cannot test `{command}`: add it to SKIPPED in tests/py guides")
    if comment.startswith("prints: "):
        expected = shlex.quote(comment.removeprefix("prints: "))
        return f'output=$({command})\ngrep -qwF -- {expected} <<<"$output"'
    return command


def script_of(page):
    # The part "Install" builds packages and needs root. The modules in tests/deploy cover it.
    text = re.sub(r"^## Install\n.*?(?=^## )", "", Path(ROOT, page).read_text(encoding="utf-8"), flags=re.M | re.S)
    blocks = re.findall(r"^```(sh|python)\n(.*?)^```$", text, re.M | re.S)
    if not blocks:
        raise SystemExit(f"{page} contains no examples")
    lines = ["set -euxo pipefail"]
    for language, code in blocks:
        if language == "python":
            lines.append(shlex.join([sys.executable, "-c", code]))
        else:
            lines.extend(map(translate, code.splitlines()))
    return "\n".join(lines)


def isolation():
    """A command prefix that provides a private loopback interface. It is empty if the system forbids that."""
    user = [] if os.geteuid() == 0 else ["--map-root-user"]
    prefix = ["unshare", *user, "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    with contextlib.suppress(FileNotFoundError):
        if subprocess.run([*prefix, "true"], capture_output=True).returncode == 0:
            return prefix
    # The examples must never write to a server that they did not start.
    for port in CLIENT_PORTS:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                raise SystemExit(f"port {port} is in use and network namespaces are unavailable: free the port")
    return []


def run_page(page, prefix):
    """Returns None on success, otherwise the trace of the commands and the reason for the failure."""
    # The trap waits for the servers, so that their ports are free for the next page.
    script = "trap 'set +ex; kill $(jobs -p) 2>/dev/null; wait' EXIT\n" + script_of(page)
    with tempfile.TemporaryDirectory(prefix="zoo-test-guides-", dir=os.environ.get("ZOO_TEST_TMP")) as home:
        work, trace = Path(home, "work"), Path(home, "trace")
        work.mkdir()
        Path(home, "zoo-server").symlink_to(Path(zoo_binary()).resolve())
        environment = {**os.environ, "PATH": f"{home}:{os.environ['PATH']}"}
        with trace.open("ab") as output:
            shell = subprocess.Popen([*prefix, "bash", "-c", script], cwd=work, env=environment,
                                     stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True)
        try:
            if shell.wait(PAGE_SECONDS_MAX) == 0:
                return None
            reason = f"a command failed with exit code {shell.returncode}"
        except subprocess.TimeoutExpired:
            reason = f"timed out after {PAGE_SECONDS_MAX} s"
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
            shell.wait()
        return trace.read_text(errors="replace") + reason


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("pages", nargs="*", default=PAGES, metavar="PAGE", help="a path relative to the repository")
    pages = parser.parse_args().pages
    if not os.access(zoo_binary(), os.X_OK):
        raise SystemExit(f"cannot run {zoo_binary()}: build the server or set ZOO_SERVER")
    # Stop the servers on SIGTERM too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    prefix = isolation()
    failed = 0
    for page in pages:
        start = time.monotonic()
        if failure := run_page(page, prefix):
            print(failure)
            failed += 1
        print(f"{'FAILED' if failure else 'ok':6} {page} ({time.monotonic() - start:.1f} s)", flush=True)
    print(f"{len(pages) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
