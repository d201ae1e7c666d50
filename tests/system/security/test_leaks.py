"""A stranger who asks every port, and a reader of the logs, find no hidden name, no secret and no escape sequence."""

import base64
import re
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.system.admin.exposition import metrics_keys, request
from tests.system.admin.test_console import api, login, wait_started
from tests.system.clients.credentials import digest_md5, sasl_keys
from tests.system.lib import keeper
from tests.system.lib.client import NO_AUTH, OK, Client
from tests.system.lib.frames import (
    ALL,
    OPEN,
    READ,
    Op,
    auth_body,
    buffer,
    digest_id,
    multi_body,
    path_version,
    path_watch,
    set_acl_body,
    set_watches_body,
    string,
)
from tests.system.lib.web import command, fetch

EPHEMERAL, RECURSIVE = 1, 1
HIDDEN, SECRET = "merger", "hunter2"
OWNER, SUPER = f"payroll:{SECRET}-owner", f"super:{SECRET}-super"
PRIVATE = [(ALL, "digest", digest_id(OWNER))]
JAAS = f'Server {{ org.apache.zookeeper.server.auth.DigestLoginModule required user_jack="{SECRET}-jaas"; }};'
WORDS = "admp apiv conf cons dirs dump envi ftfl gtmk hash isro lgif mntr ruok srvr stat wchc wchp wchs".split()
CONSOLE = "overview member members sessions owner session watches identity znode children search quotas".split()
PAGES = ["/", "/admp", "/ready", "/health/live", "/health/ready", "/metrics"]
UNSAFE = re.compile("[\0-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")


@pytest.fixture
def server(start_server, tmp_path):
    keys = {
        "4lw.commands.whitelist": "*",
        "audit.enable": "true",
        "auditlog.file": tmp_path / "audit.log",
        "admin.console.write": "true",
        "DigestAuthenticationProvider.superDigest": digest_id(SUPER),
        "ssl.keyStore.password": f"{SECRET}-store",
    }
    server = start_server(metrics_keys() | sasl_keys(tmp_path, JAAS) | keys, log_level="trace")
    wait_started(server)
    return server


def logged_in(server, credentials):
    client = Client(server)
    assert client.ask(Op.AUTH, auth_body("digest", credentials.encode())).err == OK
    return client


def watch(client, path):
    for _ in range(50):  # for the samples of `top`
        client.ask(Op.EXISTS, path_watch(path, True))


def reports(server, session, text=""):
    """The answer of every page and command to a stranger. `text` is the filter of those that have one."""
    names = set(re.findall(r'href="[^"]*/(\w+)"', fetch(server, "/commands").body.decode()))
    assert {"dump", "top", "watches"} <= names
    query = f"id={session & (1 << 64) - 1:#x}&path=/&filter={quote(text)}"
    pages = [*PAGES, *(f"/console/api/{name}?{query}" for name in CONSOLE), f"/console/api/session?{query}&list=watches"]
    # The resets come last.
    pages += [f"/commands/{name}" for name in sorted(names, key=lambda name: "reset" in name)]
    found = {word: server.four_letters(word) for word in WORDS} | {"metrics port": request(server).body.decode()}
    return found | {page: fetch(server, page, headers={"X-Zoo-Console": "1"}).body.decode() for page in pages}


def reads(server, paths):
    """The answer of every read of the client port to a stranger, with the events of a watch that asks for the past."""
    client, found = Client(server), {}
    assert keeper.flags(client)
    for path in paths:
        requests = [(op, path_watch(path, False)) for op in (Op.GET_DATA, Op.GET_CHILDREN, Op.GET_CHILDREN2)]
        requests += [keeper.filtered_list(path), keeper.list_with(path), keeper.list_recursive(path)]
        requests += [(Op.MULTI_READ, multi_body([each])) for each in requests]
        requests += [(op, string(path)) for op in (Op.GET_ACL, Op.GET_EPHEMERALS, Op.GET_ALL_CHILDREN_NUMBER)]
        requests.append((Op.SET_WATCHES2, set_watches_body(0, persistent=[path], recursive=[path])))
        found |= {f"{path}, request {number}": client.ask(*each).body.decode("latin-1") for number, each in enumerate(requests)}
    return found | {"events": str(client.events)}


def logs(server):
    server.stop()
    return {"log": server.log(), "audit log": Path(server.keys["auditlog.file"]).read_text()}


def encodings(secret):
    """As text, hex, a list of bytes, and Base64 at each alignment."""
    shifted = [base64.b64encode(bytes(shift) + secret)[2 * shift : -4].decode() for shift in range(3)]
    return [secret.decode("latin-1"), secret.hex(), secret.hex().upper(), secret.hex(" "), str(list(secret))[1:-1], *shifted]


def places(texts, needles):
    return {place: needle for place, text in texts.items() for needle in needles if needle in text}


def send_secrets(server):
    """Puts a secret into each place that takes one, rightly and by mistake. Returns the clients that stay connected."""
    clients = [logged_in(server, credentials) for credentials in (SUPER, f"{SECRET}-alone", f"{SECRET}-empty:")]
    for number, client in enumerate(clients):
        assert client.create(f"/shared-{number}", acls=[(ALL, "auth", ""), (READ, "world", "anyone")]).err == OK
        watch(client, "/")
    for scheme, name in [("digest", f"bob:{SECRET}"), ("digest", SECRET), ("auth", f"bob:{SECRET}"), ("auth", SECRET), ("digets", OWNER)]:
        clients[0].ask(Op.SET_ACL, set_acl_body("/shared-0", [(ALL, scheme, name), (READ, "world", "anyone")], -1))
    for scheme, credentials in [("nosuch", OWNER), ("sasl", OWNER), (OWNER, "digest")]:
        assert Client(server).ask(Op.AUTH, auth_body(scheme, credentials.encode())).err != OK
    for password, is_right in [(f"{SECRET}-jaas", True), (f"{SECRET}-wrong", False)]:
        client = Client(server)
        challenge = client.ask(Op.SASL, buffer(b"")).body[4:]
        assert (client.ask(Op.SASL, buffer(digest_md5(challenge, "jack", password))).err == OK) == is_right
        assert (login(server, "sasl", "jack", password) != "LOGIN_FAILED") == is_right
    # The mechanism PLAIN. The first token only starts the exchange.
    client = Client(server)
    assert [client.ask(Op.SASL, buffer(f"\0jack\0{SECRET}".encode())).err == OK for _ in range(2)] == [True, False]
    for header in (f"digest {OWNER}", f"digest {SECRET}", f"sasl jack:{SECRET}", f"Basic {base64.b64encode(OWNER.encode()).decode()}"):
        assert command(server, "snapshot", headers={"Authorization": header}).status in (401, 403)
    edit = {"op": "create", "path": "/edited", "mode": "persistent", "data": "", "acl": f"{ALL}:world:anyone"}
    assert api(server, "edit", edit, post=True, headers=login(server, "digest", f"{SECRET}-user", "")) == {"created": "/edited"}
    return clients


def test_a_stranger_finds_no_hidden_name_and_no_secret(server):
    owner = logged_in(server, OWNER)
    assert owner.create("/private", SECRET.encode()).err == owner.ask(Op.SET_ACL, set_acl_body("/private", PRIVATE, -1)).err == OK
    # Only their parent protects the names of the open ones.
    for name, flags, acls in [("lock", EPHEMERAL, PRIVATE), ("open", 0, OPEN), ("open/lock", EPHEMERAL, OPEN), ("gone", 0, OPEN)]:
        assert owner.create(f"/private/{HIDDEN}-{name}", flags=flags, acls=acls).err == OK
    assert owner.delete(f"/private/{HIDDEN}-gone") == owner.create("/public", flags=EPHEMERAL).err == OK
    for path in (f"/private/{HIDDEN}-lock", f"/private/{HIDDEN}-missing", f"/deleted/{HIDDEN}", "/public"):
        watch(owner, path)
    assert owner.ask(Op.ADD_WATCH, path_version(f"/private/{HIDDEN}-open", RECURSIVE)).err == OK
    clients = [owner, *send_secrets(server)]
    assert Client(server).ask(Op.GET_CHILDREN, path_watch("/private", False)).err == NO_AUTH

    shown = reports(server, owner.session)
    listings = [text for page, text in shown.items() if re.fullmatch(r"dump|wch[cp]|.*/(dump|watches.*|session\?.*)", page)]
    assert len(listings) == 9 and all("/private/*" in text and "/public" in text for text in listings)
    guessed = reports(server, owner.session, HIDDEN)
    assert not places({page: text for page, text in guessed.items() if "/console/" in page}, ["/private"]), "a filter confirms a guess"
    shown |= {f"filtered {page}": text for page, text in guessed.items()} | reads(server, ["/", "/private", "/shared-1", "/shared-2"])
    assert not places(shown, [HIDDEN])

    for name in ("dump", "watches", "watches_by_path"):
        assert HIDDEN in command(server, name, headers={"Authorization": f"digest {OWNER}"}).body.decode()
        assert command(server, name, headers={"Authorization": "Basic Zm9yOnByb3h5"}).status == 200
    assert f"/deleted/{HIDDEN}" in command(server, "watches", headers={"Authorization": f"digest {SUPER}"}).body.decode()
    token = login(server, "digest", *OWNER.split(":"))
    assert HIDDEN in str(api(server, "watches", {"filter": HIDDEN}, headers=token))

    # The operator's logs name the znodes that were written, and the one of a slow request.
    written = logs(server)
    assert "/edited" in written["audit log"] and "digest:payroll:x:cdrwa" in written["audit log"]
    assert HIDDEN not in re.sub(".*slow request.*", "", written["log"])
    secrets = [SECRET, token["X-Zoo-Login"], *(digest_id(each).split(":")[1] for each in (OWNER, SUPER))]
    secrets = [*(each.encode() for each in secrets), *(client.password for client in clients)]
    assert not places(shown | written, [form for secret in secrets for form in encodings(secret)])


def test_a_closed_root_hides_the_names_in_the_metrics(server):
    owner = logged_in(server, OWNER)
    for path in (
        f"/{HIDDEN}",
        f"/zookeeper/quota/{HIDDEN}",
        *(f"/zookeeper/quota/{HIDDEN}/zookeeper_{end}" for end in ("limits", "stats")),
    ):
        assert owner.create(path, b"count=9,bytes=99").err == OK
    watch(owner, f"/{HIDDEN}")
    assert {"mntr", "/metrics", "metrics port", "/commands/monitor"} <= places(reports(server, owner.session), [HIDDEN]).keys()
    assert owner.ask(Op.SET_ACL, set_acl_body("/", [*PRIVATE, (READ, "ip", "127.0.0.7")], -1)).err == OK
    watch(owner, f"/{HIDDEN}")
    assert not places(reports(server, owner.session), [HIDDEN])
    assert HIDDEN in command(server, "monitor", headers={"Authorization": f"digest {OWNER}"}).body.decode()
    assert owner.ask(Op.SET_ACL, set_acl_body("/", [(READ, "ip", "127.0.0.1")], -1)).err == OK
    assert HIDDEN in request(server).body.decode()


def test_no_client_controls_a_terminal(server):
    attack, name = "\x1b]0;title\x07\x9b2J\x7f\u202e\u2066\nforged", "/a\u202eb\u2028c"
    client = logged_in(server, f"{attack}:password")
    assert client.create(name, flags=EPHEMERAL, acls=[(ALL, "digest", f"{attack}:hash"), *OPEN]).err == OK
    assert client.create(f"/{attack}").err != OK
    for path in (name, f"/{attack}"):
        watch(client, path)
    other = Client(server)
    assert other.ask(Op.SASL, buffer(digest_md5(other.ask(Op.SASL, buffer(b"")).body[4:], attack, "wrong"))).err != OK
    shown = reports(server, client.session)
    for page in ("/console/api/znode?path=", "/commands/set_trace_mask?traceMask="):
        shown |= {
            page + text: fetch(server, page + quote(text), headers={"X-Zoo-Console": "1"}).body.decode() for text in (name, f"/{attack}")
        }
    assert command(server, "watches_by_path").json()["path_to_session_ids"].keys() == {name, f"/{attack}"}
    assert r"/a\u202eb" in shown["dump"]
    shown |= logs(server)
    assert not {place: found[0] for place, text in shown.items() if (found := UNSAFE.search(text))}
    assert not places(shown, ["\nforged"])
