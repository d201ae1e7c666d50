"""Round trip: each Apache release serves the data that our server exports, and our server imports it again."""

import os
import subprocess

from tests.lib.servers import zoo_binary
from tests.takeover.folders import FREQUENT_SNAPSHOTS, every_kind, serving, under_load
from tests.takeover.oracle import State, copy_folder, differences, outcome

OPERATIONS = 3000


def test_export(release, place, rng):
    folder = os.path.join(place, "made")

    def recovered(kind, name):
        copy_folder(folder, os.path.join(place, name))
        return outcome(kind, os.path.join(place, name))

    os.mkdir(folder)
    # Clients have to reconnect to Apache's server.
    with serving("zoo", folder, FREQUENT_SNAPSHOTS | {"zoo.sessionPasswords": "apache"}) as host:
        every_kind(host, release)
        under_load(host, rng, OPERATIONS)
    before = recovered("zoo", "before")
    assert isinstance(before, State)
    subprocess.run([zoo_binary(), "export", host.config_file], check=True)
    assert differences(before, recovered(release, "exported")) == []

    with serving(release, folder, FREQUENT_SNAPSHOTS) as host:
        under_load(host, rng, OPERATIONS)
    assert differences(recovered(release, "restarted"), recovered("zoo", "imported")) == []
