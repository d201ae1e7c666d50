"""Attacks by clients, and by unknown servers on the ensemble's ports. No attack may harm other clients.

    tests/py hostile                   all attacks
    tests/py hostile quota watches     those whose names contain one of the words
    tests/py hostile --once ...        does not repeat attacks that fail
    tests/py hostile --list

A failed attack is repeated on a new server, and counts as failed only if all three attempts fail. For environment
variables, see tests/lib/servers.py.
"""

import os
import sys
import time
import traceback

from tests.hostile import arena as arenas
# Importing these modules registers their attacks, in this order.
from tests.hostile import costly_requests, sessions, connections, peers, admin_port  # noqa: F401

ATTEMPTS = 3


class Grounds:
    """The current arena. Only one exists at a time, because the machine is small."""

    def __init__(self):
        self.arena = None

    def enter(self, kind):
        if type(self.arena) is not kind or self.arena.is_spent:
            self.leave()
            self.arena = kind()
        return self.arena

    def leave(self):
        if self.arena:
            self.arena.close()
        self.arena = None


def attempt(grounds, kind, function):
    """Returns None, or the harm that was done and the servers' last log lines."""
    try:
        arena = grounds.enter(kind)
        arena.figures.clear()
        function(arena)
        arena.check_unharmed()
        return None
    except arenas.Harm as problem:
        harm = str(problem)
    except Exception:  # an attack may fail in any way; the others still run
        harm = "".join(traceback.format_exc(limit=-3).splitlines(keepends=True)[1:])
    said = grounds.arena.last_words() if grounds.arena else ""
    grounds.leave()
    return harm + said


def main():
    words = sys.argv[1:]
    if words == ["--list"]:
        for name, _, function in arenas.ATTACKS:
            print(f"{name:36} {function.__doc__.splitlines()[0]}")
        return 0
    attempts = 1 if "--once" in words else ATTEMPTS
    words = [word for word in words if word != "--once"]
    chosen = [attack for attack in arenas.ATTACKS if not words or any(word in attack[0] for word in words)]
    if not chosen:
        print(f"no attack has one of {words} in its name; --list names them", file=sys.stderr)
        return 2
    grounds, failed, worst = Grounds(), [], (0.0, "none")
    # The first server creates the threads that start all later servers, so start it now, at full priority. The
    # attackers' own computation must not delay the servers.
    grounds.enter(chosen[0][1])
    os.nice(5)
    start = time.monotonic()
    for name, kind, function in chosen:
        begin = time.monotonic()
        for number in range(attempts):
            harm = attempt(grounds, kind, function)
            if harm is None:
                break
            print(f"    {name}, attempt {number + 1}: {harm}", flush=True)
        delay = ""
        if harm is None and grounds.arena.figures:
            longest = max(grounds.arena.figures)
            worst = max(worst, (longest[0], name))
            delay = f", {longest[1]} of others {longest[3] * 1000:.1f} ms, before {longest[2] * 1000:.1f} ms"
        if harm is not None:
            failed.append(name)
        print(f"{name:36} {'FAILED' if harm else 'ok'} ({time.monotonic() - begin:.1f} s{delay})", flush=True)
    grounds.leave()
    print(f"FIGURE hostile: {len(chosen)} attacks in {time.monotonic() - start:.0f} s; "
          f"longest delay of others {worst[0] * 1000:.0f} ms ({worst[1]})")
    if failed:
        print(f"failed: {' '.join(failed)}")
    print(f"{len(chosen) - len(failed)} passed, {len(failed)} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
