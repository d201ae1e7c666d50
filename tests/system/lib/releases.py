"""The releases of Apache ZooKeeper that the tests and benchmarks run: Debian's, and one of each line from Maven Central."""

from pathlib import Path
from typing import NamedTuple

from tests.system.lib import maven
from tests.system.lib.servers import NETTY_CLASS_PATH

VERSIONS = ("3.5.10", "3.6.4", "3.7.2", "3.8.6", "3.9.7", "3.10.0")
NEWEST = VERSIONS[-1]
# Apache's artifact leaves a server's libraries to its user. All releases share these. Only 3.10 can use this Jetty for its admin port.
LIBRARIES = (
    "org.slf4j:slf4j-api:2.0.13",
    "org.slf4j:slf4j-simple:2.0.13",
    "io.dropwizard.metrics:metrics-core:4.1.12.1",
    "org.xerial.snappy:snappy-java:1.1.10.5",
    "io.netty:netty-handler:4.1.137.Final",
    "io.netty:netty-transport-native-epoll:4.1.137.Final",
    "com.fasterxml.jackson.core:jackson-databind:2.18.1",
    "org.eclipse.jetty.ee10:jetty-ee10-servlet:12.1.12",
)
DEBIAN_JARS = Path("/usr/share/java")
DEBIAN_LIBRARIES = """slf4j-api slf4j-simple snappy-java metrics-core commons-io jackson-annotations jackson-core jackson-databind
    servlet-api jetty9-http jetty9-io jetty9-security jetty9-server jetty9-servlet jetty9-util jetty9-util-ajax""".split()


class Release(NamedTuple):
    name: str
    class_path: str

    @property
    def version(self):
        return version_of(self.name)

    @property
    def kind(self):
        """For `Server` and `Ensemble`."""
        return f"apache@{self.class_path}"


def version_of(name):
    return tuple(map(int, name.split(".")))


def fetch(name):
    """Returns the `Release` for "debian" or a version, and downloads what is missing."""
    debian = next((jar.stem.removeprefix("zookeeper-") for jar in DEBIAN_JARS.glob("zookeeper-[0-9]*.jar")), None)
    if name in ("debian", debian):
        return Release(debian, ":".join([NETTY_CLASS_PATH, *(f"{DEBIAN_JARS}/{jar}.jar" for jar in DEBIAN_LIBRARIES)]))
    own = maven.class_path(f"org.apache.zookeeper:zookeeper:{name}", without=["ch.qos.logback:*", "org.slf4j:*", "io.netty:*"])
    return Release(name, f"{own}:{maven.class_path(*LIBRARIES)}")
