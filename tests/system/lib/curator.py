"""Lock holders that use Curator's LeaderLatch. They have the interface of holders.py, and the recipe "latch"."""

import os
import subprocess

from tests.system.lib.holders import Host
from tests.system.lib.servers import APACHE_CLASS_PATH, JVM_FLAGS

JARS = [f"/usr/share/java/{name}.jar" for name in ("curator-client", "curator-framework", "curator-recipes", "guava", "slf4j-nop")]
CLASS_PATH = ":".join([*JARS, APACHE_CLASS_PATH])
# For SASL, the client looks up the server's name before each connection. A slow name server would cost it its session.
NO_LOOKUPS = ["-Dzookeeper.sasl.client=false", "-Djdk.net.hosts.file=/etc/hosts"]


def build(folder):
    """Compiles Latches.java into `folder`. Returns a function that starts a `Host` with it."""
    source = os.path.join(os.path.dirname(__file__), "Latches.java")
    subprocess.run(["javac", "-proc:none", "-implicit:none", "-nowarn", "-cp", CLASS_PATH, "-d", folder, source], check=True)
    return lambda: Host(lambda _: ["java", *JVM_FLAGS, *NO_LOOKUPS, "-cp", f"{folder}:{CLASS_PATH}", "Latches"])
