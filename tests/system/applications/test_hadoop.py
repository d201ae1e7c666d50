"""HDFS: two NameNodes with a failover controller (ZKFC) each, and one DataNode. The active NameNode and its controller are killed."""

import json
import shutil

from tests.system.applications.driver import MARKS, Application, request
from tests.system.lib import maven

pytestmark = MARKS

VERSION = "3.5.0"
HDFS = "org.apache.hadoop.hdfs"
NAME_NODE, CONTROLLER = "server.namenode.NameNode", "tools.DFSZKFailoverController"
WEB_PORTS = {1: 9871, 2: 9872}


class Hadoop(Application):
    def install(self):
        artifacts = [f"org.apache.hadoop:hadoop-{name}:{VERSION}" for name in ("common", "hdfs", "hdfs-client")]
        jars = maven.class_path(*artifacts, "org.slf4j:slf4j-simple:1.7.36", without=["org.slf4j:slf4j-reload4j", "ch.qos.logback:*"])
        self.class_path = f"{self.site.folder}/conf:{jars}"

    def configure(self):
        folder = self.site.folder.as_uri()
        settings = {
            "fs.defaultFS": "hdfs://cluster",
            "ha.zookeeper.quorum": self.site.connect_string,
            "hadoop.tmp.dir": self.site.folder / "tmp",
            "dfs.nameservices": "cluster",
            "dfs.ha.namenodes.cluster": "1,2",
            "dfs.ha.automatic-failover.enabled": "true",
            "dfs.ha.fencing.methods": "shell(true)",  # the old NameNode is dead already
            "dfs.client.failover.proxy.provider.cluster": f"{HDFS}.server.namenode.ha.ConfiguredFailoverProxyProvider",
            "dfs.namenode.shared.edits.dir": f"{folder}/edits",
            "dfs.namenode.safemode.extension": 0,
            "dfs.replication": 1,
        }
        for node, web_port in WEB_PORTS.items():
            settings |= {
                f"dfs.namenode.rpc-address.cluster.{node}": f"127.0.0.1:{8020 + node}",
                f"dfs.namenode.http-address.cluster.{node}": f"127.0.0.1:{web_port}",
                f"dfs.namenode.name.dir.cluster.{node}": f"{folder}/name-{node}",
                f"dfs.ha.zkfc.port.cluster.{node}": 8010 + node,
            }
        properties = "".join(f"<property><name>{key}</name><value>{value}</value></property>\n" for key, value in settings.items())
        self.site.file("conf/hdfs-site.xml", f"<configuration>\n{properties}</configuration>\n")
        for name in "hdfs", "datanode", "static":
            self.site.file(f"conf/webapps/{name}/index.html", "")  # the servers need these folders, and the jars lack them

    def command(self, main, node, *arguments):
        return self.site.java(self.class_path, f"{HDFS}.{main}", f"-Ddfs.ha.namenode.id={node}", *arguments)

    def start(self):
        site = self.site
        self.configure()
        site.run("format", self.command(NAME_NODE, 1, "-format", "-nonInteractive"))
        shutil.copytree(site.folder / "name-1", site.folder / "name-2")
        site.run("format", self.command(CONTROLLER, 1, "-formatZK", "-nonInteractive"))
        for node in WEB_PORTS:
            site.start(f"namenode-{node}", self.command(NAME_NODE, node))
            site.start(f"controller-{node}", self.command(CONTROLLER, node))
        site.start("datanode", site.java(self.class_path, f"{HDFS}.server.datanode.DataNode"))
        self.work = site.remote("client", self.class_path, "HadoopWork")
        self.wait_pair()

    def state(self, node):
        beans = json.loads(request(WEB_PORTS[node], "/jmx?qry=Hadoop:service=NameNode,name=NameNodeStatus"))["beans"]
        return beans[0].get("State") if beans else None

    def wait_pair(self):
        self.site.wait("one NameNode is active, one stands by", lambda: set(map(self.state, WEB_PORTS)) == {"active", "standby"}, every=1)
        self.site.wait("both controllers take part in the election", lambda: all(map(self.has_voted, WEB_PORTS)))

    def has_voted(self, node):
        """A controller that has lost the election has no znode, so only its log tells."""
        return "Successfully transitioned" in self.site.log(f"controller-{node}").rpartition("STARTUP_MSG")[2]

    def write(self, number):
        self.work.write(number)

    def read(self):
        return json.loads(self.work.read())

    def leaders(self):
        with self.site.client() as client:
            lock = client.exists("/hadoop-ha/cluster/ActiveStandbyElectorLock")
            return {"namenode": lock and lock["czxid"]}

    def fail_over(self):
        nodes = {self.state(node): node for node in WEB_PORTS}
        # The controller dies first, so that it cannot give up its lock. Its session must expire, as when a machine dies.
        victims = f"controller-{nodes['active']}", f"namenode-{nodes['active']}"
        for name in victims:
            self.site.kill(name)
        self.site.wait("the other NameNode is active", lambda: self.state(nodes["standby"]) == "active", every=1)
        self.site.wait_work()
        for name in victims:
            self.site.start(name)
        self.wait_pair()


def test_hadoop(trial):
    trial(Hadoop)
