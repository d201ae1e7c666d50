"""Helix, which manages Pinot's clusters: two controllers, and 60 partitions of two replicas.

The leading controller is killed. The other one must then rebalance for a participant that joins, and for one that leaves.
"""

import json
from collections import Counter

from tests.system.applications.driver import MARKS, Application, Unavailable
from tests.system.applications.driver.sessions import connections
from tests.system.lib import maven

pytestmark = MARKS

VERSION = "1.4.3"
FLAGS = ["-Dorg.slf4j.simpleLogger.log.org.apache.helix=warn"]  # at the level "info", each transition logs dozens of lines


class Helix(Application):
    def install(self):
        jars = [f"org.apache.helix:helix-core:{VERSION}", "org.slf4j:slf4j-simple:1.7.36"]
        self.jars = maven.class_path(*jars, without=["ch.qos.logback:*", "org.apache.logging.log4j:*"])

    def start(self):
        site, self.participants = self.site, [1, 2]
        self.work = site.remote("participants", self.jars, "HelixWork", site.connect_string, flags=FLAGS)
        site.wait("the cluster exists", lambda: self.work.routes("LEADER"))
        for name in "controller-1", "controller-2":
            options = ["--zkSvr", site.connect_string, "--cluster", "numbers", "--controllerName", name]
            site.start(name, site.java(self.jars, "org.apache.helix.controller.HelixControllerMain", *options, flags=FLAGS))
        for participant in self.participants:
            self.work.join(participant)
        self.work.replicate()
        self.wait_balanced()

    def wait_balanced(self):
        def is_balanced():
            routes = json.loads(self.work.routes("LEADER")) + json.loads(self.work.routes("STANDBY"))
            shares = dict.fromkeys(self.participants, len(routes) // len(self.participants))
            if (found := Counter(holder for holders in routes for holder in holders)) != shares:
                raise Unavailable(found)
            return all(len(holders) == 1 for holders in routes)

        self.site.wait(f"each partition has a leader and a standby, and {self.participants} have equal shares", is_balanced)

    def write(self, number):
        self.work.write(number)

    def read(self):
        return json.loads(self.work.read())

    def leaders(self):
        with self.site.client() as client:
            found = client.get("/numbers/CONTROLLER/LEADER")
        return {"controller": found.data and (json.loads(found.data)["id"], found.stat["czxid"])}

    def fail_over(self):
        controller, _ = self.leaders()["controller"]
        self.site.kill(controller)
        self.participants.append(self.participants[-1] + 1)
        self.work.join(self.participants[-1])
        self.wait_balanced()
        self.site.start(controller)
        self.work.leave(gone := self.participants.pop(0))
        self.wait_balanced()
        self.work.drop(gone)  # later shares are not equal while Helix expects it back
        self.site.wait("the controller is back", lambda: any(each.process == controller for each in connections(self.site).values()))


def test_helix(trial):
    trial(Helix)
