"""Apache's digests depend on the default charset of its JVM."""

import pytest

from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server


@pytest.mark.apache
def test_names_that_apache_has_hashed_as_ascii_are_sound(start_server):
    apache = start_server(kind="apache", jvm_flags=["-Dfile.encoding=US-ASCII"])
    with Client(apache) as client:
        for path in "/größe", "/größe/a", "/größe/日本":
            assert client.create(path, b"one").err == OK
        assert client.set("/größe", b"longer").err == client.delete("/größe/a") == OK
    apache.kill()
    done = zoo_server("import", apache.config_file, "--check")
    assert done.returncode == 0 and "DIFFERS" not in done.stdout, done
