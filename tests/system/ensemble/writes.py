"""For tests in which an operator replaces data. They cannot use `load`, because its checks allow only one timeline.

Each write is an empty znode below the root, so a set of names describes a member's tree.
"""

from contextlib import closing, suppress

from tests.system.lib.client import NODE_EXISTS, OK, Client, Gone, Refused
from tests.system.lib.frames import OPEN, Op, create_body
from tests.system.lib.wait import holds_for

DAY_MS = 86_400_000
# Short ticks with generous limits. No session expires, so only the test writes records.
QUICK = {"tickTime": 200, "initLimit": 25, "syncLimit": 25, "minSessionTimeout": DAY_MS, "maxSessionTimeout": DAY_MS}
# Longer than any pause that the election takes on purpose. An empty member waits 2 s in a new ensemble.
WATCH_SECONDS = 3.0


def with_client(ensemble, identity, use):
    """Returns `use(client)` for a client of this member. It retries, because an election closes connections."""

    def attempt():
        with suppress(Gone, Refused):
            client = Client(ensemble[identity], connect_seconds=5.0, answer_seconds=10.0)
            with closing(client.socket):
                return [use(client)]

    return ensemble.wait(f"server {identity} answers a client", attempt)[0]


def write(ensemble, identity, prefix, count=3):
    """Creates znodes through this member, and returns their names."""
    names = {f"{prefix}-{number}" for number in range(count)}
    bodies = [create_body(f"/{name}", b"", OPEN, 0) for name in sorted(names)]
    responses = with_client(ensemble, identity, lambda client: client.ask_all(Op.CREATE, bodies))
    assert {response.err for response in responses} <= {OK, NODE_EXISTS}
    ensemble.note(f"wrote {count} x {prefix} through server {identity}")
    return names


def read_names(client):
    client.sync()
    return set(client.children("/")) - {"zookeeper"}


def check_serve(ensemble, ids, names):
    """Checks that these members serve exactly these znodes, and accept a write. Returns the names with that write."""
    for identity in ids:
        assert with_client(ensemble, identity, read_names) == names, f"the znodes of server {identity}"
        ensemble[identity].check_no_panic()
    return names | write(ensemble, min(ids), f"check-{ensemble.sequence()}", 1)


def check_serve_and_store(ensemble, ids, names):
    """Like `check_serve`, for a first member that must survive alone. A write needs only a quorum, and `sync` needs no disk."""
    [last] = check_serve(ensemble, ids, names) - names
    ensemble.wait(f"server {min(ids)} has {last} on its disk", lambda: ensemble[min(ids)].has_on_disk(f"/{last}".encode()))
    return names | {last}


def check_wait(ensemble, ids, seconds=WATCH_SECONDS):
    """Checks that these members run and do not serve, and that they say why."""
    wait_listening(ensemble, ids)
    holds_for(f"the servers {sorted(ids)} wait", lambda: all(ensemble[each].alive() and not ensemble[each].mode() for each in ids), seconds)
    ensemble.wait(f"the servers {sorted(ids)} say why", lambda: all("zk_wait_remedy" in ensemble[each].figures() for each in ids))


def wait_listening(ensemble, ids):
    def is_done(each):
        return ensemble[each].ask("ruok") or each in ensemble.may_end and not ensemble[each].alive()

    ensemble.wait(f"the servers {sorted(ids)} listen", lambda: all(map(is_done, ids)))


def wait_diverged(ensemble, identity):
    member = ensemble[identity]
    ensemble.wait(f"server {identity} diverges", lambda: member.trust() == "diverged" or member.mode())
    assert not member.mode(), f"server {identity} serves, although its history is not the leader's"
    ensemble.wait(f"server {identity} logs it", lambda: "this member has diverged" in member.log(member.log_start))


def start_in_turn(ensemble, ids):
    """Starts each member when the one before it listens, so the first takes part in every election."""
    for identity in ids:
        ensemble.spawn([identity])
        wait_listening(ensemble, [identity])


def new_epochs(ensemble, count):
    """Restarts all running members this many times."""
    ids = ensemble.running()
    for _ in range(count):
        ensemble.shut_down(*ids)
        ensemble.start(ids)
