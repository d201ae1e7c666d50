"""Debian's ClickHouse server: a replicated table with two replicas, which both take inserts. The one that plans the merges is killed.

This release is older than Keeper's extensions. tests/system/keeper checks those with chdb, which is recent but cannot replicate.
"""

import pytest

from tests.system.applications.driver import MARKS, Application, Unavailable, request
from tests.system.applications.driver.packages import unpack_debian

pytestmark = [*MARKS, pytest.mark.apt]

PORTS = {"one": 8121, "two": 8122}
CONFIG = """<yandex>
    <path>{folder}/</path>
    <logger><level>information</level><console>1</console></logger>
    <timezone>UTC</timezone>
    <listen_host>127.0.0.1</listen_host>
    <http_port>{port}</http_port>
    <tcp_port>1{port}</tcp_port>
    <interserver_http_host>127.0.0.1</interserver_http_host>
    <interserver_http_port>2{port}</interserver_http_port>
    <mark_cache_size>100000000</mark_cache_size>
    <!-- After a reconnect, nobody plans merges until the old session has expired. The test's tiny inserts must go on meanwhile. -->
    <merge_tree><parts_to_delay_insert>9999</parts_to_delay_insert><parts_to_throw_insert>9999</parts_to_throw_insert></merge_tree>
    <profiles><default/></profiles>
    <quotas><default/></quotas>
    <users><default><password/><networks><ip>::/0</ip></networks><profile>default</profile><quota>default</quota></default></users>
    <zookeeper>{nodes}</zookeeper>
</yandex>"""


def sql(replica, query):
    return request(PORTS[replica], "/", "POST", query).strip()


def is_in_state(replica, condition):
    return sql(replica, f"SELECT {condition} FROM system.replicas") == "1"


class ClickHouse(Application):
    resumes_sessions = False

    def install(self):
        self.root, self.environment = unpack_debian("clickhouse-server", "clickhouse-common")

    def start(self):
        site = self.site
        nodes = "".join(f"<node><host>{each.host}</host><port>{each.port}</port></node>" for each in site.ensemble.members.values())
        for name, port in PORTS.items():
            config = site.file(f"{name}.xml", CONFIG.format(folder=site.folder / name, port=port, nodes=nodes))
            site.start(name, [self.root / "usr/sbin/clickhouse-server", f"--config-file={config}"], env=self.environment)
            site.wait(f"{name} serves", lambda: sql(name, "SELECT 1"))
            sql(name, f"CREATE TABLE numbers (n UInt64) ENGINE = ReplicatedMergeTree('/numbers', '{name}') ORDER BY n")

    def write(self, number):
        sql(list(PORTS)[number % 2], f"INSERT INTO numbers VALUES ({number})")

    def read(self):
        """Only what both replicas have. Each has fetched half of it from the other."""
        for name in PORTS:
            self.wait_replicated(name)
        return set.intersection(*({int(number) for number in sql(name, "SELECT n FROM numbers").split()} for name in PORTS))

    def wait_replicated(self, name):
        """SYSTEM SYNC REPLICA waits for an empty queue, which may never come while the inserts go on."""
        last, now = sql(name, "SELECT log_max_index, toUInt32(now()) FROM system.replicas").split()
        self.site.wait(f"{name} has read the log", lambda: is_in_state(name, f"log_pointer > {last}"))
        pending = f"SELECT count() FROM system.replication_queue WHERE toUInt32(create_time) <= {now}"
        self.site.wait(f"{name} has fetched all parts", lambda: sql(name, pending) == "0")

    def leaders(self):
        """The planner of merges does not count. It changes with each reconnect, so it depends on the random choice of a member."""
        if any(is_in_state(name, "is_readonly OR is_session_expired") for name in PORTS):
            raise Unavailable("a replica has no session")
        return {}

    def fail_over(self):
        site = self.site
        (planner,) = site.wait("a replica plans the merges", lambda: [name for name in PORTS if is_in_state(name, "is_leader")])
        (other,) = PORTS.keys() - {planner}
        site.kill(planner)
        site.wait("the other takes over", lambda: is_in_state(other, "is_leader AND active_replicas = 1"))
        site.wait_work()
        site.start(planner)
        site.wait("both replicas are active", lambda: is_in_state(planner, "active_replicas = 2"))


def test_clickhouse(trial):
    trial(ClickHouse)
