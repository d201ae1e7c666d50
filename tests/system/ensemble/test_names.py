"""The members know each other by name, as in containers."""

import glob
import re

from tests.system.ensemble.scenario import scenario
from tests.system.lib import dns, reconfig

WILDCARD = re.compile(r"^server\.(\d+)=(?:0\.0\.0\.0|\[[0:]+\]):", re.MULTILINE)


def restart_leader(ensemble, load):
    leader = ensemble.leader()
    ensemble.kill(leader)
    ensemble.wait_leader(but=[leader, None])
    ensemble.start([leader])
    load.progress()


@scenario(full="ZZZz", only_ours=True, network="pods")
def test_dns_outage(ensemble, load):
    """DNS denies the names, fails or hangs: the members elect leaders, and restarted members rejoin"""
    for failure in (dns.NXDOMAIN, dns.SERVFAIL, dns.SILENT):
        ensemble.note(f"DNS: {failure}")
        ensemble.network.dns.failure = failure
        restart_leader(ensemble, load)
        assert failure in ensemble.network.dns.suffered, "nobody has asked for a name"


@scenario("ZZZ", only_ours=True, network="pods")
def test_dns_outdated(ensemble, load):
    """Members restart with new addresses while DNS returns the old ones: they rejoin, and can lead"""
    # The member with the lowest id needs the others to dial back.
    for identity in (1, 3):
        ensemble.network.publish(1)
        ensemble.stop(identity)
        ensemble.move(identity)
        ensemble.start([identity])
        load.progress()
    # Without writes, the highest id wins.
    load.hold()
    while (leader := ensemble.leader()) != 3:
        ensemble.stop(leader)
        ensemble.wait_leader(but=[leader, None])
        ensemble.start([leader])
    load.go_on()


@scenario(full="ZZZ", only_ours=True, network="pods")
def test_dns_late(ensemble, load):
    """A member starts before DNS has its new address, and has no other source for it: it waits, and then joins"""
    member, network = ensemble[1], ensemble.network
    ensemble.stop(1)
    ensemble.move(1)
    network.nameless.add(1)

    def retries(reason):
        ensemble.wait(f"the member retries because of {reason!r}", lambda: member.log(member.log_start).count(reason) >= 2)

    ensemble.spawn([1])
    retries("no such address")
    del network.dns.records[network.host_name(1)]
    retries("cannot listen")
    network.publish(1)
    ensemble.wait_settled()
    load.progress()


@scenario(full="ZZZ", network="wildcards")
def test_wildcard(ensemble, load):
    """Each member has a wildcard as its own host: nobody warns that the member lists differ"""
    restart_leader(ensemble, load)
    for member in ensemble.members.values():
        assert "member list differs" not in member.log(), f"{member.name} has warned about a wildcard"


# Server 3 is the first leader.
@scenario("ZZZ", full="AAZ ZZA", network="wildcards", config=reconfig.CONFIG, start=(2, 3))
def test_wildcard_reconfig(ensemble, load):
    """The same with reconfigEnabled, where all adopt the leader's lines: no member gets another's wildcard"""
    ensemble.start([1])
    restart_leader(ensemble, load)
    for identity, member in ensemble.members.items():
        texts = [ensemble.wait("the configuration", lambda: reconfig.shown(ensemble, identity))]
        for name in glob.glob(f"{member.config_file}.dynamic.*"):
            with open(name) as file:
                texts.append(file.read())
        assert len(texts) >= 2
        assert set(WILDCARD.findall("\n".join(texts))) <= {str(identity)}, texts
