"""Dubbo: a consumer calls two providers. One is stopped and one is killed, and new ones come on other ports.

By default, ZooKeeper is its registry, its configuration center and its store of metadata.
"""

import itertools
import json

from tests.system.applications.driver import MARKS, Application
from tests.system.lib import maven

pytestmark = MARKS

VERSION = "3.3.7"
FLAGS = [
    "-Ddubbo.application.logger=slf4j",
    "-Ddubbo.application.qos-enable=false",
    "-Dorg.slf4j.simpleLogger.log.org.apache.dubbo.common.utils.NetUtils=error",  # it keeps warning if there is only loopback
]


class Dubbo(Application):
    def install(self):
        jars = [f"org.apache.dubbo:dubbo:{VERSION}", "org.apache.curator:curator-x-discovery:5.8.0", "org.slf4j:slf4j-simple:1.7.36"]
        self.jars = maven.class_path(*jars, without=["ch.qos.logback:*"])

    def start(self):
        first, _, others = self.site.connect_string.partition(",")
        self.registry = f"zookeeper://{first}?backup={others}&session=30000"  # the default is 60 s
        # No port is used twice, so the consumer can only find a provider through ZooKeeper.
        self.new_ports = itertools.count(20880)
        self.ports, self.called = [], set()
        self.consumer = self.site.remote("consumer", self.jars, "DubboWork", self.registry, flags=FLAGS)
        self.add_provider()
        self.add_provider()
        self.wait_known()

    def add_provider(self):
        self.ports.append(port := next(self.new_ports))
        self.site.start(f"provider-{port}", self.site.java(self.jars, "DubboWork", self.registry, port, flags=FLAGS))

    def wait_known(self):
        self.site.wait(f"the consumer knows exactly {self.ports}", lambda: json.loads(self.consumer.providers()) == self.ports)

    def write(self, number):
        self.called.add(int(self.consumer.write(number)))

    def read(self):
        return [int(line) for line in (self.site.folder / "numbers").read_text().split()]

    def leaders(self):
        """Dubbo elects nobody. A provider's new session counts as a failover. Its znode is new after each reconnect."""
        with self.site.client() as client:
            stats = {port: client.exists(f"/services/provider/127.0.0.1:{port}") for port in self.ports}
        return {port: stat and stat["ephemeralOwner"] for port, stat in stats.items()}

    def fail_over(self):
        for end in self.site.stop, self.site.kill:
            end(f"provider-{self.ports.pop(0)}")
            self.wait_known()
            self.site.wait_work()
            self.add_provider()
            self.wait_known()
            self.site.wait("the new provider is called", lambda: self.ports[-1] in self.called)


def test_dubbo(trial):
    trial(Dubbo)
