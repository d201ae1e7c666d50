"""The passwords of the JAAS file change without a restart."""

import pytest

from tests.system.admin.test_console import login, outcome, wait_started
from tests.system.clients.credentials import sasl_keys
from tests.system.ensemble.test_sasl import MODULE, step_keys
from tests.system.lib.commands import status, zoo_server
from tests.system.lib.wait import wait_for
from tests.system.lib.web import admin_keys

pytestmark = pytest.mark.system


def section(name, **options):
    return f"{name} {{ {MODULE} {' '.join(f'{key}="{value}"' for key, value in options.items())}; }};\n"


def logs_in(server, password):
    return zoo_server("shell", "--server", server.address, "--auth", f"sasl:app:{password}", "whoami").returncode == 0


def test_a_replaced_password_stops_working(start_server, tmp_path):
    server = start_server(sasl_keys(tmp_path, section("Server", user_app="leaked", user_bob="same")) | admin_keys())
    wait_started(server)
    leaked, kept = login(server, "sasl", "app", "leaked"), login(server, "sasl", "bob", "same")
    assert logs_in(server, "leaked") and outcome(server, headers=leaked) == "OK"

    sasl_keys(tmp_path, section("Server", user_app="fresh", user_bob="same"))
    wait_for("the reload", lambda: "reloaded passwords" in server.log())
    assert logs_in(server, "fresh") and not logs_in(server, "leaked")
    assert outcome(server, headers=leaked) != "OK" and outcome(server, headers=kept) == "OK"

    sasl_keys(tmp_path, section("Server", user_app="hunter2")[:-6])
    wait_for("the warning", lambda: "reload_refused" in str(status(server.address)))
    assert logs_in(server, "fresh") and "hunter2" not in server.log()


def test_the_members_change_their_password_without_an_election(new_ensemble, tmp_path):
    def jaas(user, **users):
        return section("QuorumServer", **users) + section("QuorumLearner", username=user, password=users[f"user_{user}"])

    ensemble = new_ensemble(config=step_keys(3) | sasl_keys(tmp_path, jaas("old", user_old="a")))
    leader = ensemble.start()
    term = ensemble.term()
    sasl_keys(tmp_path, jaas("new", user_new="b"))
    ensemble.wait("the reload", lambda: all("reloaded passwords" in member.log() for member in ensemble.members.values()))
    # It knows only the new password.
    ensemble.kill(leader % 3 + 1)
    ensemble.start([leader % 3 + 1])
    assert ensemble.term() == term
