"""Derives the loads that `zoo-server bench` ships, and checks Kafka's against what the servers have counted.

Each application starts on three of our servers, and does the work of its own test. The test then prints its model.
"""

import pytest

from tests.system.applications import test_clickhouse, test_kafka, test_pulsar, test_solr
from tests.system.applications.driver import MARKS
from tests.system.applications.driver.trial import deploy
from tests.system.applications.driver.writer import Writer
from tests.system.lib.models import assert_alike, counted, model, profile, replayed

pytestmark = MARKS

PIECES_OF_WORK = 200


@pytest.mark.parametrize("new_application", [test_kafka.Kafka, test_pulsar.Pulsar, test_solr.Solr, test_clickhouse.ClickHouse])
def test_model(cleanup, tmp_path, start_server, new_application):
    application = deploy(cleanup, new_application, tmp_path, "zoo")
    site = application.site
    site.writer = Writer(application)
    cleanup.callback(site.writer.stop)
    site.wait("it has done its work", lambda: len(site.writer.acknowledged) >= PIECES_OF_WORK)
    members = list(site.ensemble.members.values())
    original = counted(members)
    text = model(members, members[0].data_folder)
    print(f"\n{text}")
    site.writer.stop()
    site.close()
    replay = replayed(start_server(), site.file("load.toml", text), "2k")
    print(f"counted:  {profile(original)}\nreplayed: {profile(replay)}")
    if new_application is test_kafka.Kafka:
        assert_alike(original, replay)
