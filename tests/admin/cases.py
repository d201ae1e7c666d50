"""What the modules `health` and `tls` share: a runner for their cases, and `zoo-server status`."""

import json
import subprocess
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor

from tests.faults.common import Skip
from tests.lib.servers import zoo_binary

# The cases mostly wait for timeouts.
CASES_AT_ONCE = 4
EXIT_CODES = {"healthy": 0, "degraded": 1, "unavailable": 3}


def run_cases(cases):
    """Runs the cases whose names contain one of the command's arguments, or all. Returns the exit code."""
    def run(case):
        begin, trace = time.monotonic(), ""
        try:
            case()
            verdict = "ok"
        except Skip as reason:
            verdict = f"SKIPPED: {reason}"
        except Exception:  # a case may fail in any way; the others still run
            verdict, trace = "FAILED", traceback.format_exc()
        print(f"{trace}{case.__name__:34} {verdict} ({time.monotonic() - begin:.1f} s)", flush=True)
        return verdict

    chosen = [case for case in cases if not sys.argv[1:] or any(word in case.__name__ for word in sys.argv[1:])]
    with ThreadPoolExecutor(CASES_AT_ONCE) as pool:
        verdicts = list(pool.map(run, chosen))
    print(f"{verdicts.count('ok')} passed, {verdicts.count('FAILED')} failed")
    return 1 if "FAILED" in verdicts or not chosen else 0


def admin_address(server):
    return f"{server.host}:{server.keys['admin.serverPort']}"


def zoo_server(*arguments):
    """Runs the binary to its end."""
    return subprocess.run([zoo_binary(), *arguments], capture_output=True, text=True, timeout=60)


def status(*addresses, options=(), timeout_ms=30_000):
    """The output of `zoo-server status --json`. Checks that the exit code matches the verdict."""
    done = zoo_server("status", "--json", "--timeout", str(timeout_ms), *options, ",".join(addresses))
    assert done.stdout, done
    output = json.loads(done.stdout)
    assert done.returncode == EXIT_CODES[output["verdict"]], done
    assert [server["address"] for server in output["servers"]] == list(addresses), output
    return output
