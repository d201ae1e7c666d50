"""Compares every admin command and alias with Apache's in every role.

Responses must agree in status, content type, layout, keys, their order, value types and string formats. Values must be
equal unless VARYING lists their key. `explain` has all accepted differences.
"""

import json
import re

import pytest

from tests.system.admin.oracle import add_admin_ports, has_backup_commands, wait_for_admin
from tests.system.lib.client import Client
from tests.system.lib.frames import Op, path_watch
from tests.system.lib.wait import wait_for
from tests.system.lib.web import command, fetch

# The resets come last, so that the other commands have something to report.
NAMES = """configuration conf config connections cons dirs dump environment env envi get_trace_mask gtmk hash
    initial_configuration icfg is_read_only isro last_snapshot lsnp leader lead monitor mntr observers obsr restore rest ruok
    server_stats srvr set_trace_mask stmk snapshot snap stats stat system_properties sysp voting_view watch_summary wchs
    watches wchc watches_by_path wchp zabstate connection_stat_reset crst observer_connection_stat_reset orst stat_reset srst
    """.split()
ODD_REQUESTS = [
    "nosuch",
    "RUOK",
    "ruok/",
    "ruok?unknown=1",
    "stmk?traceMask=abc",
    "stmk?traceMask=",
    "stmk?traceMask=-7&traceMask=8",
    "gtmk",
    "stmk?traceMask=306",
]
BACKUP_NAMES = {"snapshot", "snap", "restore", "rest"}
NOT_SERVING = "This ZooKeeper instance is not currently serving requests"
# Secret session passwords would cost our ensemble one more transaction, and its zxids would differ from Apache's.
KEYS = {"tickTime": 500, "maxSessionTimeout": 600_000, "syncLimit": 60, "preAllocSize": 64, "zoo.sessionPasswords": "apache"}

# Numbers that depend on the time, the ports, the disk format or the way of counting. Only their type is compared.
VARYING = re.compile(
    r".*(_port|_ports|_size|_latency|_time|packets_\w+|established|timestamp|uptime|digest|interest_ops"
    r"|fsync_threshold_exceed_count|queued_packets|zab_epoch|num_alive_client_connections|outstanding_requests)"
)
# Free text: paths, versions and the properties of the machine.
FREE_TEXT = re.compile(
    r"data_dir|data_log_dir|version|zookeeper\.version|(java|host|user)\..*|os\.(arch|version)"
    r"|initial_configuration|last_operation"
)
# Java prints these objects in hash order, or in the order of reflection.
UNORDERED = {
    "server_stats",
    "client_response_stats",
    "client_response",
    "proposal_stats",
    "quorum_address",
    "election_address",
    "path_to_session_ids",
    "monitor",
}


class Float(str):
    """A float as it was printed."""


def jackson(value, indent=""):
    """Jackson's layout. Apache's responses prove this function right."""
    if isinstance(value, dict) and value:
        inner = indent + "  "
        return "{\n" + ",\n".join(f"{inner}{jackson(k)} : {jackson(v, inner)}" for k, v in value.items()) + f"\n{indent}}}"
    if isinstance(value, list):
        return "[" + ",".join(" " + jackson(item, indent) for item in value) + " ]"
    return "{ }" if value == {} else value if isinstance(value, Float) else json.dumps(value, ensure_ascii=False)


def parse(response):
    value = json.loads(response.body, parse_float=Float)
    assert jackson(value).encode() == response.body, f"not Jackson's layout: {response.body}"
    return value


def shape(value, key, session):
    """Replaces everything in a value that may differ between two runs."""
    if isinstance(value, dict):
        name = lambda k: "SESSION" if k == str(session) else "TIME" if key.startswith("expiry") and k.isdigit() else k
        pairs = [(name(k), shape(v, k, session)) for k, v in value.items()]
        return {"object": sorted(pairs, key=lambda pair: pair[0]) if key in UNORDERED else pairs}
    if isinstance(value, list):
        return sorted((shape(item, key, session) for item in value), key=repr)
    if isinstance(value, Float):
        return "float"
    if key.endswith("zxid") and value not in (-1, "hex"):
        # On a loaded machine, an ensemble may need a second epoch to start.
        return value & 0xFFFFFFFF if type(value) is int else re.sub("^0x[0-9a-f]+(?=[0-9a-f]{8}$)", "0xE", value)
    if isinstance(value, str):
        return "text" if FREE_TEXT.fullmatch(key) else re.sub(r"(?<=:)\d+$|^\d+(?=MB$)", "N", value)
    if type(value) is int:
        return "SESSION" if value == session else "integer" if VARYING.fullmatch(key) else value
    return value


def explain(apache, ours):
    """Removes the accepted differences from two parsed responses."""
    if ours["command"] == "system_properties":
        # There is no JVM. The settings replace its properties.
        for properties in apache, ours:
            own = [key for key in properties if key not in ("command", "error")]
            assert own == sorted(own) and all(isinstance(properties[key], str) for key in own), properties
            for key in set(own) - {"zookeeper.admin.serverAddress"}:
                del properties[key]
    elif ours["command"] == "environment" and "os.name" in ours:
        assert ours.pop("zoo.io") in ("io_uring", "epoll")
        # We keep the names of 3.9.
        for key in list(apache):
            apache[key.replace("jvm.memory.", "os.memory.")] = apache.pop(key)
    elif ours["command"] == "last_snapshot" and "zxid" in ours:
        # Apache writes a snapshot at every start, and we do not.
        for response in apache, ours:
            assert re.fullmatch("[0-9a-f]+", response["zxid"]), response
            response["zxid"] = "hex"
    elif "expiry_time_to_session_ids" in apache:
        # Apache also lists the times whose sessions have all been renewed.
        apache["expiry_time_to_session_ids"] = {at: ids for at, ids in apache["expiry_time_to_session_ids"].items() if ids}
    elif apache.get("initial_configuration", "") is None:
        # Apache's members report null.
        apache["initial_configuration"] = ""
    elif ours["command"] == "monitor" and "version" in ours:
        # Apache counts its own update of /zookeeper/config as a write.
        for key in [key for key in apache if key.endswith("_zookeeper_write_per_namespace")]:
            del apache[key]
        # Our `mntr` has additional metrics. Other tests check the values.
        for key in ours.keys() - apache.keys():
            del ours[key]
        for response in apache, ours:
            response.update({key: 0 for key, value in response.items() if type(value) is int})


def compare(release, role, apache, ours):
    """`apache` and `ours` are each a server and the id of its client's session."""
    differences = []
    for name in ODD_REQUESTS + NAMES:
        theirs, mine = command(apache[0], name), command(ours[0], name)
        if role == "not serving" and name in ("monitor", "mntr") and theirs.status == 500:
            # Apache throws a NullPointerException.
            assert (mine.status, parse(mine)) == (200, {"command": name, "error": NOT_SERVING})
        elif name in BACKUP_NAMES and (not has_backup_commands(release) or role == "not serving" and name.startswith("rest")):
            # 3.8 lacks these commands. Here, `restore` also works without a leader.
            is_refused = role == "not serving" and name.startswith("snap")
            expected = (200, NOT_SERVING) if is_refused else (401, "Auth info is missing for the command")
            assert (mine.status, parse(mine)) == (expected[0], {"command": name, "error": expected[1]})
        else:
            values = parse(theirs), parse(mine)
            explain(*values)
            one, other = (
                (response.status, response.headers["Content-Type"], shape(value, value["command"], session))
                for response, value, (_, session) in zip((theirs, mine), values, (apache, ours))
            )
            if one != other:
                only = [[pair for pair in a[2]["object"] if pair not in b[2]["object"]] for a, b in ((one, other), (other, one))]
                only = only if any(only) else (one, other)
                differences.append(f"{role}, {name}:\n  Apache: {one[:2]} {only[0]}\n  ours:   {other[:2]} {only[1]}")
    assert not differences, "\n".join(differences)


def connect(server, writes=0):
    """A client with an ephemeral znode and two watches. Its last request is a read."""
    client = Client(server, timeout_ms=600_000)
    client.create("/app")
    assert client.create('/app/é "q" \\b', flags=1)[0] == 0
    for _ in range(writes):
        assert client.set("/", b"x")[0] == 0
    for path in "/", "/zookeeper":
        assert client.ask(Op.GET_DATA, path_watch(path, True))[1] == 0
    return client


def compare_http(release, apache, ours):
    for method, path in [
        ("GET", ""),
        ("GET", "/"),
        ("POST", ""),
        ("HEAD", "/ruok"),
        ("POST", "/nosuch"),
        ("OPTIONS", ""),
        ("OPTIONS", "/ruok"),
        ("PUT", "/ruok"),
        ("DELETE", "/ruok"),
        ("TRACE", "/ruok"),
        ("GET", "//ruok"),
    ]:
        if method == "POST" and not has_backup_commands(release):
            continue
        if path == "//ruok" and release.version >= (3, 10):
            continue  # its Jetty refuses empty segments
        theirs, mine = (fetch(server, "/commands" + path, method) for server in (apache, ours))
        newer = b"end_session|limit|log_level|top|transfer" + (b"" if release.version >= (3, 10) else b"|shed_connections|snapshot|restore")
        body = re.sub(rb'<a href="/commands/(%b)".*\n<br/>\n' % newer, b"", mine.body)
        assert (theirs.status, theirs.body) == (mine.status, body), (method, path, theirs, mine)
        assert theirs.headers["Content-Type"] == mine.headers["Content-Type"], (method, path)
        if method == "HEAD":
            assert theirs.headers["Content-Length"] == mine.headers["Content-Length"]
        if method == "OPTIONS" and has_backup_commands(release):
            assert theirs.headers["Allow"] == mine.headers["Allow"]
    listed = re.findall(r">(\w+)</a>", fetch(ours, "/commands").body.decode())
    assert len(listed) == 34 and set(listed) - set(NAMES) == {"end_session", "limit", "log_level", "shed_connections", "top", "transfer"}
    # Apache 3.9 throws a NullPointerException.
    assert command(ours, "ruok", "POST").status == 405
    assert fetch(ours, "/commandsruok").status == 404


@pytest.mark.apache
def test_standalone_server(start_admin, release):
    apache, ours = start_admin(KEYS, release), start_admin(KEYS)
    compare_http(release, apache, ours)
    # 128 transactions yield the first digest for `hash`.
    clients = [connect(server, writes=130) for server in (apache, ours)]
    assert command(ours, "icfg").json()["initial_configuration"] == open(ours.config_file).read()
    compare(release, "standalone", (apache, clients[0].session), (ours, clients[1].session))
    assert command(ours, "srvr").json()["server_stats"]["packets_received"] == 0, "srst has run"
    assert command(ours, "cons").json()["connections"][0]["packets_received"] == 0, "crst has run"


@pytest.mark.apache
@pytest.mark.full
def test_ensemble_roles(new_ensemble, release):
    both = apache, ours = [add_admin_ports(new_ensemble([kind] * 3, observers={3}, config=KEYS), release) for kind in ("apache", "zoo")]
    for ensemble in both:
        ensemble.spawn()
    for ensemble in both:
        assert ensemble.wait_settled() == 2, "the higher id wins"
    for role, identity in ("leader", 2), ("follower", 1), ("observer", 3):
        wait_for_admin(apache[identity])
        clients = [connect(ensemble[identity]) for ensemble in both]
        for ensemble in both:
            zxids = lambda: {command(ensemble[number], "zabstate").json()["last_zxid"] for number in ensemble.ids}
            wait_for("all members have the last write", lambda: len(zxids()) == 1)
        compare(release, role, *((ensemble[identity], client.session) for ensemble, client in zip(both, clients)))
        assert all(client.end() for client in clients)
    requests = lambda: command(ours[2], "obsr").json()["observers"][0]["requests"]
    assert requests() > 0 and command(ours[2], "orst").status == 200 and requests() == 0
    for ensemble in both:
        ensemble.kill(2)
        wait_for("the follower stops serving", lambda: command(ensemble[1], "ruok").json()["error"] == NOT_SERVING)
    compare(release, "not serving", (apache[1], None), (ours[1], None))


def test_secrets(start_admin):
    lines = [
        "# the old password was hunter1",
        "ssl.keyStore.password = hunter2\\",
        "  hunter3",
        "hunter4",
        "my.key=hunter5",
        "DigestAuthenticationProvider.superDigest=super:hunter6",
        "ssl.trustStore.pass\\u0077ord hunter7",
    ]
    server = start_admin({"admin.commandURL": "/x/y"}, extra_lines=lines)
    for name in "initial_configuration", "system_properties":
        body = fetch(server, f"/x/y/{name}").body.decode()
        assert "hunter" not in body and "superDigest" in body and server.data_folder in body, body
    assert b'href="/x/y/ruok"' in fetch(server, "/x/y").body and command(server, "ruok").status == 404


def test_cross_site(start_admin):
    server = start_admin()
    own = f"http://{server.host}:{server.keys['admin.serverPort']}/commands"
    browser, host = {"User-Agent": "Mozilla/5.0 (X11; Linux x86_64) Firefox/140.0"}, {"Host": "zk.test"}
    rebound = host | {"Referer": "http://zk.test/", "Accept-Language": "en"}
    for headers in [
        browser,
        browser | rebound,
        rebound,
        {"Sec-Fetch-Site": "cross-site"},
        {"Sec-Fetch-Site": "same-site"},
        {"Origin": "null"},
        {"Referer": "http://example.com/"},
    ]:
        for name in "stmk?traceMask=1", "srst", "crst", "orst", "snapshot", "restore":
            assert command(server, name, headers=headers).status == 403, (name, headers)
        assert command(server, "gtmk", headers=headers).json()["tracemask"] == 306
    tools = [host | {"User-Agent": agent} for agent in ("curl/8.5.0", "Mozilla/5.0 (Windows NT 10.0) WindowsPowerShell/5.1")]
    pages = [browser | each for each in ({"Sec-Fetch-Site": "none"}, {"Sec-Fetch-Site": "same-origin"}, {"Referer": own})]
    for mask, headers in enumerate([{}, *tools, *pages]):
        assert command(server, f"stmk?traceMask={mask}", headers=headers).status == 200
        assert server.four_letters("gtmk") == str(mask)


@pytest.mark.fault_injection
def test_a_panic_fails_only_its_request(start_admin):
    server = start_admin(environment={"ZOO_FAULT": "http"})
    server.may_panic = True
    client = Client(server)
    # More panics than there are worker threads.
    for path in ["/panic/handler"] + ["/panic/worker"] * 5:
        assert fetch(server, path).status == 500
        assert command(server, "srvr").json()["error"] is None and client.set("/", b"x").err == 0
    assert server.stop()[0] == 0
    assert (server.log().count("injected into a worker"), server.log().count("injected into a handler")) == (5, 6)
