"""One connect string serves all commands, because a client port tells where its admin port is."""

import json
import os
import socket
import socketserver
import threading

import pytest

from tests.system.lib.client import OK, Client
from tests.system.lib.commands import status, zoo_server
from tests.system.lib.servers import private_network


@pytest.mark.system
@pytest.mark.namespaces
def test_three_members_with_default_ports_on_one_host(new_ensemble, cleanup):
    cleanup.enter_context(private_network())
    cleanup.enter_context(socket.create_server(("127.0.0.1", 8080)))
    defaults = {"admin.enableServer": None, "4lw.commands.whitelist": None}
    ensemble = new_ensemble(config=defaults | {"tickTime": 4000, "zoo.failover": "4s", "fsync.warningthresholdms": 600_000})
    ensemble.spawn()  # `start` would need mntr
    ensemble.wait("all serve", lambda: all(ensemble.modes().values()))
    leader, members = ensemble.leader(), ensemble.members.values()
    assert Client(ensemble[leader]).create("/app").err == OK
    environment = os.environ | {"ZOO_CONNECT": ",".join(f"localhost:{member.port}" for member in members) + "/app"}

    def run(line, code=0):
        done = zoo_server(*line.split(), env=environment)
        assert done.returncode == code, done
        return done.stderr if code else done.stdout

    ensemble.wait("admin ports on loopback", lambda: all('"127.0.0.1:' in member.ask("admp") for member in members))
    assert [server["leader"] for server in json.loads(run("status --wait 1m --json"))["servers"]] == [leader] * 3
    run("bench get --keys 1k --connections 3 --prepare-only")
    assert run("shell ls /") == "[bench]\n"
    top = json.loads(run("top --last 1m --json"))
    assert (top["servers"], top["clients"][0]["client"]) == ([1, 2, 3], "ip:127.0.0.1"), top
    run(run("transfer", code=1).split("run: zoo-server ")[1])
    assert all(Client(member).sync() == OK for member in members)
    assert run("limit ip:127.0.0.1 --requests 1.5k").count("is limited to 1500") == 3
    said = run("transfer")
    assert ensemble.wait("a leader", ensemble.leader) != leader and f"server {ensemble.leader()} leads" in said


def test_the_admin_port_of_another_server_is_not_used(start_admin, cleanup):
    """A server in a container names a port that belongs to another server on the host."""
    other = start_admin()
    told = json.loads(other.four_letters("admp")) | {"process": "1"}
    told["health"]["io"] = "its own"
    answers = {b"srvr": other.four_letters("srvr"), b"admp": json.dumps(told)}

    def answer(connection, *_):
        connection.sendall(answers.get(connection.recv(100)[:4], "").encode())

    mapped = cleanup.enter_context(socketserver.TCPServer(("127.0.0.1", 0), answer))
    threading.Thread(target=mapped.serve_forever, args=[0.05]).start()
    cleanup.callback(mapped.shutdown)
    address = f"127.0.0.1:{mapped.server_address[1]}"
    done = zoo_server("limit", "ip:10.0.0.7", "--requests", "1", "--force", "--server", address)
    assert done.returncode == 1 and "another server answers there" in done.stderr, done
    assert status(address)["servers"][0]["io"] == "its own"
