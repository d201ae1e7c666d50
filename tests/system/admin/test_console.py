"""Tests the web console in headless Chromium, and its access rules with plain HTTP requests.

A test fails if the page logs an error or requests anything from another origin. Screenshots are saved in
target/test-logs/console.
"""

import contextlib
import http.client
import http.server
import json
import os
import re
import subprocess
import threading
from urllib.parse import urlencode

import pytest

from tests.system import ROOT
from tests.system.admin.browser import Browser
from tests.system.clients.credentials import CLIENT_SUBJECT, sasl_keys
from tests.system.lib.client import BAD_VERSION, Client
from tests.system.lib.frames import (
    ADMIN,
    ALL,
    DELETE,
    OPEN,
    READ,
    Op,
    auth_body,
    create_body,
    digest_id,
    i32,
    i64,
    multi_body,
    path_version,
    path_watch,
    set_acl_body,
    set_data_body,
    string,
)
from tests.system.lib.servers import free_port, zoo_binary
from tests.system.lib.tls import client_context, store
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for
from tests.system.lib.web import admin_keys, fetch

# The tests share one browser.
pytestmark = pytest.mark.xdist_group("console")

SCREENSHOTS = os.path.join(ROOT, "target", "test-logs", "console")
CHILDREN = 100_000
EPHEMERAL = 1
# A slow sync on a busy machine must not change the verdict.
KEYS = {"fsync.warningthresholdms": 600_000, "maxSessionTimeout": 600_000}
ATTACK = '<img src=x onerror="window.attacked=1"><svg onload="window.attacked=1">'


@pytest.fixture(scope="module")
def browser():
    with Browser() as browser:
        yield browser


@pytest.fixture
def start_console(start_admin):
    def start(keys=()):
        server = start_admin(KEYS | dict(keys))
        wait_started(server)
        return server

    return start


def connect(server):
    return Client(server, timeout_ms=600_000)


def create(client, path, data=b"", **options):
    assert client.create(path, data, **options)[0] == 0, path


def url(server, view="", host=None):
    return f"http://{host or server.host}:{server.keys['admin.serverPort']}/{view}"


def tree(server, path):
    return url(server, f"#tree?{urlencode({'path': path})}")


def api(server, name, fields=None, *, post=False, headers=None, source="127.0.0.1", tls=None):
    """Calls the API as the page does, from the address `source`. Returns the JSON response."""
    kind, extra = (http.client.HTTPSConnection, {"context": tls}) if tls else (http.client.HTTPConnection, {})
    connection = kind(server.host, server.keys["admin.serverPort"], timeout=WAIT_SECONDS_MAX, source_address=(source, 0), **extra)
    form = urlencode(fields or {})
    headers = {key: value for key, value in {"X-Zoo-Console": "1", **(headers or {})}.items() if value is not None}
    with contextlib.closing(connection):
        connection.request("POST" if post else "GET", f"/console/api/{name}?{'' if post else form}", form if post else None, headers)
        return json.load(connection.getresponse())


def outcome(server, path="/", **options):
    """The error code of reading a znode, or OK."""
    return api(server, "znode", {"path": path}, **options).get("code", "OK")


def login(server, scheme, user, password, **options):
    answer = api(server, "login", {"scheme": scheme, "user": user, "password": password}, post=True, **options)
    return answer.get("code") or {"X-Zoo-Login": answer["token"]}


def wait_started(server):
    """The client port opens a moment before the console has its first sample."""
    wait_for("the console has started", lambda: "state" in api(server, "overview"))


def or_degraded(title, server):
    """The expected title, unless this machine's disk is so full that the console rightly reports it."""
    disk = wait_for("the disk is known", lambda: api(server, "member").get("disk"))
    return "Degraded" if disk["free"] < min(disk["total"] // 10, 10 << 30) else title


def shoot(browser, name, schemes=("light",)):
    for scheme in schemes:
        browser.prefer(scheme)
        browser.screenshot(os.path.join(SCREENSHOTS, f"{name}-{scheme}.png"))
    browser.prefer("light")


@contextlib.contextmanager
def watched(browser, *servers, expected=r"$^"):
    """Checks afterwards that the page stayed on its origin and logged nothing except failed requests that match `expected`."""
    del browser.problems[:], browser.requests[:]
    try:
        yield
    finally:
        browser.resize(1280, 900)
        browser.open("about:blank")
    problems = [text for text in browser.problems if not (text.startswith("Failed to load resource") and re.search(expected, text))]
    assert not problems, problems
    foreign = [address for address in browser.requests if not address.startswith(("data:", *map(url, servers)))]
    assert browser.requests and not foreign, foreign


@pytest.mark.chromium
def test_top(browser, new_ensemble):
    """The view adds up all members, and hides what the user may not read."""
    ensemble = new_ensemble(config=KEYS | {"DigestAuthenticationProvider.superDigest": digest_id("super:secret")})
    members = list(ensemble.members.values())
    for member in members:
        member.keys.update(admin_keys())
    members[0].keys["admin.console.members"] = f"2=http://{members[1].host}:{members[1].keys['admin.serverPort']}"
    ensemble.start()
    wait_started(members[0])
    owner = connect(members[0])
    create(owner, "/private", acls=[(ALL, "ip", "127.0.0.1"), (ALL, "ip", "127.0.0.2")])
    create(owner, "/private/inner", acls=[(ALL, "ip", "127.0.0.2")])
    assert owner.create("/empty", b"").err == owner.create("/full", b"data").err == 0
    clients = [Client(member, source=source, timeout_ms=600_000) for member, source in zip(members, ("127.0.0.2", "127.0.0.3"))]
    with watched(browser, members[0]):
        browser.open(url(members[0], "#top"))
        browser.click("button", "1 min")
        for client, path in zip(clients, ("/private/inner/hidden", f"/{ATTACK}")):
            client.ask_all(Op.EXISTS, [path_watch(path, False)] * (3000 if client is clients[0] else 2000))
        browser.wait_text("[aria-label=Clients] tbody tr:first-child", "ip:127.0.0.2")
        assert len(browser.texts("main table")) == 1
        shoot(browser, "top-clients")
        browser.resize(390, 800)
        assert browser.run("document.documentElement.scrollWidth <= 390"), "only the table may scroll sideways"
        assert browser.run("document.querySelector('th[aria-sort]').getBoundingClientRect().right <= 378"), "the rate is cut off"
        shoot(browser, "top-narrow")
        browser.resize(1280, 900)
        browser.click("button", "Largest subtrees")
        browser.wait_text("[aria-label='Largest subtrees'] td", "/full")
        assert "/empty" not in browser.text("main") and "/zookeeper" not in browser.text("main")
        browser.click("button", "Who does what")
        browser.wait_text("[aria-label='Who does what'] tr", ATTACK)
        browser.wait_text("[aria-label='Who does what'] tbody tr:first-child", "/private/inner/*")
        browser.wait_text(".notice", "missing: 3.")
        assert "hidden" not in browser.text("main") and not browser.run("window.attacked")

        browser.click("button", "Log in")
        browser.type("super")
        browser.fill("[name=password]", "secret")
        browser.press("Enter")
        browser.wait_text("td", "/private/inner/hidden")
        shoot(browser, "top", ("light", "dark"))


@pytest.mark.chromium
def test_following_a_name_from_top(browser, new_ensemble):
    """Sessions finds the client, the copied commands act on all members, and the overview shows the limit."""
    ensemble = with_consoles(new_ensemble, ["zoo"] * 2, "hosts")
    for member in ensemble.members.values():
        member.keys["DigestAuthenticationProvider.superDigest"] = digest_id("super:secret")
    ensemble.start()
    server, user = ensemble[1], "o'b\\ $(false);x"
    wait_started(server)
    name, busy, other = f"digest:{user}", connect(server), Client(server, source="127.0.0.7", timeout_ms=600_000)
    busy.ask(Op.AUTH, auth_body("digest", f"{user}:pw".encode()))

    def run_command_of(table):
        browser.click(f"[aria-label={table}] tbody tr:first-child button")
        line = browser.wait("document.querySelector('dialog textarea')?.value").replace("zoo-server", '"$0"', 1)
        shoot(browser, "limit-command")
        browser.press("Escape")
        subprocess.run(["sh", "-c", f"{line} --auth digest:super:secret --timeout 30s", zoo_binary()], check=True)
        return [limit["client"] for member in ensemble.members.values() for limit in fetch(member, "/health/ready").json()["limits"]]

    with watched(browser, server):
        browser.open(url(server, "#sessions"))
        for text, client, login in [(name, busy, name), ("ip:127.0.0.7", other, "–")]:
            browser.fill(".filter", text)
            browser.wait_text("tbody tr:only-child", hex(client.session))
            assert browser.texts("td")[2] == login
        browser.click("#nav a", "Top")
        browser.click("button", "1 min")
        busy.ask_all(Op.EXISTS, [path_watch("/", False)] * 3000)
        browser.wait_text("[aria-label=Clients] tbody tr:first-child", name)
        assert run_command_of("Clients") == [name] * 2
        browser.click("#nav a", "Overview")
        browser.wait_text(".notice", f"{name} is limited to 1,000 requests/s.")
        browser.wait_text(".notice", "clients: 1, 2.")
        shoot(browser, "limited", ("light", "dark"))

        stranger = {"X-Forwarded-For": "10.0.0.1"}
        assert [limit["client"] for limit in api(server, "overview", headers=stranger)["state"]["limits"]] == [None]
        assert {row["login"] for row in api(server, "sessions", headers=stranger)["rows"]} == {None}
        assert api(server, "sessions", {"filter": name}, headers=stranger)["total"] == 0

        browser.click(".notice a")
        assert run_command_of("Limits") == []
        browser.click("#nav a", "Overview")
        browser.wait_text(".member")
        browser.wait_gone(".notice")


@pytest.mark.chromium
def test_details_appear_with_a_problem(browser, new_ensemble):
    ensemble = with_consoles(new_ensemble, ["zoo"] * 2, "hosts")
    ensemble[1].spawn()
    wait_for("the server has started", lambda: "server started" in ensemble[1].log_tail())
    wait_started(ensemble[1])

    def expect(*names):
        wait_for(f"the details {names}", lambda: {"Trust", "Epoch", "Elections", "Last scrub"} & set(browser.texts("dt")) == set(names))

    with watched(browser, ensemble[1]):
        browser.open(url(ensemble[1]))
        expect("Trust", "Epoch", "Elections")
        ensemble.start([2])
        expect()
        # A real scrub is late only after an hour.
        browser.run("""Response.prototype.json = async function () {
            return JSON.parse(await this.text(), (key, value) => (key === "warning_names" ? ["scrub_late"] : value));
        }""")
        expect("Last scrub")


@pytest.mark.chromium
def test_views(browser, start_console):
    """The status views show what the clients did, by mouse and by keyboard, and on a narrow screen."""
    server = start_console()
    with watched(browser, server):
        owner, other = connect(server), connect(server)
        for path in ["/app", "/app/locks", "/zookeeper/quota/app"]:
            create(owner, path)
        create(owner, "/zookeeper/quota/app/zookeeper_limits", b"count=100,bytes=-1")
        create(owner, "/zookeeper/quota/app/zookeeper_stats", b"count=0,bytes=0")
        owner.ask_all(Op.CREATE, [create_body(f"/app/locks/{number:03}", b"", OPEN, EPHEMERAL) for number in range(150)])
        for client in (owner, other):
            client.ask(Op.GET_CHILDREN, path_watch("/app/locks", True))
        other.ask(Op.GET_DATA, path_watch("/app", True))
        other.ask(Op.ADD_WATCH, string("/app") + i32(1))
        browser.open(url(server))
        browser.wait_text("h1", or_degraded("Healthy", server))
        browser.wait_text(".figure", "150 ephemerals")
        check_history(server, other)
        browser.click("button", "1 hour")
        browser.wait_text("[aria-pressed=true]", "1 hour")
        browser.click("button", "1 min")
        browser.wait("document.querySelector('.chart .line').getAttribute('d').includes('L')")
        shoot(browser, "standalone")

        browser.click("#nav a", "Requests")
        other.exists("/")
        browser.click("button.select", "exists")
        browser.wait_text("h2", "Latency of exists")
        browser.wait_text("button.select", "decode")
        browser.run("document.querySelector('.chart').focus()")
        browser.press("ArrowLeft")
        assert re.fullmatch(r"\d\d:\d\d:\d\d", browser.text(".legend time")), "the arrow keys move the cursor"
        shoot(browser, "requests")

        browser.click("#nav a", "Sessions")
        browser.click("button.sort", "Ephemerals")
        browser.wait_text("tbody tr:first-child", hex(owner.session))
        browser.click("button.sort", "Watched paths")
        browser.wait_text("tbody tr:first-child", hex(other.session))
        assert browser.texts("tbody tr:first-child td")[4:6] == ["0", "2"]
        shoot(browser, "sessions")
        browser.press("/")
        browser.type(hex(owner.session))
        browser.wait_text(".pager", "1 in total")
        browser.press("ArrowDown", "Enter")
        browser.wait_text(".pager", "1–100 of 150")
        browser.click("[aria-label='Next page']")
        browser.wait_text("td", "/app/locks/149")
        browser.wait_text("[aria-label=Watches] td", "/app/locks")

        browser.click("#nav a", "Watches")
        browser.wait_text(".pager", "2 in total")
        assert [row.split() for row in browser.texts("tbody tr")] == [["/app", "1", "0", "0", "1"], ["/app/locks", "0", "2", "0", "0"]]
        browser.click("#nav a", "Tree")
        browser.wait_text(".usage", "152 of 100")
        browser.wait_text(".usage", "soft limit exceeded")
        shoot(browser, "quotas")
        check_frame(browser, server)


def check_history(server, client):
    """Each request counts in exactly one point, even across `srst`, and a poll returns only new points."""
    counts = {}

    def counted():
        counts.update({point["at"]: point["operations"].get("exists", [0])[0] for point in api(server, "overview")["points"]})
        return sum(counts.values())

    for batch, total in [(300, 300), (40, 340), (7, 347)]:
        if batch == 7:
            server.four_letters("srst")
        client.ask_all(Op.EXISTS, [path_watch("/", False)] * batch)
        assert wait_for("the requests are sampled", lambda: (seen := counted()) >= total and seen) == total
    newest = api(server, "overview")["points"][-1]["at"]
    assert all(point["at"] > newest for point in api(server, "overview", {"since": newest})["points"])


def check_frame(browser, server):
    """The tab order, the themes, and the layout on a phone."""
    browser.open(url(server))
    browser.wait_text(".member")
    browser.press("Tab")
    assert browser.text(":focus") == "Skip to content"
    browser.press("Tab", "Tab", "Enter")
    browser.wait_text("#nav [aria-current]", "Requests")
    background = "getComputedStyle(document.body).backgroundColor"
    light = browser.run(background)
    browser.click("#theme")
    assert browser.run(background) != light
    browser.click("#theme")
    assert browser.run(background) == light
    browser.click("button", "1 min")
    connect(server).exists("/")
    browser.resize(375, 700)
    for view, content in [("Overview", ".member"), ("Requests", "td"), ("Sessions", "td"), ("Tree", ".usage")]:
        browser.click("#nav a", view)
        browser.wait_text("#nav [aria-current]", view)
        browser.wait_text(content)
        assert browser.run("document.documentElement.scrollWidth") <= 375, f"{view} is wider than the screen"
        nodes = browser.call("Accessibility.getFullAXTree")["nodes"]
        controls = [node for node in nodes if node.get("role", {}).get("value") in ("button", "link", "textbox", "searchbox")]
        assert controls and all(node["name"]["value"].strip() for node in controls), f"a control of {view} has no name"
    assert browser.run("nav.scrollWidth <= nav.clientWidth"), "a tab is cut off"
    shoot(browser, "phone")


@pytest.mark.chromium
def test_tree(browser, start_console):
    """Paging through many children, the formats of data, hostile content, and a login."""
    server = start_console()
    with watched(browser, server, expected=r"status of 403 .*/api/(znode|children)"):
        client = connect(server)
        create_all(client, ["/many", *(f"/many/n{number * 7919 % CHILDREN:06}" for number in range(CHILDREN))])
        create(client, "/json", b'{"id":12345678901234567890123,"tags":["a"],"empty":{}}')
        create(client, "/binary", bytes(range(256)))
        create(
            client,
            f"/{ATTACK}",
            f'{{"</pre><script>window.attacked=1</script>":{json.dumps(ATTACK)}}}'.encode(),
            acls=[*OPEN, (READ, "digest", f"{ATTACK}:x")],
        )
        create(client, "/secret", b"swordfish", acls=[(READ, "digest", digest_id("bob:right"))])

        browser.open(url(server, "#tree"))
        browser.click(".children a", "many")
        browser.wait_text(".pager", "1–100 of 100,000")
        assert browser.texts(".children a") == [f"n{number:06}" for number in range(100)]
        browser.click("[aria-label='Last page']")
        browser.click(".children a", "n099950")
        browser.wait_text("h2", "n099950")
        assert browser.texts(".children a") == [f"n{number:06}" for number in range(99_900, CHILDREN)], "a leaf keeps its siblings"
        browser.press("/")
        browser.type("n04242")
        browser.wait_text(".pager", "10 in total")
        browser.press("ArrowDown", "ArrowDown", "Enter")
        browser.wait_text("h2", "n042421")

        browser.fill("[name=path]", "json")
        browser.press("Enter")
        browser.wait_text("pre.json", '"id": 12345678901234567890123,\n  "tags": [\n    "a"\n  ],\n  "empty": {}')
        shoot(browser, "tree", ("light", "dark"))
        browser.click("button", "Text")
        browser.wait_text("pre.text", '{"id":1234')
        browser.click(".children a", "binary")
        browser.wait_text("pre.hex", "000040  40 41 42 43")
        browser.click(".children a", ATTACK)
        browser.wait_text("pre", "</pre><script>")
        browser.wait_text("td", ATTACK)
        assert browser.run("!window.attacked && document.querySelectorAll('img, script, [onload]').length") == 1

        browser.click(".children a", "secret")
        browser.wait_text(".empty", "The ACL does not let you see this znode")
        for password, selector, text in [("wrong", ".empty", "The ACL does not let you"), ("right", "pre", "swordfish")]:
            browser.click("button", "Log in")
            browser.type("bob")
            browser.press("Tab")
            browser.type(password)
            browser.press("Enter")
            browser.wait_text(".identities", "digest:bob")
            browser.wait_text(selector, text)
            assert password == "wrong" or "bob:x" in browser.texts("td"), "the hash is masked without admin permission"
            token = {"X-Zoo-Login": browser.run("sessionStorage.getItem('login')")}
            browser.click("button", "Log out")
            browser.wait_gone(".identities", "digest:bob")
            browser.wait_gone("pre", "swordfish")
            assert outcome(server, "/secret", headers=token) == "LOGIN_EXPIRED"

        browser.click(".children a", "json")
        browser.wait_text(".muted", "Editing is off")
        assert not {"Delete", "Edit data", "Create child"} & set(browser.texts("button"))
        assert api(server, "edit", {"op": "delete", "path": "/json", "version": 0}, post=True)["code"] == "READ_ONLY"
        assert client.exists("/json")


@pytest.mark.chromium
def test_editing(browser, start_console):
    """Create, set, set ACL and delete, with version checks, quotas and the audit log."""
    keys = {"admin.console.write": "true", "enforceQuota": "true", "audit.enable": "true"}
    server = start_console(keys)
    with watched(browser, server, expected=r"status of 409 .*/api/edit"):
        client = connect(server)
        for path in ["/app", "/zookeeper/quota/app"]:
            create(client, path)
        create(client, "/zookeeper/quota/app/zookeeper_limits", b"count=-1,bytes=-1=;byteHardLimit=50;countHardLimit=-1")
        create(client, "/zookeeper/quota/app/zookeeper_stats", b"count=0,bytes=0")
        browser.open(tree(server, "/app"))
        browser.click("button", "Create child")
        browser.type("café")
        browser.fill("[aria-label=Data]", "first ü")
        shoot(browser, "create")
        browser.click("[type=submit]")
        browser.wait_text("pre", "first ü")
        assert client.get("/app/café")[1] == "first ü".encode()

        browser.click("button", "Edit data")
        browser.fill("textarea", "x" * 51)
        browser.click("[type=submit]")
        browser.wait_text(".problem", "hard quota")
        client.set("/app/café", b"second")
        browser.fill("textarea", "lost update")
        browser.click("[type=submit]")
        browser.wait_text(".problem", "Another client has changed")
        browser.press("Escape")
        browser.wait_text("pre", "second")
        browser.click("button", "Edit data")
        browser.click("dialog button", "Hex")
        browser.fill("textarea", "00 ff fb")
        browser.click(".problem button", "Overwrite")
        browser.wait_text("pre.hex", "00 ff fb")
        assert client.get("/app/café")[1] == b"\x00\xff\xfb"

        browser.click("button", "Edit ACL")
        browser.fill("textarea", "ip:127.0.0.1:ra\nip:127.0.0.7:rw")
        browser.click("[type=submit]")
        browser.wait_text("td", "read, admin")
        change = {"op": "set", "path": "/app/café", "czxid": hex(client.exists("/app/café")["czxid"]), "version": 2, "data": "eA"}
        assert api(server, "edit", change, post=True)["code"] == "NOAUTH"
        assert "code" not in api(server, "edit", change, post=True, source="127.0.0.7"), "a write has the browser's address"
        own = {"op": "create", "path": "/own", "mode": "persistent", "data": "", "acl": f"{ALL}:auth:"}
        bob = login(server, "digest", "bob", "right")
        assert api(server, "edit", own, post=True, headers=bob) == {"created": "/own"}
        assert api(server, "znode", {"path": "/own"}, headers=bob)["acl"][0]["id"] == digest_id("bob:right")

        for line in ["ip=127.0.0.7\toperation=setData", "user=bob,127.0.0.1\tip=127.0.0.1\toperation=create\tznode=/own"]:
            wait_for(f"the audit log has {line}", lambda: line in server.log_tail(1 << 20).replace("127.0.0.1,bob", "bob,127.0.0.1"))

        browser.fill("[name=path]", "/app/café")
        browser.press("Enter")
        browser.wait_text("h2", "1 B")
        browser.click("button", "Delete")
        browser.click("[type=submit]")
        browser.wait_gone("h2", "café")
        assert client.children("/app") == []
        wait_for("the edits have closed their sessions", lambda: api(server, "overview")["state"]["server"]["sessions"] == 1)
        wait_for("and their connections", lambda: api(server, "overview")["state"]["server"]["connections"] == 1)


@pytest.mark.chromium
def test_an_edit_spares_a_new_znode_with_the_same_path(browser, start_console):
    server = start_console({"admin.console.write": "true"})
    client = connect(server)
    create(client, "/lock", b"holder 0")
    with watched(browser, server, expected=r"status of 409 .*/api/edit"):
        browser.open(tree(server, "/lock"))
        for number, action in enumerate(["Edit data", "Edit ACL", "Delete"]):
            browser.wait_text("pre", f"holder {number}")
            browser.click("button", action)
            assert client.delete("/lock") == 0
            create(client, "/lock", f"holder {number + 1}".encode())
            new = client.get("/lock")
            browser.click("[type=submit]")
            browser.wait_text(".problem", "Another client has changed or replaced")
            assert client.get("/lock") == new
            browser.press("Escape")

        browser.wait_text("pre", "holder 3")
        browser.click("button", "Edit data")
        browser.fill("textarea", "saved")
        browser.run("{ window.realFetch = fetch; fetch = (...all) => realFetch(...all).then(() => Promise.reject(new TypeError())); }")
        browser.click("[type=submit]")
        browser.wait_text(".problem", "may have succeeded")
        assert client.get("/lock").data == b"saved"
        browser.run("fetch = realFetch")
        browser.click("[type=submit]")
        browser.wait_gone("dialog")
        assert client.exists("/lock")["version"] == 1, "the page has recognized its own change"


@pytest.mark.parametrize("leader", ["zoo", pytest.param("apache", marks=pytest.mark.apache)])
def test_a_follower_edits_only_the_znode_that_was_shown(new_ensemble, leader):
    ensemble = with_consoles(new_ensemble, ["zoo", leader], "loopback")
    assert ensemble.start() == 2
    follower, other = ensemble[1], connect(ensemble[2])
    wait_for("the console serves", lambda: outcome(follower) == "OK")
    for edit in ({"op": "set", "data": "eA"}, {"op": "acl", "acl": f"{ALL}:ip:127.0.0.1"}, {"op": "delete"}):
        create(other, "/lock")
        old = other.exists("/lock")
        assert other.delete("/lock") == 0
        create(other, "/lock")
        new, fields = other.exists("/lock"), edit | {"path": "/lock", "version": 0}
        assert api(follower, "edit", fields, post=True)["code"] == "INVALID"
        assert api(follower, "edit", fields | {"czxid": hex(old["czxid"])}, post=True)["code"] == "BADVERSION"
        assert other.sync() == 0 and other.exists("/lock") == new
        assert api(follower, "edit", fields | {"czxid": hex(new["czxid"])}, post=True) == {"created": None}
        assert other.sync() == 0 and other.exists("/lock") != new
        other.delete("/lock")


def test_the_leader_compares_the_czxid_itself(new_ensemble):
    """These are the console's writes, as they arrive if the znode is replaced right after the console has checked it."""
    ensemble = new_ensemble(["zoo"] * 2)
    client = connect(ensemble[3 - ensemble.start()])
    create(client, "/lock")
    czxid = client.exists("/lock")["czxid"]
    writes = {Op.SET_DATA: set_data_body("/lock", b"x", 0), Op.SET_ACL: set_acl_body("/lock", OPEN, 0), Op.DELETE: path_version("/lock", 1)}
    for op, body in writes.items():
        assert [client.ask(op, body + b"zooczxid" + i64(given)).err for given in (czxid - 1, czxid)] == [BAD_VERSION, 0]


class OtherSite(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<body>another site</body>")

    def log_message(self, *_):
        pass


@pytest.mark.chromium
def test_other_sites(browser, start_console):
    """Another site cannot write, read or frame the console, even under a name that resolves to the server."""
    keys = {"admin.console.write": "true", "admin.console.hosts": "*.good.test"}
    server = start_console(keys)
    with http.server.ThreadingHTTPServer(("127.0.0.1", free_port()), OtherSite) as site:
        threading.Thread(target=site.serve_forever, daemon=True).start()
        fields = {"op": "create", "path": "/forged", "mode": "persistent", "data": "", "acl": f"{ALL}:world:anyone"}
        # Another port of the same address is the strongest position: it is the same site, but not the same origin.
        browser.open(f"http://127.0.0.1:{site.server_port}/")
        request = f"'{url(server, 'console/api/edit')}', {{ method: 'POST', body: new URLSearchParams({json.dumps(fields)})"
        # The browser sends this one without asking. The server must reject it.
        browser.run(f"fetch({request}, mode: 'no-cors' }}).catch(() => null)")
        assert browser.run(f"fetch({request}, headers: {{ 'X-Zoo-Console': '1' }} }}).then(() => 'sent', () => 'blocked')") == "blocked"
        assert browser.run(f"fetch('{url(server, 'console/api/overview')}').then(() => 'read', () => 'blocked')") == "blocked"
        browser.run(f"document.body.append(Object.assign(document.createElement('iframe'), {{ src: '{url(server)}' }}))")
        wait_for("framing is refused", lambda: browser.run("1") and any("frame-ancestors" in text for text in browser.problems))
        for headers in [{"X-Zoo-Console": None}, {"Origin": "http://evil.test"}, {"Sec-Fetch-Site": "same-site"}]:
            assert api(server, "edit", fields, post=True, headers=headers)["code"] == "CROSS_SITE", headers
        assert fetch(server, f"/console/api/edit?{urlencode(fields)}", headers={"X-Zoo-Console": "1"}).status == 405
        # Under these names, the browser sends no Sec-Fetch-Site. An image has no Origin, and the page suppresses Referer.
        browser.open(f"http://evil.test:{site.server_port}/")
        image = f"{{ referrerPolicy: 'no-referrer', onerror: done, src: '{url(server, 'commands/stmk?traceMask=1', 'zk.good.test')}' }}"
        browser.run(f"new Promise(done => Object.assign(new Image(), {image})).then(() => null)")
        assert server.four_letters("gtmk") == "306"
        browser.open(url(server, "commands", "zk.good.test"))
        assert browser.run("fetch('/commands/stmk?traceMask=2').then(response => response.status)") == 200, "its own pages may"
        browser.open(url(server, "#tree", "good.test.evil.test"))
        browser.wait_text(".empty", "admin.console.hosts")
        assert api(server, "edit", fields, post=True, headers={"Host": "evilgood.test"})["code"] == "UNKNOWN_HOST"
        assert not connect(server).exists("/forged")
        browser.open(url(server, "#tree", "zk.good.test"))
        browser.wait_text(".children a", "zookeeper")
        assert browser.run("(() => { try { document.body.innerHTML = '<b>'; } catch { return 'refused'; } })()") == "refused"
        assert api(server, "edit", fields, post=True) == {"created": "/forged"}, "the forged request itself was valid"
        browser.open("about:blank")
        site.shutdown()


def test_addresses(start_console):
    """ACLs apply to the browser's address, and so do logins. A loopback client port stays private."""
    server = start_console()
    client = connect(server)
    create(client, "/local", b"x", acls=[(READ, "ip", "127.0.0.1")])
    create(client, "/admin", b"x", acls=[(ADMIN, "world", "anyone")])
    assert (outcome(server, "/local"), outcome(server, "/local", source="127.0.0.7")) == ("OK", "NOAUTH")
    assert api(server, "znode", {"path": "/admin"})["data"] is None
    assert api(server, "children", {"path": "/admin"})["code"] == "NOAUTH"
    assert outcome(server, headers={"X-Forwarded-For": "10.0.0.1"}) == "CLIENT_PORT_UNREACHABLE"
    bob = login(server, "digest", "bob", "right")
    assert (outcome(server, headers=bob), outcome(server, headers=bob, source="127.0.0.7")) == ("OK", "LOGIN_EXPIRED")
    server = start_console({"admin.console.browse": "false"})
    assert outcome(server) == api(server, "quotas")["code"] == login(server, "digest", "a", "b") == "DISABLED"


def test_required_sasl(start_console, tmp_path):
    server = start_console(sasl_keys(tmp_path) | {"sessionRequireClientSASLAuth": "true", "admin.console.write": "true"})
    assert outcome(server) == outcome(server, headers=login(server, "digest", "jack", "secret")) == "LOGIN_REQUIRED"
    assert login(server, "sasl", "jack", "wrong") == login(server, "sasl", "nobody", "") == "LOGIN_FAILED"
    jack = login(server, "sasl", "jack", "secret")
    own = {"op": "create", "path": "/own", "mode": "persistent", "data": "", "acl": f"{ALL}:sasl:jack"}
    assert api(server, "edit", own, post=True)["code"] == "LOGIN_REQUIRED"
    assert api(server, "edit", own, post=True, headers=jack) == {"created": "/own"}
    assert outcome(server, "/own", headers=jack) == "OK"
    assert outcome(server, "/own", headers=login(server, "sasl", "root", "r")) == "NOAUTH"


def test_required_certificates(new_server):
    """With a TLS-only client port, the tree needs HTTPS and a certificate that the client port trusts."""
    keys = {
        **admin_keys(),
        "clientPort": None,
        "clientPortAddress": None,
        "secureClientPort": free_port(),
        "secureClientPortAddress": "127.0.0.1",
        "admin.portUnification": "true",
        "admin.needClientAuth": "true",
        "ssl.trustStore.location": store("ca.pem"),
        "ssl.quorum.trustStore.location": store("trust.pem"),
        "ssl.keyStore.location": store("server.pem"),
        "ssl.quorum.keyStore.location": store("server.pem"),
    }
    server = new_server(keys)
    server.spawn()
    wait_for("the server has started", lambda: "server started" in server.log_tail())
    wait_started(server)
    wait_for("the client port is open", lambda: outcome(server) == "TLS_REQUIRED")
    assert outcome(server, tls=client_context("client_self.pem")) == "CERTIFICATE_REQUIRED", "only the admin port trusts it"
    assert outcome(server, tls=client_context("client.pem")) == "OK"
    assert {"scheme": "x509", "name": CLIENT_SUBJECT} in api(server, "identity", tls=client_context("client.pem"))["identities"]


def with_consoles(new_ensemble, kinds, network):
    ensemble, port = new_ensemble(kinds, network=network, config={**KEYS, "admin.console.write": "true"}), free_port()
    for member in ensemble.members.values():
        if member.kind == "zoo":
            member.keys.update(admin_keys())
            if network == "hosts":
                member.keys.update({"admin.serverAddress": member.host, "admin.serverPort": port})
    return ensemble


def members_of(server):
    return api(server, "overview").get("state", {}).get("members", [])


def roles(server):
    return {int(member["id"]): member["report"]["role"] for member in members_of(server)}


@pytest.mark.chromium
@pytest.mark.full
def test_ensemble(browser, new_ensemble):
    """A follower shows all members without configuration: healthy, with one member down, without quorum, and offline."""
    ensemble = with_consoles(new_ensemble, ["zoo"] * 3, "hosts")
    with watched(browser, *ensemble.members.values(), expected="net::ERR_|status of 503"):
        ensemble.start()
        leader = ensemble.leader()
        own, other = [identity for identity in ensemble.ids if identity != leader]
        server = ensemble[own]
        browser.open(url(server))
        browser.wait_text("h1", or_degraded("Healthy", server))
        browser.wait_text(f"[data-member='{leader}']", "Leader")
        browser.wait_text(f"[data-member='{other}']", "Follower")
        browser.wait_text(f"[data-member='{other}'] .disk", "free of")
        browser.wait_text(f"[data-member='{other}'] .memory", "B of ")
        browser.wait_text(".verdict", "survives the failure of any one server")
        fields = {"op": "create", "path": "/edited", "mode": "persistent", "data": "", "acl": f"{ALL}:world:anyone"}
        assert api(server, "edit", fields, post=True) == {"created": "/edited"} and outcome(server, "/edited") == "OK"
        shoot(browser, "healthy", ("light", "dark"))

        ensemble.kill(other)
        browser.wait_text("h1", f"Degraded. Server {other} is unreachable")
        browser.wait_text(".verdict", "one more failure can stop the ensemble")
        shoot(browser, "member-down", ("light", "dark"))

        ensemble.kill(leader)
        browser.wait_text("h1", "No quorum. Only 1 of 3 voting servers is reachable, and 2 are needed.")
        browser.wait_text(f"[data-member='{leader}']", "Down")
        browser.wait_text(".advice", f"Start server {min(leader, other)} or {max(leader, other)}.")
        assert outcome(server) == api(server, "edit", fields, post=True)["code"] == "NOT_SERVING"
        shoot(browser, "no-quorum", ("light", "dark"))

        ensemble.kill(own)
        browser.wait_text("h1", "No contact")
        ensemble.start()
        browser.wait_text(".verdict", "survives the failure of any one server")


def test_shared_host(new_ensemble):
    """On one host the ports cannot be guessed. A running member is then unknown, not down, unless a key names its port."""
    ensemble = with_consoles(new_ensemble, ["zoo"] * 3, "loopback")
    ensemble[2].keys["admin.console.members"] = f"1={ensemble[1].address},3={url(ensemble[3])}"
    ensemble.start([2, 3])
    ensemble.start([1])
    leader = ensemble.leader()
    other = 5 - leader
    expected = {1: "follower", other: "follower", leader: "leader"}
    wait_for("the leader knows its learners", lambda: roles(ensemble[leader]) == expected)
    wait_for("the key tells where to ask", lambda: roles(ensemble[2]) == expected)
    wait_for("a follower knows only its leader", lambda: roles(ensemble[1]) == {**expected, other: "unknown"})
    ensemble.kill(other)
    wait_for("the leader has lost it", lambda: roles(ensemble[leader])[other] in ("down", "disconnected"))
    wait_for("a follower has no proof", lambda: roles(ensemble[1]) == {**expected, other: "unknown"})


@pytest.mark.apache
@pytest.mark.full
def test_mixed(new_ensemble):
    """An Apache member answers `srvr`."""
    ensemble = with_consoles(new_ensemble, ["zoo", "apache"], "hosts")
    ensemble.start()
    wait_for("the roles are known", lambda: roles(ensemble[1]) == ensemble.modes())
    wait_for(
        "the version is known", lambda: "ZooKeeper 3." in str(api(ensemble[1], "overview")["state"]["members"][1]["report"]["version"])
    )


@pytest.mark.chromium
def test_finding_owners_and_json(browser, new_ensemble):
    ensemble = with_consoles(new_ensemble, ["zoo"] * 2, "hosts")
    ensemble.start()
    own, other = ensemble[1], ensemble[2]
    wait_started(own)
    owner = Client(other, source="127.0.0.7", timeout_ms=600_000)
    for path in "/app", "/app/deep":
        create(owner, path, b'{"a": 1}')
    create(owner, "/app/deep/needle-1", flags=1)
    create(owner, "/private", acls=[(ALL, "ip", "127.0.0.7")])
    create(owner, "/private/needle-2")
    Client(own).sync()
    assert api(own, "search", {"path": "/", "filter": "eedle"})["rows"] == [{"path": "/app/deep/needle-1"}]
    assert api(own, "search", {"path": "/private", "filter": "eedle"})["code"] == "NOAUTH"
    with watched(browser, own):
        browser.open(url(own))
        for identity in ensemble.ids:
            browser.wait_text(f"[data-member='{identity}'] dd", "zoo-server 0.")
        browser.wait_text("[data-member='2'] a", "console")
        browser.open(tree(own, "/"))
        browser.click("a", "Find by name")
        browser.fill(".filter", "eedle")
        browser.click("td a", "/app/deep/needle-1")
        browser.wait_text("dd", "127.0.0.7:")
        browser.wait_text("dd", "on server 2")
        shoot(browser, "owner")

        browser.open(tree(own, "/app"))
        browser.click("button", "Edit data")
        browser.fill("textarea", '{"a": 1')
        browser.click("[type=submit]")
        browser.wait_text(".problem", "was valid JSON")
        assert Client(own).get("/app").data == b'{"a": 1}'
        browser.click(".problem button", "Save anyway")
        wait_for("the other button saves", lambda: owner.get("/app").data == b'{"a": 1')


@pytest.mark.chromium
def test_a_store_that_is_away_does_not_look_empty(browser, start_console, tmp_path):
    (tmp_path / "initialize").touch()
    server = start_console({"dataDir": tmp_path, "zoo.backup.store": "/dev/null/archive", "zoo.backup.interval": "200ms"})
    with watched(browser, server):
        browser.open(url(server))
        browser.wait_text(".backup", "cannot be reached")
        assert "unknown" in browser.text(".backup") and "damaged" not in browser.text("body")


def create_all(client, paths):
    batches = [paths[at : at + 1000] for at in range(0, len(paths), 1000)]
    client.ask_all(Op.MULTI, [multi_body([(Op.CREATE, create_body(path, b"", OPEN, 0)) for path in batch]) for batch in batches], window=4)
    assert client.exists(paths[-1])


def log_in(browser, user, password):
    browser.fill("[name=user]", user)
    browser.fill("[name=password]", password)
    browser.press("Enter")
    browser.wait_gone("[name=password]")


def assert_readable(browser, name):
    """Nothing reaches beyond the screen, or beyond its own box."""
    cut = browser.run("""[...document.querySelectorAll(":is(main, dialog) :is(.scroll, td, dd, pre, .name, select)")].filter((node) =>
        node.getBoundingClientRect().right > innerWidth || node.scrollWidth > node.clientWidth + 1 && node.clientWidth > 0
    ).map((node) => node.innerText)""")
    shoot(browser, name)
    assert not cut, name


@pytest.mark.chromium
def test_deleting_a_subtree(browser, new_ensemble):
    """On a follower, in several batches. Only the counted znodes go, and only with the rights for all of them."""
    ensemble = with_consoles(new_ensemble, ["zoo"] * 3, "loopback")
    leader = ensemble.start()
    server, client = ensemble[leader % 3 + 1], connect(ensemble[leader])
    wait_for("the console serves", lambda: outcome(server) == "OK")
    create_all(client, ["/jobs", "/jobs-2", "/jobs/a", *(f"/jobs/a/{number:0200}" for number in range(1500))])
    create(client, "/jobs/owned", flags=EPHEMERAL)
    create(client, "/jobs/kept", acls=[(ALL, "digest", digest_id("bob:right")), (ALL - DELETE, "world", "anyone")])
    create(client, "/jobs/kept/inner")
    connect(server).sync()
    with watched(browser, server, expected=r"status of (403|404|409) .*/api/"):
        browser.open(tree(server, "/jobs"))
        browser.click("button", "Delete")
        browser.wait_text(".problem", "The ACL of /jobs/kept does not let you delete its children")
        browser.click("dialog button", "Log in")
        log_in(browser, "bob", "right")
        browser.wait_text("dialog", "This deletes 1,505 znodes, including 1 ephemeral znode.")
        shoot(browser, "delete-subtree")
        assert len(client.children("/jobs/a")) == 1500

        create(client, "/jobs/a/late")
        browser.click("[type=submit]")
        browser.wait_text(".problem", "has created a znode here since the count")
        browser.wait_text("dialog b", "1,506 znodes")
        client.set("/jobs/owned", b"new")
        browser.click(".problem button", "Delete anyway")
        browser.wait_text(".problem", "has changed a znode here since the count")
        assert client.sync() == 0 and len(client.children("/jobs/a")) == 1501
        browser.click(".problem button", "Delete anyway")
        browser.wait_text(".crumbs [aria-current]", "root")
        assert client.sync() == 0 and sorted(client.children("/")) == ["jobs-2", "zookeeper"]


@pytest.mark.parametrize("leader", ["zoo", pytest.param("apache", marks=[pytest.mark.apache, pytest.mark.full])])
def test_the_batches_of_a_deletion(new_ensemble, leader):
    ensemble = with_consoles(new_ensemble, ["zoo", leader], "loopback")
    assert ensemble.start() == 2
    server, client = ensemble[1], connect(ensemble[1])
    wait_for("the console serves", lambda: outcome(server) == "OK")

    def delete(path, zxid):
        return api(server, "edit", {"op": "deleteall", "path": path, "zxid": zxid}, post=True)

    create_all(client, ["/wide", *(f"/wide/{number:0200}{rest}" for number in range(400) for rest in ("", "/leaf"))])
    counted = api(server, "subtree", {"path": "/wide"})
    first, second = delete("/wide", counted["zxid"]), delete("/wide", counted["zxid"])
    assert (first["isDone"], second["isDone"], first["deleted"] + second["deleted"], counted["znodes"]) == (False, True, 801, 801)

    create_all(client, ["/acl", "/acl/a"])
    shown = api(server, "subtree", {"path": "/acl"})
    assert client.ask(Op.SET_ACL, set_acl_body("/acl/a", [(READ, "world", "anyone")], -1)).err == 0
    assert api(server, "edit", {"op": "deleteall", "path": "/acl", **shown}, post=True)["code"] == "BADVERSION"

    create(client, "/wide")
    assert delete("/wide", counted["zxid"])["code"] == "NOTEMPTY" and client.exists("/wide"), "it is not the counted one"
    create(client, "/wide/unlisted", acls=[(ALL - READ, "world", "anyone")])
    create(client, "/wide/unlisted/hidden")
    create(client, "/zookeeper/quota/wide")
    now = api(server, "subtree", {"path": "/zookeeper/quota/wide"})["zxid"]
    assert "hidden" not in api(server, "subtree", {"path": "/wide"})["message"]
    assert delete("/wide", now)["code"] == "NOTEMPTY" and client.exists("/wide/unlisted/hidden")
    for path in "/", "/zookeeper", "/zookeeper/quota", "/wide/", "":
        assert api(server, "subtree", {"path": path})["code"] == delete(path, now)["code"] == "INVALID", path
    assert delete("/wide", "soon")["code"] == "INVALID" and client.exists("/zookeeper/quota/wide")


@pytest.mark.chromium
def test_no_edit_loses_the_text(browser, start_console):
    """After a conflict, an expired login, a wrong ACL and the Escape key."""
    server = start_console({"admin.console.write": "true"})
    client = connect(server)
    client.ask(Op.AUTH, auth_body("digest", b"bob:right"))
    create(client, "/config", b"old", acls=[(ALL, "digest", digest_id("bob:right")), (READ, "world", "anyone")])
    create(client, "/locked", acls=[(ALL, "digest", "bob:pw")])
    typed = "document.querySelector('dialog[open] textarea').value"
    with watched(browser, server, expected=r"status of 40[01349] .*/api/"):
        browser.open(tree(server, "/config"))
        browser.click("button", "Log in")
        log_in(browser, "bob", "right")
        browser.click("button", "Edit data")
        browser.fill("textarea", "mine")
        browser.press("Escape")
        client.set("/config", b"theirs")
        browser.fill("[name=path]", "/config")
        browser.press("Enter")
        browser.wait_text("pre", "theirs")
        browser.click("button", "Edit data")
        assert browser.run(typed) == "mine"
        browser.click("[type=submit]")
        browser.wait_text("dialog pre", "theirs")
        shoot(browser, "conflict")
        assert client.get("/config").data == b"theirs", "the kept text is still based on the old value"

        browser.run("document.querySelector('dialog .problem').replaceChildren()")
        browser.click("[type=submit]")
        browser.wait_text(".problem button", "Overwrite")
        assert client.get("/config").data == b"theirs", "a repeated confirmation overrides nothing"

        api(server, "logout", post=True, headers={"X-Zoo-Login": browser.run("sessionStorage.getItem('login')")})
        browser.click(".problem button", "Overwrite")
        browser.wait_text(".problem", "Your login has expired")
        browser.click("dialog button", "Log in")
        log_in(browser, "bob", "right")
        browser.click("[type=submit]")
        browser.wait_gone("dialog")
        assert client.get("/config").data == b"mine"

        browser.click("button", "Edit ACL")
        browser.fill("textarea", "digest:bob:pw:cdrwa")
        browser.click("[type=submit]")
        browser.wait_text(".problem", "must be USER:HASH")
        assert client.exists("/config")["aversion"] == 0
        browser.click("button", "Cancel")
        browser.click("button", "Edit ACL")
        assert digest_id("bob:right") in browser.run(typed), "Cancel discards the text"
        browser.click("[type=submit]")
        wait_for("a hash is accepted", lambda: client.exists("/config")["aversion"] == 1)

        browser.click(".children a", "locked")
        browser.click(".empty button", "Delete")
        browser.wait_text("dialog", "This deletes 1 znode.")
        browser.click("[type=submit]")
        wait_for("the parent allows the deletion", lambda: "locked" not in client.children("/"))


@pytest.mark.chromium
def test_finding_the_way_in_a_large_tree(browser, start_console):
    server = start_console()
    client = connect(server)
    create_all(client, ["/big", *(f"/big/n{number:04}" for number in range(0, 2000, 2)), "/big/n0010/CamelCase", "/lock"])
    holders = [client.create(f"/lock/{prefix * 32}__lock__", flags=3).path for prefix in "c0f5a2"]
    client.ask(Op.GET_DATA, path_watch("/big/n0010/CamelCase", True))
    with watched(browser, server):
        browser.open(tree(server, "/lock"))
        browser.wait_text(".children b", "0000000005")
        assert [f"/lock/{name}" for name in browser.texts(".children .name")] == holders
        assert_readable(browser, "lock")

        browser.open(tree(server, "/big/n1564"))
        browser.wait_text(".pager", "701–800 of 1,000")
        row, box = (f"document.querySelector('{it}').getBoundingClientRect()" for it in (".children [aria-current]", ".browser .rows"))
        assert browser.run(f"{row}.top >= {box}.top && {row}.bottom <= {box}.bottom")
        browser.press("/", "Tab", "ArrowDown")
        assert browser.text(":focus") == "n1566"
        create(client, "/big/n1501")
        browser.wait_text(".children a", "n1501")
        assert browser.text(":focus") == "n1566"
        browser.press(*["Tab"] * 5)
        assert browser.run("document.activeElement.matches('.browser > .stack *')"), "the pager's buttons, and then the details"

        browser.run("{ const send = fetch; fetch = (...all) => new Promise((go) => (window.held ??= []).push(() => go(send(...all)))); }")
        browser.click(".children a", "n1570")
        browser.wait_text(".browser > .stack", "Loading…")
        assert "n1564" not in browser.text(".browser > .stack")

        browser.open(url(server, "#search"))
        for text, found in [("camelcase", "/big/n0010/CamelCase"), (" /big/n0012/ ", "/big/n0012"), (holders[3], holders[3])]:
            browser.fill(".filter", text)
            browser.wait_text("tbody tr:only-child", found)
        assert_readable(browser, "search")
    assert [row["path"] for row in api(server, "search", {"path": "/", "filter": "/big/n0010"})["rows"]] == [
        "/big/n0010",
        "/big/n0010/CamelCase",
    ]
    assert (
        api(server, "watches", {"filter": "camelCASE"})["total"]
        == api(server, "children", {"path": "/big/n0010", "filter": "CAMEL"})["total"]
        == 1
    )


@pytest.mark.full
def test_a_search_reaches_a_million_znodes(start_console):
    server = start_console()
    create_all(connect(server), [f"/p{parent}{rest}" for parent in range(100) for rest in ("", *(f"/n{n}" for n in range(10_000)))])
    found = api(server, "search", {"path": "/", "filter": "N9999"})
    assert (found["total"], found["isPartial"]) == (100, False)
    assert api(server, "search", {"path": "/", "filter": "n"})["isPartial"]


@pytest.mark.chromium
def test_a_phone_shows_everything(browser, start_console):
    server = start_console({"admin.console.write": "true"})
    client, parent = connect(server), "/" + "service-discovery-" * 3
    create(client, parent, json.dumps({"certificate": "A" * 2000}).encode())
    owned = client.create(f"{parent}/{'f' * 32}__lock__", flags=3).path
    client.ask_all(Op.EXISTS, [path_watch(owned, True)] * 3000)
    with watched(browser, server):
        browser.open(tree(server, parent))
        browser.wait_text("pre.json", "certificate")
        assert_readable(browser, "long-json")
        browser.resize(390, 800)
        browser.click("button", "Create child")
        browser.wait_text("select")
        assert browser.run("document.querySelector('select').clientWidth") >= 110, "the type of the child is cut off"
        assert_readable(browser, "phone-create")
        browser.press("Escape")
        for selector, text, content, name in [
            (".children a", "__lock__", "on this server", "phone-znode"),
            ("dd a", hex(client.session), "Recursive", "phone-session"),
            ("#nav a", "Sessions", hex(client.session), "phone-sessions"),
            ("#nav a", "Watches", "1 in total", "phone-watches"),
            ("#nav a", "Top", "requests/s", "phone-top"),
            ("button", "1 min", "ip:127.0.0.1", "phone-clients"),
            ("button", "Who does what", "exists", "phone-who"),
        ]:
            browser.click(selector, text)
            browser.wait(f"main.textContent.includes({json.dumps(content)})")
            assert_readable(browser, name)


@pytest.mark.chromium
def test_links_to_the_other_consoles(browser, new_ensemble):
    ensemble = with_consoles(new_ensemble, ["zoo"] * 3, "loopback")
    ensemble[1].keys["admin.console.members"] = f"2={url(ensemble[2])},3={url(ensemble[3])}"
    ensemble.start()
    wait_for("the consoles know each other", lambda: sum(bool(it["console"]) for it in members_of(ensemble[1])) == 2)
    client = connect(ensemble[2])
    client.ask(Op.EXISTS, path_watch("/watched", True))
    with watched(browser, *ensemble.members.values(), expected="net::ERR_|status of 503"):
        browser.open(url(ensemble[1], f"#session?id={hex(client.session)}"))
        browser.wait_text(".notice", "server 2 at")
        shoot(browser, "remote-session")
        browser.open(browser.wait("document.querySelector('.notice a')?.href"))
        browser.wait_text("[aria-label=Watches] td", "/watched")

        browser.open(url(ensemble[1]))
        for identity in 2, 3:
            browser.wait_text(f"[data-member='{identity}'] a", "console")
        ensemble.kill(1)
        browser.wait_text("h1", "No contact")
        shoot(browser, "offline")
        assert browser.run("[...document.querySelectorAll('.advice a')].map((node) => node.href)") == [url(ensemble[2]), url(ensemble[3])]


@pytest.mark.chromium
def test_ending_a_session_and_finding_the_memory(browser, new_ensemble):
    ensemble = with_consoles(new_ensemble, ["zoo"] * 3, "loopback")
    for member in ensemble.members.values():
        member.keys["DigestAuthenticationProvider.superDigest"] = digest_id("super:secret")
    ensemble.start()
    server, holder, other = ensemble[1], connect(ensemble[2]), connect(ensemble[1])
    wait_for("the console serves", lambda: outcome(server) == "OK")
    create(holder, "/lock", flags=EPHEMERAL)
    create(holder, "/data", bytes(20_000))
    create(holder, "/huge", bytes(1_000_000))
    create_all(holder, ["/empty", *(f"/empty/{number}" for number in range(1000))])
    other.sync()
    with watched(browser, server, expected=r"status of 40[13] .*/commands/end_session"):
        browser.open(url(server, "#top"))
        browser.wait_text("[aria-label='Nearly full'] td", "data (1 MiB)")
        browser.click("button", "Largest subtrees")
        browser.wait_text("[aria-label='Largest subtrees'] td", "/data")
        shoot(browser, "memory")
        tops = [path.split("/")[1] for path in browser.texts("[aria-label='Largest subtrees'] td:first-child")]
        assert [name for name in dict.fromkeys(tops) if name in ("huge", "empty", "data")] == ["huge", "empty", "data"]

        browser.open(tree(server, "/lock"))
        browser.click("dd a", hex(holder.session))
        browser.click("button", "End session")
        browser.click("[type=submit]")
        browser.wait_text(".problem", "super")
        shoot(browser, "end-session")
        assert holder.exists("/lock")
        browser.click("dialog button", "Log in")
        log_in(browser, "super", "secret")
        browser.click("[type=submit]")
        browser.wait_text("p", "The session has ended.")
        browser.wait_text(".empty", "owns no ephemeral")
        assert other.sync() == 0 and not other.exists("/lock")
