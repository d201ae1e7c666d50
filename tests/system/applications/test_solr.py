"""SolrCloud: two nodes, and a collection with two shards of two replicas. The overseer and the shards' leaders are killed."""

import json

from tests.system.applications.driver import MARKS, Application, request
from tests.system.lib import maven

pytestmark = MARKS

VERSION = "9.9.0"
JETTY = "10.0.22"
PORTS = (8983, 8984)
ROLES = {"overseer": "/overseer_elect/leader"} | {shard: f"/collections/numbers/leaders/{shard}/leader" for shard in ("shard1", "shard2")}
NODE = """<solr><solrcloud>
  <str name="host">127.0.0.1</str> <int name="hostPort">{port}</int> <str name="hostContext">solr</str>
</solrcloud></solr>"""
CONFIG = """<config>
  <luceneMatchVersion>9.12</luceneMatchVersion>
  <updateHandler><updateLog/></updateHandler>
  <requestHandler name="/select" class="solr.SearchHandler"/>
</config>"""
SCHEMA = """<schema name="numbers" version="1.7">
  <fieldType name="string" class="solr.StrField"/> <field name="id" type="string"/> <uniqueKey>id</uniqueKey>
  <fieldType name="long" class="solr.LongPointField"/> <field name="_version_" type="long"/>
</schema>"""


def call(port, path, body=None):
    return json.loads(request(port, f"/solr/{path}", "POST" if body else "GET", body, {"Content-Type": "application/json"}))


class Solr(Application):
    four_letters = ("ruok", "mntr", "conf")  # for its status page

    def install(self):
        jetty = [f"org.eclipse.jetty:jetty-servlet:{JETTY}", f"org.eclipse.jetty.http2:http2-server:{JETTY}"]
        jars = [f"org.apache.solr:solr-core:{VERSION}", *jetty, "org.slf4j:slf4j-simple:2.0.13"]
        self.jars = maven.class_path(
            *jars, boms=[f"org.eclipse.jetty:jetty-bom:{JETTY}"], without=["org.apache.logging.log4j:log4j-slf4j2-impl"]
        )

    def start(self):
        site, self.ports = self.site, PORTS
        site.file("conf/solrconfig.xml", CONFIG)
        site.file("conf/managed-schema.xml", SCHEMA)
        flags = [f"-DzkHost={site.connect_string}", f"-Dsolr.default.confdir={site.folder}/conf", f"-Dsolr.install.dir={site.folder}"]
        for port in PORTS:
            home = site.file(f"node-{port}/solr.xml", NODE.format(port=port)).parent
            site.start(f"node-{port}", site.java(self.jars, "SolrNode", port, flags=[*flags, f"-Dsolr.solr.home={home}"]))
        site.wait("both nodes serve", lambda: all(len(self.cluster(port)["live_nodes"]) == 2 for port in PORTS))
        call(PORTS[0], "admin/collections?action=CREATE&name=numbers&numShards=2&replicationFactor=2")
        self.wait_active()

    def cluster(self, port):
        return call(port, "admin/collections?action=CLUSTERSTATUS")["cluster"]

    def wait_active(self):
        def is_active():
            return all(self.cluster(port)["collections"]["numbers"]["health"] == "GREEN" for port in PORTS)

        self.site.wait("each replica is active", is_active, every=1)

    def write(self, number):
        ports = self.ports
        call(ports[number % len(ports)], "numbers/update", json.dumps([{"id": str(number)}]))

    def read(self):
        """Returns the numbers that are on both nodes."""
        call(PORTS[0], "numbers/update?commit=true")
        query = "numbers/select?q=*:*&fl=id&rows=100000&shards.preference=replica.location:local"
        return set.intersection(*({int(each["id"]) for each in call(port, query)["response"]["docs"]} for port in PORTS))

    def leaders(self):
        with self.site.client() as client:
            found = {role: client.get(path) for role, path in ROLES.items()}
        return {role: each.data and (each.data.decode(), each.stat["czxid"]) for role, each in found.items()}

    def leads_all(self, port):
        return all(leader and f":{port}_solr" in leader[0] for leader in self.leaders().values())

    def check_status_page(self):
        status = call(PORTS[0], "admin/zookeeper/status")["zkStatus"]
        assert (status["status"], status["mode"], status.get("errors")) == ("green", "ensemble", None), status
        assert sorted(each["zk_server_state"] for each in status["details"]) == ["follower", "follower", "leader"]

    def fail_over(self):
        self.check_status_page()
        # Each node that has a role now is killed.
        for victim, survivor in [pair for pair in (PORTS, PORTS[::-1]) if not self.leads_all(pair[1])]:
            self.kill(victim, survivor)

    def kill(self, victim, survivor):
        self.wait_active()
        self.site.kill(f"node-{victim}")
        self.ports = [survivor]
        self.site.wait("the other node has each role", lambda: self.leads_all(survivor), every=1)
        self.site.wait_work()
        self.site.start(f"node-{victim}")
        self.wait_active()
        self.ports = PORTS


def test_solr(trial):
    trial(Solr)
