"""The zoo.cfg of a temporary server."""

import base64
import hashlib
import json
import secrets
from collections.abc import Mapping

HOST = "127.0.0.1"

DEFAULTS: dict[str, object] = {
    # Sessions can expire quickly, but a busy machine does not break the ensemble.
    "tickTime": 200,
    "maxSessionTimeout": 60_000,
    "initLimit": 100,
    "syncLimit": 50,
    # All clients have the same address.
    "maxClientCnxns": 0,
    "4lw.commands.whitelist": "*",
    "admin.serverAddress": HOST,
    # Many servers share the machine.
    "preAllocSize": 1024,
    "zoo.shards": 1,
    "zoo.pin": False,
    # Unlike io_uring, it works in every container, and needs no locked memory.
    "zoo.io": "epoll",
}

#: The login of the super user, unless the configuration has its own. Other users of the machine can reach the ports.
SUPER_LOGIN = f"super:{secrets.token_hex(16)}"

# Keys that open another port, and the key of its address. The server objects to such an address without the port.
ADDRESSES = {"secureClientPort": "secureClientPortAddress", "metricsProvider.className": "metricsProvider.httpHost"}

RESERVED = (
    "clientPort",
    "clientPortAddress",
    "dataDir",
    "dataLogDir",
    "dynamicConfigFile",
    "leaderServes",
    "peerType",
    "standaloneEnabled",
)

# As in Apache ZooKeeper, "true" and "false" have no effect on these keys.
YES_OR_NO = ("forceSync", "skipACL")


def with_defaults(config: Mapping[str, object] | None) -> dict[str, object]:
    """Raises ValueError for a key that would change the ports, the folders or the roles."""
    given = {key.removeprefix("zookeeper."): value for key, value in (config or {}).items()}
    for key in given:
        kind, _, number = key.partition(".")
        if key in RESERVED or (kind in ("server", "group", "weight") and number.isdigit()):
            raise ValueError(f"config cannot set {key}, because zoo_server chooses the ports, folders and roles; remove it")
    addresses = {address: HOST for key, address in ADDRESSES.items() if key in given}
    return {**DEFAULTS, **addresses, **_for_end_session(given), **given}


def _for_end_session(given: Mapping[str, object]) -> dict[str, object]:
    """An admin port and a super user, unless the configuration deals with them."""
    keys: dict[str, object] = {} if "admin.enableServer" in given else {"admin.enableServer": True, "admin.serverPort": 0}
    if not any(key.startswith("DigestAuthenticationProvider.") for key in given):
        digest = base64.b64encode(hashlib.sha1(SUPER_LOGIN.encode()).digest()).decode()
        keys["DigestAuthenticationProvider.superDigest"] = f"super:{digest}"
    return keys


def render(config: Mapping[str, object]) -> str:
    """Returns the text of a Java properties file."""

    def text(key: str, value: object) -> str:
        if isinstance(value, bool):
            return ("no", "yes")[value] if key in YES_OR_NO else ("false", "true")[value]
        # Such a file has the same escapes as JSON.
        return json.dumps(str(value))[1:-1]

    return "".join(f"{key}={text(key, value)}\n" for key, value in config.items())
