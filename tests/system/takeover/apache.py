"""Finds the Apache ZooKeeper releases on this machine, and runs servers on a given folder.

    releases()                          # {"3.8.0": Release, ...}, oldest first
    with spawned("3.8.0", folder):      # or "zoo"; the data is in folder/data

A release is a folder of jars, <test-env>/apache/<release>/ (see releases.py). Debian's release is always
available, and its jars supply slf4j, snappy, netty and metrics to all others.
"""

import os
import re
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from tests.system import TEST_ENV
from tests.system.lib.servers import APACHE_CLASS_PATH, APACHE_MAIN, Server

JARS = "/usr/share/java"
SHARED_JARS = [
    "slf4j-api",
    "slf4j-simple",
    "snappy-java",
    "metrics-core",
    "commons-cli",
    "commons-io",
    "netty-buffer",
    "netty-common",
    "netty-handler",
    "netty-transport",
    "netty-codec",
    "netty-resolver",
    "netty-transport-native-epoll",
    "jackson-annotations",
    "jackson-core",
    "jackson-databind",
]
JVM_FLAGS = [
    "-Xmx2g",
    "-Xms32m",
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
    "-Xshare:auto",
    "-Duser.timezone=UTC",
    "-Dzookeeper.jmx.log4j.disable=true",
]
# Sessions must outlive the time between a kill and the moment when both servers have been read.
CONFIG = {
    "maxSessionTimeout": 3_600_000,
    "extendedTypesEnabled": "true",
    "skipACL": "yes",
    "preAllocSize": 1024,
    "znode.container.checkIntervalMs": 3_600_000,
    "maxClientCnxns": 0,
}
# On a busy machine, Java may need a minute instead of a second.
START_SECONDS_MAX = 120.0
RELEASES_FOLDER = os.path.join(TEST_ENV, "apache")


@dataclass(frozen=True)
class Release:
    name: str
    class_path: str
    main: str = APACHE_MAIN

    @property
    def version(self):
        return version_of(self.name)


def version_of(name):
    return tuple(map(int, name.split(".")))


def releases():
    """Name to Release, oldest first."""
    found = [Release(debian_version(), class_path([APACHE_CLASS_PATH]))] if os.path.exists(APACHE_CLASS_PATH) else []
    folder = RELEASES_FOLDER
    for name in os.listdir(folder) if os.path.isdir(folder) else []:
        jars = sorted(os.path.join(folder, name, jar) for jar in os.listdir(os.path.join(folder, name)) if jar.endswith(".jar"))
        if re.fullmatch(r"\d+\.\d+\.\d+", name) and jars:
            found.append(Release(name, class_path(jars), main_of(os.path.join(folder, name))))
    return {release.name: release for release in sorted(found, key=lambda release: release.version)}


def class_path(jars):
    return ":".join(jars + [f"{JARS}/{name}.jar" for name in SHARED_JARS])


def main_of(folder):
    """The class that starts the server. Packages that contain a renamed copy of it have a file `main` with its name."""
    try:
        with open(os.path.join(folder, "main")) as file:
            return file.read().strip()
    except FileNotFoundError:
        return APACHE_MAIN


def debian_version():
    for name in os.listdir(JARS):
        if match := re.fullmatch(r"zookeeper-(\d+\.\d+\.\d+)\.jar", name):
            return match[1]
    return "3.8.0"


class Host(Server):
    """A server on `folder`: its data in `folder`/data, its log in `folder`/log if that exists. `user`: an id to run as."""

    def __init__(self, kind, folder, config=None, *, user=None):
        self.release = None if kind == "zoo" else releases()[kind]
        keys = CONFIG | ({"dataLogDir": os.path.join(folder, "log")} if os.path.isdir(os.path.join(folder, "log")) else {})
        super().__init__("zoo" if kind == "zoo" else "apache", keys | (config or {}), folder=folder, name=kind, jvm_flags=JVM_FLAGS)
        self.user = user

    def command(self):
        words = super().command()
        if self.release:
            words = [*words[:-3], self.release.class_path, self.release.main, self.config_file]
        if self.user is not None:
            words = ["setpriv", "--pdeathsig", "KILL", f"--reuid={self.user}", f"--regid={self.user}", "--clear-groups", *words]
        return words


@contextmanager
def spawned(*arguments, **options):
    """A `Host` that may not serve yet. It is killed at the end of the block."""
    with ExitStack() as stack:
        host = Host(*arguments, **options)
        stack.push(host)
        host.spawn()
        yield host
