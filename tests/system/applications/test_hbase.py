"""HBase: two masters and two region servers. The active master and the server of hbase:meta are killed together."""

import json

from tests.system.applications.driver import MARKS, Application
from tests.system.lib import maven

pytestmark = MARKS

VERSION = "2.6.4-hadoop3"
MASTERS = (16000, 16001)
REGION_SERVERS = (16020, 16021)
OPENED = ("java.lang", "java.lang.reflect", "java.nio", "jdk.internal.misc", "jdk.internal.ref", "sun.nio.ch")
FLAGS = [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in OPENED]
SESSION_MS = 30_000  # the default is 90 s


class HBase(Application):
    four_letters = ("stat",)  # only for its report about ZooKeeper

    def install(self):
        artifacts = f"org.apache.hbase:hbase-server:{VERSION}", "org.slf4j:slf4j-simple:1.7.36"
        # Earlier releases of Hadoop do not run on Java 25.
        hadoop = [f"org.apache.hadoop:hadoop-{name}:3.4.3" for name in ("common", "auth", "hdfs", "hdfs-client")]
        self.jars = maven.class_path(*artifacts, *hadoop, without=["org.slf4j:slf4j-reload4j"])

    def start(self):
        site = self.site
        for port in MASTERS:
            self.launch("master", "HMaster", port)
        for port in REGION_SERVERS:
            self.launch("regionserver", "HRegionServer", port)
        site.wait("hbase:meta has a server", lambda: self.leaders()["meta"], every=1)
        self.work = site.remote("client", self.jars, "HBaseWork", site.connect_string, SESSION_MS, flags=FLAGS)
        self.wait_serving(MASTERS + REGION_SERVERS)
        site.wait("the master creates the table", self.work.create, every=1)

    def launch(self, role, main, port):
        settings = {
            "hbase.cluster.distributed": "true",
            # HBase turns off the checksums of a local folder, and then hflush works. It refuses to start without hflush.
            "hbase.rootdir": (self.site.folder / "root").as_uri(),
            "hbase.zookeeper.quorum": self.site.connect_string,
            "zookeeper.session.timeout": SESSION_MS,
            f"hbase.{role}.port": port,
            f"hbase.{role}.info.port": -1,  # the jars lack the web pages
        }
        options = [f"-D{key}={value}" for key, value in settings.items()]
        command = self.site.java(self.jars, f"org.apache.hadoop.hbase.{role}.{main}", *options, "start", flags=FLAGS)
        self.site.start(f"{role}-{port}", command)

    def wait_serving(self, ports):
        self.site.wait(f"the master lists exactly {ports}", lambda: sorted(json.loads(self.work.ports())) == sorted(ports), every=1)

    def write(self, number):
        self.work.write(number)

    def read(self):
        return json.loads(self.work.read())

    def leaders(self):
        with self.site.client() as client:
            return {"master": client.get("/hbase/master").data, "meta": client.get("/hbase/meta-region-server").data}  # with start times

    def fail_over(self):
        master, server = int(self.work.master()), int(self.work.metaServer())
        assert int(self.work.regionsBesideMeta()) > 0, "the region server takes no writes"
        victims = f"master-{master}", f"regionserver-{server}"
        for name in victims:
            self.site.kill(name)
        self.wait_serving({*MASTERS, *REGION_SERVERS} - {master, server})
        self.site.wait_work()  # on each region
        for name in victims:
            self.site.start(name)
        self.wait_serving(MASTERS + REGION_SERVERS)
        report = self.work.report()
        assert (report.count("Mode: leader"), report.count("Mode: follower")) == (1, 2), report


def test_hbase(trial):
    trial(HBase)
