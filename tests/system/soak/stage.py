"""The ensemble of the soak test: five voters and an observer with TLS, an archive and the default timeouts. Each member
has its own network namespace and its own disk."""

import os
import ssl
import time
from pathlib import Path

from tests.system import IS_LARGE
from tests.system.backup.helpers import archiving
from tests.system.ensemble.secured import Authority
from tests.system.lib import curator, reconfig, releases
from tests.system.lib.commands import zoo_server
from tests.system.lib.disks import mounted, temporary_folder
from tests.system.lib.ensemble import SAMPLE_CONFIG, Ensemble
from tests.system.lib.frames import digest_id

MEMBERS, OBSERVER = (1, 2, 3, 4, 5, 6), 6
# A restart would hide a leak, so these processes run from the start to the end.
SPARED = (1, 2)
SECURE_PORT = 2281
DISK_MEGABYTES = 500
# Short segments and frequent snapshots, so that the servers roll and purge their logs all the time.
CONFIG = (
    SAMPLE_CONFIG
    | reconfig.CONFIG
    | {"preAllocSize": 16 << 10, "snapCount": 10_000, "4lw.commands.whitelist": "*"}
    | {"admin.enableServer": "true", "DigestAuthenticationProvider.superDigest": digest_id("super:secret")}
    | ({} if IS_LARGE else {"zoo.shards": 2, "zoo.pin": "false"})
)
# The bound of every wait. It is far above all timeouts, so that only a lack of progress reaches it.
PATIENCE = 180.0


class Stage:
    """It ends with `stack`. `folder` is for other temporary files."""

    def __init__(self, stack):
        self.folder = Path(stack.enter_context(temporary_folder()))
        self.archive, self.archive_link = self.folder / "archive", self.folder / "archive-link"
        self.archive.mkdir()
        self.archive_link.symlink_to(self.archive)
        self.disks = {identity: stack.enter_context(mounted("ext4", DISK_MEGABYTES)) for identity in MEMBERS}
        self.ensemble = Ensemble(
            ["zoo"] * len(MEMBERS),
            observers={OBSERVER},
            network="namespaces",
            label="soak",
            config=CONFIG | archiving(self.archive_link, interval="2s", keep="60s"),
            folders={identity: os.path.join(disk, "data") for identity, disk in self.disks.items()},
        )
        stack.callback(self.ensemble.close)
        authority = Authority(self.folder)
        self.trusted, self.certificate = str(authority.certificate), str(authority.issue("DNS:client"))
        for member in self.ensemble.members.values():
            # The raw client expects the name localhost.
            keys = authority.keys(f"IP:{member.host},DNS:localhost")
            member.secure_port = SECURE_PORT
            member.keys |= keys | {
                "secureClientPort": SECURE_PORT,
                "secureClientPortAddress": member.host,
                "ssl.keyStore.location": keys["ssl.quorum.keyStore.location"],
                "ssl.trustStore.location": self.trusted,
            }

    def wait(self, what, condition):
        # Most conditions ask the servers, so the usual rate would be a load of its own.
        return self.ensemble.wait(what, lambda: condition() or time.sleep(0.1), PATIENCE)

    def transfer(self, member, option):
        """Moves the leadership to or from this member. Returns whether that has succeeded."""
        return (
            zoo_server("transfer", "--server", member.address, option, str(member.identity), "--auth", "digest:super:secret").returncode
            == 0
        )

    def figure(self, identity, name):
        """A number from `mntr`. Most are absent while the member does not serve."""
        return int(self.wait(f"server {identity} reports {name}", lambda: self.ensemble[identity].figures().get(name)))

    def hosts(self, ids=MEMBERS):
        """A connect string for the TLS ports."""
        return ",".join(f"{self.ensemble[identity].host}:{SECURE_PORT}" for identity in ids)

    def kazoo_tls(self):
        return {"use_ssl": True, "ca": self.trusted, "certfile": self.certificate, "keyfile": self.certificate}

    def java_client(self):
        """The JVM flags and the class path for a Java client with TLS."""
        flags = [
            "-Dzookeeper.client.secure=true",
            "-Dzookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty",
            f"-Dzookeeper.ssl.keyStore.location={self.certificate}",
            f"-Dzookeeper.ssl.trustStore.location={self.trusted}",
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
        ]
        # Debian's client can deadlock if a TLS connection opens just as it times out (ZOOKEEPER-4293).
        return flags, f"{releases.fetch(releases.NEWEST).class_path}:{curator.CLASS_PATH}"

    def raw_tls(self):
        context = ssl.create_default_context(cafile=self.trusted)
        context.load_cert_chain(self.certificate)
        return context
