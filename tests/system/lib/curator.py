"""Lock holders that use Curator's LeaderLatch. They have the interface of holders.py, and the recipe "latch"."""

import subprocess
from pathlib import Path

from tests.system.lib.holders import Host
from tests.system.lib.servers import JVM_FLAGS, NETTY_CLASS_PATH

JARS = [f"/usr/share/java/{name}.jar" for name in ("curator-client", "curator-framework", "curator-recipes", "guava", "slf4j-nop")]
CLASS_PATH = ":".join([*JARS, NETTY_CLASS_PATH])
# For SASL, the client looks up the server's name before each connection. A slow name server would cost it its session.
NO_LOOKUPS = ["-Dzookeeper.sasl.client=false", "-Djdk.net.hosts.file=/etc/hosts"]


def compiled(source, folder, flags=(), class_path=CLASS_PATH):
    """Compiles a Java program that uses Curator into `folder`. Returns the command that runs it with these JVM flags."""
    subprocess.run(["javac", "-proc:none", "-implicit:none", "-nowarn", "-cp", class_path, "-d", folder, source], check=True)
    return ["java", *JVM_FLAGS, *NO_LOOKUPS, *flags, "-cp", f"{folder}:{class_path}", source.stem]


def build(folder, flags=(), class_path=CLASS_PATH):
    """Compiles Latches.java into `folder`. Returns a function that starts a `Host` with it."""
    command = compiled(Path(__file__).with_name("Latches.java"), folder, flags, class_path)
    return lambda: Host(lambda _: command)
