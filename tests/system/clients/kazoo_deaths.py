"""A plugin for kazoo's own pytest. Its harness only logs that a server has died, and starts another one.

This plugin adds each death to the file ZOO_KAZOO_DEATHS. The harness stops every server, at the latest when it exits.
"""

import os
import signal

from kazoo.testing.common import ManagedZooKeeper

from tests.system.lib.servers import describe_end, is_caused_by

_stop = ManagedZooKeeper.stop


def stop(server):
    if not server.running:
        return
    signals = {signal.SIGTERM} if server.process.poll() is None else set()
    _stop(server)
    if not is_caused_by(code := server.process.returncode, signals):
        with open(os.environ["ZOO_KAZOO_DEATHS"], "a") as file:
            print(f"server {server.server_info.server_id} died with {describe_end(code)}", file=file)


ManagedZooKeeper.stop = stop
