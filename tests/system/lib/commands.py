"""Runs the subcommands of `zoo-server`."""

import contextlib
import json
import os
import subprocess

from tests.system.lib.servers import launched, zoo_binary

EXIT_CODES = {"healthy": 0, "degraded": 1, "unavailable": 3, "unknown": 4}


def zoo_server(*arguments, launch=(), **options):
    """Runs the binary to its end. `launch` has options for launch.py, and `options` go to `subprocess.run`."""
    defaults = {"capture_output": True, "text": True, "timeout": 120}
    done = subprocess.run(launched(launch, [zoo_binary(), *arguments]), **defaults | options)
    # Many callers expect a failure, and a crash would pass for one.
    assert done.returncode >= 0 and "panicked" not in str(done.stderr), done
    return done


def status(*addresses, options=(), timeout_ms=30_000):
    """The output of `zoo-server status --json`. Checks that the exit code matches the verdict."""
    done = zoo_server("status", "--json", "--timeout", f"{timeout_ms}ms", *options, "--server", ",".join(addresses))
    assert done.stdout, done
    output = json.loads(done.stdout)
    assert done.returncode == EXIT_CODES[output["verdict"]], done
    assert [server["address"] for server in output["servers"]] == list(addresses), output
    return output


def client_port_status(server):
    """What the client port alone reports. With `--server`, the command would go on to the admin port."""
    done = zoo_server("status", "--json", "--timeout", "30s", "--alone", "--config", server.config_file)
    output = json.loads(done.stdout)
    assert done.returncode == EXIT_CODES[output["verdict"]], done
    return output


def private_loopback():
    """A command prefix for a network namespace, in which the default ports are free. It is empty if the system forbids that."""
    user = [] if os.geteuid() == 0 else ["--map-root-user"]
    prefix = ["unshare", *user, "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    with contextlib.suppress(FileNotFoundError):
        if subprocess.run([*prefix, "true"], capture_output=True).returncode == 0:
            return prefix
    return []
