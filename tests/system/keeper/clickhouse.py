"""ClickHouse itself, from the package chdb-core. Each instance is a process that runs this file, and reads queries as lines."""

import json
import re
import subprocess
import sys

from tests.system.lib.servers import spawn_child


class QueryFailed(Exception):
    pass


class ClickHouse:
    def __init__(self, library, folder, servers, **settings):
        """`library` is the folder with chdb. `settings` go into the element `zookeeper` of the configuration."""
        nodes = "".join(f"<node><host>{server.host}</host><port>{server.port}</port></node>" for server in servers)
        keys = "".join(f"<{key}>{value}</{key}>" for key, value in settings.items())
        self.log_file = folder / "log"
        (folder / "config.xml").write_text(f"""<clickhouse>
            <zookeeper>{nodes}{keys}</zookeeper>
            <keeper_map_path_prefix>/maps</keeper_map_path_prefix>
            <allow_experimental_transactions>1</allow_experimental_transactions>
            <logger><level>debug</level><log>{self.log_file}</log><async>false</async></logger>
        </clickhouse>""")
        self.process = spawn_child(
            [sys.executable, "-m", __name__, library, folder], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    def __call__(self, query):
        print(json.dumps(query), file=self.process.stdin, flush=True)
        is_ok, text = json.loads(self.process.stdout.readline())
        if not is_ok:
            raise QueryFailed(text)
        return text.strip()

    def log(self):
        return self.log_file.read_text()

    def flags(self):
        """The flags of the latest session. They come from the log, because chdb lacks `system.zookeeper_connection`."""
        states = dict(re.findall(r"Keeper feature flag (\w+): (\w+)", self.log()))
        return {name.lower() for name, state in states.items() if state == "enabled"}

    def close(self):
        self.process.kill()
        self.process.communicate()


def serve(library, folder):
    sys.path.insert(0, library)
    import chdb

    connection = chdb.connect(f"{folder}/data?config-file={folder}/config.xml")
    for line in sys.stdin:
        try:
            result = True, str(connection.query(json.loads(line), "CSV"))
        except RuntimeError as error:
            result = False, str(error)
        print(json.dumps(result), flush=True)


if __name__ == "__main__":
    serve(*sys.argv[1:])
