"""Round trip: each Apache release serves the data that our server exports, and our server imports it again."""

import os
import subprocess

from tests.system.lib.servers import zoo_binary
from tests.system.takeover.conftest import every_release
from tests.system.takeover.folders import FREQUENT_SNAPSHOTS, every_kind, files, serving, under_load
from tests.system.takeover.oracle import State, copy_folder, differences, lacks_an_acl, outcome

OPERATIONS = 2000


@every_release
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

    exported = set(files(folder, "snapshot"))
    with serving(release, folder, FREQUENT_SNAPSHOTS) as host:
        under_load(host, rng, OPERATIONS)
    restarted, imported = recovered(release, "restarted"), recovered("zoo", "imported")
    if lacks_an_acl(restarted):
        # Apache cannot use its own snapshot. It must still reach the same state from ours and the log.
        for snapshot in set(files(folder, "snapshot")) - exported:
            os.remove(snapshot)
        restarted = recovered(release, "replayed")
    assert isinstance(imported, State) and differences(restarted, imported) == []
