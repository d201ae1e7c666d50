"""Bash runs java.env. Its flags apply or the server refuses to start, and its author gains no rights."""

import os
import tempfile
from pathlib import Path

import pytest

from tests.system.lib.commands import zoo_server
from tests.system.lib.wait import wait_for

SETS = 'SERVER_JVMFLAGS="$SERVER_JVMFLAGS -Dzookeeper.admin.serverAddress=127.0.0.1"'
USER, OTHER, NOBODY = 54321, 54322, 65534


@pytest.fixture
def conf():
    """A folder with a zoo.cfg. Unlike `tmp_path`, other users can reach it."""
    with tempfile.TemporaryDirectory(dir="/tmp") as top:
        os.chmod(top, 0o755)
        folder = Path(top, "my conf")
        folder.mkdir()
        (folder / "zoo.cfg").write_text(f"dataDir={top}/data\nclientPort=2181\n")
        (folder / "more").write_text(f"{SETS}\nfalse\n")
        (folder / "broken").write_text(f"PASSWORD=hunter2 )\n{SETS}\n")
        (folder / "broken later").write_text(f"true\nPASSWORD=hunter2 )\n{SETS}\n")
        yield folder


def check(conf, script=None, path=os.environ["PATH"], **options):
    if script is not None:
        (conf / "java.env").write_text(f"{script}\n")
    done = zoo_server("run", "zoo.cfg", "--check", cwd=conf, env={"PATH": path, "SECRET": "hunter2"}, **options)
    assert "hunter2" not in done.stdout + done.stderr, done
    return done


def applies(done):
    return done.returncode == 0 and "127.0.0.1:8080" in done.stdout


def is_refused(done, reason):
    return done.returncode == 2 and reason in done.stderr


def test_flags_apply(conf):
    for script in [
        f". /etc/profile\n{SETS}",
        '[ -n "$SECRET" ] && . "$ZOOCFGDIR/more"',
        'f() { source "$(dirname "$BASH_SOURCE")/more"; }; f',
        f". /missing || true\n. /missing 2>/dev/null\n{SETS}\n[ -f /missing ] && . /missing",
        f"set -euxo pipefail\nSERVER_JVMFLAGS=\n{SETS}\nPASSWORD=hunter2",
        f"declare {SETS}\nreturn 1\nSERVER_JVMFLAGS=",
        f"echo hunter2; trap 'echo bye' EXIT; exec 3>&1 >/dev/null; cd /; read -r line; PATH= IFS=x; {SETS}",
        f"JAVA_HOME=$(missing-java 2>/dev/null)\n{SETS}",
        f'[ "$1" = start ] && {SETS}',
    ]:
        assert applies(done := check(conf, script)), (script, done)
    assert "printed errors" not in done.stderr
    assert applies(done := check(conf, f"ls /hunter2\n{SETS}")) and "printed errors" in done.stderr, done


def test_a_script_that_may_lose_flags_is_refused(conf):
    for script, reason in [
        ("exit 0", "ends the shell"),
        ("exec true", "ends the shell"),
        ("set -e; false", "ends the shell"),
        ("PASSWORD=hunter2 )", "syntax error"),
        ('true\n[ -f "$ZOOCFGDIR/broken" ] && . "$ZOOCFGDIR/broken"', "java.env:2: loads"),
        ("source $UNSET/missing", "java.env:1: loads"),
        ('. "$ZOOCFGDIR/broken later"', "java.env:1: loads"),
        ("hunter2", "java.env:1: bash cannot run"),
        ('JVMFLAGS="$(cat /missing)"', "java.env:1: takes flags from a command"),
        ("JVMFLAGS=-Dzookeeper.clientPortAddress=$(false)", "java.env:1: takes flags from a command"),
    ]:
        assert is_refused(done := check(conf, f"{script}\n{SETS}"), reason), (script, done)
    (conf / "zookeeper-env.sh").write_text("exit")
    assert is_refused(check(conf, SETS), "zookeeper-env.sh")


def test_a_flag_that_does_not_arrive_is_named(conf):
    flag, lost = "-Dzookeeper.admin.serverAddress=127.0.0.1", "admin.serverAddress: this flag does not reach the server"
    for script in [
        f"if false; then\n  echo done\n  {SETS}\nfi",
        f"case a in\n  b) {SETS} ;;\nesac",
        f'false &&\n  JVMFLAGS="-Xmx1g \\\n  {flag}"',
        f"unused() {{\n  {SETS}\n}}",
        f"JVMFLAGS=-Xmx1g\nJVMFLAGS=${{JVMFLAGS:-{flag}}}",
        f"OWN={flag}\nif false; then JVMFLAGS=$OWN; fi",
        f"true && return\n{SETS}",
    ]:
        assert (done := check(conf, script)).returncode == 0 and lost in done.stderr, (script, done)
    for before in "A=${A:-1}", "if true; then :; fi", "f() { :; }", "true && true", "echo wait for it # it's", f"CLIENT_JVMFLAGS={flag}":
        assert is_refused(done := check(conf, f"{before}\n{SETS}\nSERVER_JVMFLAGS="), lost), (before, done)
    assert "java.security.manager: this flag does not" in check(conf, "UNUSED=-Djava.security.manager").stderr
    assert "does not reach" not in check(conf, 'CLIENT_JVMFLAGS="-Da.b=$PWD -Dc.d=\u00e4"\nJVMFLAGS=-De.f="1"').stderr


def test_only_a_script_needs_bash(conf):
    assert check(conf, path="/missing").returncode == 0
    assert is_refused(check(conf, SETS, path="/missing"), "install bash")


def test_a_background_job_ends(conf):
    def has_ended():
        try:
            return not Path("/proc", job, "cmdline").read_bytes()
        except OSError:
            return True

    assert applies(check(conf, f"sleep 600 &\necho $! >job\n{SETS}"))
    job = (conf / "job").read_text().strip()
    wait_for("the job ends", has_ended)


def link_through_a_folder_of_the_user(script):
    folder = script.with_name("links")
    folder.mkdir()
    (folder / "link").symlink_to(script.rename(script.with_name("real")))
    script.symlink_to("links/link")
    os.chown(folder, USER, 0)


@pytest.mark.root
@pytest.mark.parametrize(
    ("share", "user", "group"),
    [
        (lambda script: os.chown(script, USER, 0), USER, NOBODY),
        (lambda script: os.chown(script.parent.parent, USER, 0), USER, NOBODY),
        (link_through_a_folder_of_the_user, USER, NOBODY),
        (lambda script: (os.chown(script.parent, 0, USER), script.parent.chmod(0o770)), NOBODY, USER),
        (lambda script: script.chmod(0o666), NOBODY, NOBODY),
    ],
    ids=["owner", "folder", "link", "group", "everybody"],
)
def test_a_script_that_others_can_change_gets_nothing_of_root(conf, share, user, group):
    with open(conf / "zoo.cfg") as file:
        has_own_session = "$(cut -d ' ' -f 6 /proc/$$/stat) == $$"
        # Bash has descriptors of its own, and one of them may have the same number.
        lacks_the_file = f"-L /proc/$$/fd/0 && ! /proc/$$/fd/{file.fileno()} -ef '{file.name}'"
        has_nothing = f"-z $SECRET && {lacks_the_file} && {has_own_session}"
        (conf / "java.env").write_text(f"[[ $(id -ru):$(id -G) == {user}:{group} && {has_nothing} ]] && {SETS}")
        share(conf / "java.env")
        done = check(conf, pass_fds=[file.fileno()], extra_groups=[OTHER])
    assert applies(done) and f"ran as user {user}" in done.stderr, done


@pytest.mark.root
def test_unreadable_and_unsafe_scripts_are_refused(conf):
    script = conf / "java.env"
    os.chown(conf, USER, 0)
    (conf / "more").chmod(0o600)
    assert is_refused(check(conf, '. "$ZOOCFGDIR/more"'), f"loads a file that cannot be read as user {USER}")
    script.chmod(0o600)
    assert is_refused(check(conf, SETS), "cannot be read")
    os.chown(script, OTHER, 0)
    assert is_refused(check(conf), "can both change it")
    os.chown(conf, 0, 0)
    conf.chmod(0o1777)
    assert is_refused(check(conf), "shared folder")
