"""Runs `zoo-server bench`, and reads its result.

    from benches.compare.lib.load import Load
    load = Load(binary, folder)                            # the folder gets a JSON file for each run
    result = load.run("get", ["127.0.0.1:2181"], name="reads apache 1", connections=32, outstanding=32)
    result["per_second"], result["latency_us"]["p99"], result["timeline"]

The options are those of the command, with `_` for `-`. True sets a flag. A run with errors or wrong responses raises
`Failed`, unless `tolerant=True`. Use that if errors are part of the measurement.
"""

import json
import os
import re
import subprocess

from tests.system.lib.servers import die_with_parent

ROOT_ZNODE = "/bench"
PATIENCE_SECONDS = 600


class Failed(Exception):
    """The load generator failed. The message contains its output."""


class Running:
    """A load that runs in the background."""

    def __init__(self, process, file, name):
        self.process, self.file, self.name = process, file, name

    def result(self, tolerant=False):
        """Waits for the load to finish, and returns its result."""
        try:
            _, out = self.process.communicate(timeout=PATIENCE_SECONDS)
        except subprocess.TimeoutExpired:
            self.stop()
            raise Failed(f"{self.name}: not done within {PATIENCE_SECONDS} s") from None
        result = None
        if os.path.getsize(self.file):
            with open(self.file) as file:
                result = json.load(file)
        if result is None or (self.process.returncode != 0 and not tolerant):
            told = f", errors {result['errors']}, wrong answers {result['wrong']}" if result else ""
            raise Failed(f"{self.name}: exit code {self.process.returncode}{told}\n{out[-3000:]}")
        return result

    def stop(self):
        self.process.kill()
        self.process.communicate()


def results_of(loads):
    """Returns the results of several loads. If one fails, stops the others."""
    try:
        return [running.result() for running in loads]
    finally:
        for running in loads:
            if running.process.poll() is None:
                running.stop()


class Load:
    def __init__(self, binary, folder, command=None):
        """`command` replaces `binary bench` for the runs."""
        self.binary, self.folder, self.command = binary, folder, command or [binary, "bench"]
        os.makedirs(folder, exist_ok=True)

    def start(self, work, hosts, *, name, root=ROOT_ZNODE, **options):
        """Begins a run; `Running.result` waits for it."""
        return self.start_command(work, hosts, name, {"name": name, "quiet": True, "root": root, **options})

    def start_command(self, work, hosts, name, options):
        file = os.path.join(self.folder, re.sub(r"[^A-Za-z0-9.]+", "-", name) + ".json")
        command = [*self.command, work, "--server", ",".join(hosts), "--json"]
        for key, value in options.items():
            word = "--" + key.replace("_", "-")
            if value is True:
                command.append(word)
            elif value is not None and value is not False:
                command += [word, str(value)]
        with open(file, "w") as result:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=result, stderr=subprocess.PIPE, text=True, preexec_fn=die_with_parent
            )
        return Running(process, file, name)

    def run(self, work, hosts, *, name, tolerant=False, **options):
        running = self.start(work, hosts, name=name, **options)
        try:
            return running.result(tolerant)
        finally:
            if running.process.poll() is None:
                running.stop()

    def prepare(self, hosts, *, keys, data=100, value_kind="opaque"):
        """Makes the znodes, and leaves them there for runs with `reuse`."""
        # Pipeline many creates. The exact number does not matter here.
        command = [
            self.binary,
            "bench",
            "get",
            "--server",
            ",".join(hosts),
            "--root",
            ROOT_ZNODE,
            "--keys",
            str(keys),
            "--data",
            str(data),
            "--value-kind",
            value_kind,
            "--connections",
            "8",
            "--outstanding",
            "128",
            "--prepare-only",
            "--keep-znodes",
            "--quiet",
        ]
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=PATIENCE_SECONDS,
            check=False,
            preexec_fn=die_with_parent,
        )
        if done.returncode != 0:
            raise Failed(f"making {keys} znodes: exit code {done.returncode}\n{done.stdout[-1500:]}{done.stderr[-1500:]}")
