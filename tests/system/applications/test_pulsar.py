"""Pulsar with BookKeeper: two brokers and three bookies. The auditor's bookie and the leader broker are killed, and topics move."""

import json
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.applications.driver import MARKS, Application, request
from tests.system.applications.driver.trial import deploy
from tests.system.lib import maven
from tests.system.lib.client import OK, Client

pytestmark = MARKS

VERSION = "4.0.7"
BOOKIES = (3181, 3182, 3183)
BROKERS = {8081: 6651, 8082: 6652}  # the ports for HTTP and for messages
BUNDLES = ("0x00000000_0x80000000", "0x80000000_0xffffffff")  # a broker owns the topics of a range of hashes
LEADER, VOTES, OWNERS = "/loadbalance/leader", "/ledgers/underreplication/auditorelection", "/namespace/public/default"
PORT = re.compile(rb'(?:http://|bookieId: ")[\d.]+:(\d+)')
FLAGS = [f"--add-opens=java.base/{each}=ALL-UNNAMED" for each in ("java.io", "java.nio", "java.util.zip", "sun.net", "jdk.internal.misc")]
# The last two are from Pulsar's bookkeeper.conf.
BOOKIE = {"advertisedAddress": "127.0.0.1", "allowLoopback": "true", "autoRecoveryDaemonEnabled": "true", "zkTimeout": 30000}
BROKER = {
    "clusterName": "test",
    "advertisedAddress": "127.0.0.1",
    "loadBalancerOverrideBrokerNicSpeedGbps": 10,  # loopback has no speed
    # Only the test moves topics, and idle ones stay.
    "loadBalancerSheddingEnabled": "false",
    "loadBalancerAutoBundleSplitEnabled": "false",
    "brokerDeleteInactiveTopicsEnabled": "false",
    # Short ledgers make the writes depend on ZooKeeper.
    "managedLedgerMaxEntriesPerLedger": 10,
    "managedLedgerMinLedgerRolloverTimeMinutes": 0,
}


class Pulsar(Application):
    def install(self):
        jars = f"org.apache.pulsar:pulsar-broker:{VERSION}", "org.slf4j:slf4j-simple:2.0.13"
        self.jars = maven.class_path(*jars, boms=[f"org.apache.pulsar:pulsar:{VERSION}"], without=["*:log4j-slf4j2-impl"])

    def start(self):
        site = self.site
        store, ledgers = f"zk:{site.connect_string}", f"zk://{site.connect_string.replace(',', ';')}/ledgers"
        web, brokers = (",".join(f"127.0.0.1:{port}" for port in ports) for ports in (BROKERS, BROKERS.values()))
        options = ["-c", "test", "-md", store, "-cms", store, "-uw", f"http://{web}", "-ub", f"pulsar://{brokers}", "-bn", len(BUNDLES)]
        site.run("setup", site.java(self.jars, "org.apache.pulsar.PulsarClusterMetadataSetup", *options, flags=FLAGS))
        for port in BOOKIES:
            own = {"bookiePort": port, "journalDirectories": f"journal-{port}", "ledgerDirectories": f"ledgers-{port}"}
            self.launch(f"bookie-{port}", "org.apache.bookkeeper.server.Main", BOOKIE | own | {"metadataServiceUri": ledgers})
        for port in BROKERS:
            own = {"webServicePort": port, "brokerServicePort": BROKERS[port]}
            self.launch(f"broker-{port}", "org.apache.pulsar.PulsarBrokerStarter", BROKER | own | {"metadataStoreUrl": store})
        self.work = site.remote("client", self.jars, "PulsarWork", brokers, web, ledgers, flags=FLAGS)
        self.wait_complete()
        site.wait("the topics are open", self.work.open)

    def launch(self, name, main, settings):
        self.site.start(name, self.site.java(self.jars, main, "-c", self.site.file(f"{name}.conf", settings), flags=FLAGS))

    def wait_complete(self):
        self.site.wait("both brokers serve", lambda: all(request(port, "/admin/v2/brokers/ready") for port in BROKERS), every=1)
        with self.site.client() as client:
            self.site.wait("each bookie has voted", lambda: client.exists(VOTES) and len(client.children(VOTES)) == len(BOOKIES))

    def write(self, number):
        self.work.write(number)

    def read(self):
        with self.site.client() as client:  # the brokers would list the namespaces from their caches
            namespaces = [name.partition("number-")[2] for name in client.children("/admin/policies/public")]
        return json.loads(self.work.read()) + [int(number) for number in namespaces if number]

    def leaders(self):
        """The port of each role's holder, and the zxid of its znode."""
        with self.site.client() as client:
            paths = {"leader": LEADER, "auditor": f"{VOTES}/{min(client.children(VOTES), default='none')}"}
            nodes = {role: client.get(path) for role, path in (paths | {each: f"{OWNERS}/{each}" for each in BUNDLES}).items()}
        return {role: data and (int(PORT.search(data)[1]), stat["czxid"]) for role, (_, data, stat) in nodes.items()}

    def holder(self, role):
        return self.site.wait(f"the role {role} is taken", lambda: self.leaders()[role])[0]

    def move(self, bundle, broker):
        if self.holder(bundle) != broker:
            self.work.move(bundle, f"127.0.0.1:{broker}")
            self.site.wait_work()
        assert self.holder(bundle) == broker

    def fail_over(self):
        site, bookie, broker = self.site, self.holder("auditor"), self.holder("leader")
        for bundle in BUNDLES:
            self.move(bundle, broker)
        site.wait("the bookie has ledgers", lambda: self.work.ledgersOn(f"127.0.0.1:{bookie}") != "0")
        site.kill(f"bookie-{bookie}")
        site.wait_work()
        site.kill(f"broker-{broker}")
        site.wait("others have all roles", lambda: all(each and each[0] not in (bookie, broker) for each in self.leaders().values()))
        site.wait_work()
        site.wait("the bookie's ledgers have new copies", lambda: self.work.ledgersOn(f"127.0.0.1:{bookie}") == "0", every=1)
        site.start(f"bookie-{bookie}")
        site.start(f"broker-{broker}")
        self.wait_complete()
        self.move(BUNDLES[0], broker)
        self.check_creation(f"new-{self.leaders()['leader'][1]}", 40)

    def check_creation(self, prefix, count):
        self.work.createTopics(prefix, count)
        with self.site.client() as client:  # a topic's znode is empty until it has a ledger
            assert all(client.get(f"/managed-ledgers/public/default/persistent/{prefix}-{index}").data for index in range(count))
        assert [self.work.isClosed(each) for each in set(json.loads(self.work.createLedgers(count)))] == ["true"] * count


def test_pulsar(trial):
    trial(Pulsar)


class MetadataStore(Pulsar):
    def start(self):
        self.work = self.site.remote("client", self.jars, "PulsarCache", self.site.connect_string, flags=FLAGS)

    def cached(self, entry):
        return json.loads(self.site.wait("the store answers", lambda: self.work.read(f"/entry-{entry}")))


class MetadataStoreWithoutCatchUp(MetadataStore):
    config = {"zoo.watchCatchUp": "false"}


@pytest.mark.parametrize("application", [MetadataStore, MetadataStoreWithoutCatchUp])
def test_caches_after_a_rolling_restart(cleanup, tmp_path, application):
    """Each entry changes only once, so no later event repairs it. Without the catch-up, some stay stale."""
    store, entries, old, new = deploy(cleanup, application, tmp_path, "zoo"), range(1800), [0, [0], True], [1, [1], False]
    site, ensemble = store.site, store.site.ensemble

    def change(client, entry):
        path = f"/entry-{entry}"
        assert client.delete(f"{path}/0") == client.create(f"{path}/1").err == client.set(path, b"1").err == OK

    with site.client() as client:
        assert all(client.create(f"/entry-{entry}{child}", b"0").err == OK for entry in entries for child in ("", "/0"))
    site.wait("the caches are full", lambda: all(store.cached(entry) == old for entry in entries))
    for turn, identity in enumerate([1, 2, 3] * 2):
        with Client(ensemble[identity % 3 + 1]) as client, ThreadPoolExecutor(1) as pool:
            stop = pool.submit(ensemble.stop, identity)
            for index, entry in enumerate(entries[turn::6]):
                if index == 100:
                    stop.result()
                change(client, entry)
        ensemble.start([identity])
        assert store.cached(f"mark-{turn}")[0] == -1  # it is connected again
    # Pulsar handles events in order, so this one shows that it has had the others.
    with site.client() as client:
        assert client.create("/entry-mark-5", b"1").err == OK
    site.wait("the last event has arrived", lambda: store.cached("mark-5")[0] == 1, 60)
    count_stale = lambda: sum(store.cached(entry) != new for entry in entries)
    catches_up = application is MetadataStore
    if catches_up:
        site.wait("no entry is stale", lambda: count_stale() == 0, 20)  # values are read again in the background
    print(f"{(stale := count_stale())} of {len(entries)} entries are stale")
    assert (stale == 0) == catches_up
