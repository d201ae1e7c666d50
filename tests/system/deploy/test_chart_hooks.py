"""Runs the chart's hook for scaling against servers on loopback."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.system.deploy.node import CHART
from tests.system.ensemble.test_unlisted import RECONFIGURABLE, hide_secret
from tests.system.lib.reconfig import line, shown
from tests.system.lib.servers import zoo_binary


@pytest.mark.system
def test_new_pods_serve_before_they_vote(new_ensemble):
    ensemble = new_ensemble(["zoo"] * 5, initial=[1, 2, 3], config=RECONFIGURABLE)
    hide_secret(ensemble[ensemble.start([1, 2, 3])])
    lines = " ".join(f"'{line(ensemble, identity, 'ROLE')}'" for identity in ensemble.ids)
    addresses = " ".join(member.address for member in ensemble.members.values())
    on_loopback = f"""
        templates=(- {lines}) addresses=(- {addresses})
        host() {{ echo 127.0.0.1; }}
        member() {{ echo "${{templates[$1]/ROLE/${{2:-participant}}}}"; }}
        as_super() {{
            servers=$(for id in "${{@:2}}"; do echo "${{addresses[id]}}"; done | paste -sd ,)
            {zoo_binary()} shell -q --auth digest:super:secret --server "$servers" <<<"$1"
        }}
    """
    script = Path(CHART, "files/common.sh").read_text() + on_loopback + Path(CHART, "files/reconfig.sh").read_text()

    def hook(phase, installed, wanted):
        variables = {"PHASE": phase, "INSTALLED_COUNT": installed, "REPLICA_COUNT": wanted, "CLIENT_ADDRESS": ";", "TIMEOUT_SECONDS": 60}
        subprocess.run(["bash", "-c", script], env=os.environ | {name: str(value) for name, value in variables.items()}, check=True)

    def wait_roles(voters, observers):
        def counts():
            return [(shown(ensemble, 1) or "").count(role) for role in (":participant", ":observer")]

        ensemble.wait("the roles", lambda: counts() == [voters, observers])

    hook("pre", 3, 5)
    wait_roles(3, 2)
    hook("pre", 5, 4)
    wait_roles(3, 1)
    ensemble.spawn([4, 5])
    hook("post", 5, 5)
    wait_roles(5, 0)
