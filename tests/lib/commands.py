"""Runs the subcommands of `zoo-server`."""

import json
import subprocess

from tests.lib.servers import launched, zoo_binary

EXIT_CODES = {"healthy": 0, "degraded": 1, "unavailable": 3}


def zoo_server(*arguments, launch=(), **options):
    """Runs the binary to its end. `launch` has options for launch.py, and `options` go to `subprocess.run`."""
    defaults = {"capture_output": True, "text": True, "timeout": 120}
    return subprocess.run(launched(launch, [zoo_binary(), *arguments]), **defaults | options)


def status(*addresses, options=(), timeout_ms=30_000):
    """The output of `zoo-server status --json`. Checks that the exit code matches the verdict."""
    done = zoo_server("status", "--json", "--timeout", str(timeout_ms), *options, ",".join(addresses))
    assert done.stdout, done
    output = json.loads(done.stdout)
    assert done.returncode == EXIT_CODES[output["verdict"]], done
    assert [server["address"] for server in output["servers"]] == list(addresses), output
    return output
