"""Patroni with Debian's PostgreSQL: a primary and a synchronous standby. The primary is killed, together with its Patroni."""

import json
import subprocess
import sys

import pytest

from tests.system.applications.driver import MARKS, Application, Unavailable, request
from tests.system.applications.driver.packages import unpack_debian
from tests.system.lib import pypi

pytestmark = [*MARKS, pytest.mark.apt]

VERSION = "4.1.6"
POSTGRESQL = 15
PORTS = {"one": (5431, 8001), "two": (5432, 8002)}  # of PostgreSQL and of Patroni
PRIMARY = f"postgresql://postgres@{','.join(f'127.0.0.1:{port}' for port, _ in PORTS.values())}/?target_session_attrs=primary"
# PostgreSQL refuses to run as root, and leaves Patroni's process group. In these namespaces, it is another user and dies with Patroni.
ISOLATED = ["unshare", "--map-user=nobody", "--map-group=nogroup", "--ipc", "--pid", "--mount-proc", "--kill-child"]
# With `-m patroni`, its child process could not import the main module.
MAIN = "from patroni.__main__ import main; main()"


class Patroni(Application):
    def install(self):
        root, self.environment = unpack_debian(f"postgresql-{POSTGRESQL}", f"postgresql-client-{POSTGRESQL}")
        self.programs = f"{root}/usr/lib/postgresql/{POSTGRESQL}/bin"
        self.environment["PYTHONPATH"] = pypi.install(f"patroni=={VERSION}", "psycopg2-binary==2.9.13", "kazoo==2.11.0")

    def start(self):
        site = self.site
        for name, ports in PORTS.items():
            database, api = (dict.fromkeys(("listen", "connect_address"), f"127.0.0.1:{port}") for port in ports)
            config = {
                "scope": "numbers",
                "name": name,
                "restapi": api,
                "zookeeper": {"hosts": site.connect_string.split(",")},
                "bootstrap": {"dcs": {"synchronous_mode": True}, "initdb": ["data-checksums", "no-locale"]},
                "postgresql": {
                    **database,
                    "bin_dir": self.programs,
                    "data_dir": f"{site.folder}/{name}",
                    "pgpass": f"{site.folder}/{name}.pgpass",
                    "use_pg_rewind": True,
                    "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                    # A killed server must leave no files outside its folder.
                    "parameters": {"unix_socket_directories": "", "dynamic_shared_memory_type": "mmap"},
                },
            }
            file = site.file(f"{name}.yml", json.dumps(config))
            site.start(name, [*ISOLATED, sys.executable, "-c", MAIN, file], env=self.environment)
        self.wait_standby()
        self.sql("CREATE TABLE numbers (number int)")

    def sql(self, query):
        done = subprocess.run([f"{self.programs}/psql", "-XAtc", query, PRIMARY], env=self.environment, capture_output=True, text=True)
        if done.returncode != 0:
            raise Unavailable(done.stderr)
        return done.stdout.strip()

    def wait_standby(self):
        """Returns the standby's name once Patroni would promote it."""
        query = "SELECT application_name FROM pg_stat_replication WHERE sync_state = 'sync'"
        name = self.site.wait("a standby is synchronous", lambda: self.sql(query), every=1)
        self.site.wait("its Patroni knows that", lambda: request(PORTS[name][1], "/synchronous"), every=1)
        return name

    def write(self, number):
        self.sql(f"INSERT INTO numbers VALUES ({number})")

    def read(self):
        return [int(number) for number in self.sql("SELECT number FROM numbers").split()]

    def leaders(self):
        """Each promotion starts a timeline. That includes a primary which has stepped down only while ZooKeeper was away."""
        return {"primary": self.sql("SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)")}

    def fail_over(self):
        site, standby = self.site, self.wait_standby()
        (primary,) = PORTS.keys() - {standby}
        # The driver does not know the sessions of a process's children.
        with site.client() as client:
            site.killed_sessions.add(client.get("/service/numbers/leader").stat["ephemeralOwner"])
        site.kill(primary)
        site.wait("the standby is promoted", lambda: request(PORTS[standby][1], "/primary"), every=1)
        site.wait_work()
        site.start(primary)
        assert self.wait_standby() == primary


def test_patroni(trial):
    trial(Patroni)
