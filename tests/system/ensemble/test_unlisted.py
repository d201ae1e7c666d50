"""A server that no voter lists gets nothing that an ACL hides. See "Unlisted servers" in the protocol guide."""

import pytest

from tests.system.ensemble.scenario import others
from tests.system.lib.client import OK, Client
from tests.system.lib.frames import ALL, Op, auth_body, digest_id
from tests.system.lib.reconfig import NEW_CONFIG_NO_QUORUM, RECONFIG, body, line
from tests.system.lib.wait import holds_for

pytestmark = pytest.mark.system

SECRET = b"only for payroll"
NEW = 4
RECONFIGURABLE = {"reconfigEnabled": "true", "DigestAuthenticationProvider.superDigest": digest_id("super:secret")}
KINDS = ["zoo", pytest.param("apache", marks=[pytest.mark.apache, pytest.mark.full])]


def hide_secret(member):
    with Client(member) as client:
        assert client.create("/private", SECRET, acls=[(ALL, "digest", digest_id("payroll:password"))]).err == OK


def check_waits(ensemble, leader):
    ensemble.wait("the leader's warning", lambda: "no voter lists has connected" in ensemble[leader].log())
    if ensemble[NEW].kind == "zoo":
        ensemble.wait("it names the cause", lambda: '"wait_cause":"unlisted"' in ensemble[NEW].ask("admp"))
    holds_for("it gets nothing", lambda: not ensemble[NEW].mode() and not ensemble[NEW].has_on_disk(SECRET), 1.0)


def start(new_ensemble, kind="zoo", size=3, **options):
    """Server 4 has a copy of the members' lines, and its own."""
    members = list(range(1, size + 1))
    ensemble = new_ensemble(["zoo"] * 3 + [kind], initial=members, **options)
    return ensemble, ensemble.start(members)


def reconfig(ensemble, leader, credentials, joining=None, leaving=None):
    with Client(ensemble[leader]) as client:
        assert client.ask(Op.AUTH, auth_body("digest", credentials), xid=-4).err == OK
        return client.ask(RECONFIG, body(joining, leaving, None, -1)).err


@pytest.mark.parametrize("kind", KINDS)
def test_it_waits_until_a_voter_lists_it(new_ensemble, kind):
    ensemble, leader = start(new_ensemble, kind)
    hide_secret(ensemble[leader])
    ensemble.edit([NEW], ensemble.ids)
    ensemble.spawn([NEW])
    check_waits(ensemble, leader)

    ensemble.edit(ensemble.ids, ensemble.ids)
    for identity in [*others(ensemble, leader, NEW), leader]:
        ensemble.stop(identity)
        ensemble.start([identity])
        assert ensemble[NEW].has_on_disk(SECRET)


def test_a_voter_with_a_longer_list_need_not_wait_for_the_new_servers(new_ensemble):
    ensemble = new_ensemble(["zoo"] * 5, initial=[1, 2, 3])
    leader = ensemble.start([1, 2, 3])
    hide_secret(ensemble[leader])
    ensemble.stop(leader % 3 + 1)
    ensemble.edit(ensemble.ids, ensemble.ids)
    ensemble.spawn([leader % 3 + 1, 4, 5])
    ensemble.wait("all serve", lambda: all(ensemble.modes().values()))
    assert ensemble.leader() == leader


def test_it_follows_only_while_all_data_is_public(new_ensemble):
    ensemble, leader = start(new_ensemble)
    ensemble.spawn([NEW])
    ensemble.wait("it serves", ensemble[NEW].mode)
    hide_secret(ensemble[leader])
    ensemble.wait("it stops serving", lambda: not ensemble[NEW].mode())
    check_waits(ensemble, leader)


@pytest.mark.parametrize("kind", KINDS)
def test_it_joins_by_reconfig_and_gets_nothing_after_its_removal(new_ensemble, kind):
    ensemble, leader = start(new_ensemble, kind, config=RECONFIGURABLE)
    hide_secret(ensemble[leader])
    ensemble.spawn([NEW])
    check_waits(ensemble, leader)
    assert reconfig(ensemble, leader, b"super:secret", line(ensemble, NEW, "participant")) == OK
    ensemble.wait("it follows", lambda: ensemble[NEW].mode() == "follower")

    seen = ensemble[leader].log_length()
    ensemble.allow_end(NEW)
    assert reconfig(ensemble, leader, b"super:secret", leaving=str(NEW)) == OK
    ensemble.wait("it is dropped", lambda: "no voter lists" in ensemble[leader].log(seen) or not ensemble[NEW].alive())
    assert Client(ensemble[leader]).create("/later", b"after the removal").err == OK
    holds_for("it gets nothing", lambda: not ensemble[NEW].has_on_disk(b"after the removal"), 1.0)


def test_only_an_authorized_reconfig_lets_it_catch_up(new_ensemble):
    """One voter becomes two, so the new one must be synchronized before the change."""
    ensemble, leader = start(new_ensemble, size=1, config=RECONFIGURABLE | {"standaloneEnabled": "false"})
    hide_secret(ensemble[leader])
    ensemble.spawn([NEW])
    joining = line(ensemble, NEW, "participant")
    assert reconfig(ensemble, leader, b"any:password", joining) == NEW_CONFIG_NO_QUORUM
    check_waits(ensemble, leader)
    ensemble.wait("an attempt succeeds", lambda: reconfig(ensemble, leader, b"super:secret", joining) == OK)
    ensemble.wait("it follows", lambda: ensemble[NEW].mode() == "follower")
