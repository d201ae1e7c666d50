"""Follows "Turn on TLS" in the guide, and then uses and attacks the result."""

import re

import pytest

from tests.system import ROOT
from tests.system.admin.test_prometheus import PROGRAMS
from tests.system.guides.test_guides import read, run_examples

pytestmark = [pytest.mark.curl, pytest.mark.openssl, pytest.mark.xdist_group("default_ports")]

PAGE = read("src/guide/operate/tls.md")
# The attack needs the first CA, with its revoked certificate. test_guides.py runs the whole page.
STEPS = PAGE[: PAGE.index("\n## Replace the CA\n")]

# Asks each member for its data as an unlisted observer, and sends it a vote. Only a member's certificate gets an answer.
ATTACK = """
import socket, ssl, struct

def answer(certificate, port, message):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(certificate)
    try:
        with context.wrap_socket(socket.create_connection(("127.0.0.1", port), 10)) as connection:
            connection.sendall(message)
            return connection.recv(65536)
    except OSError:
        return b""

# With these capabilities, the leader answers that the server is unlisted.
observer = struct.pack(">iqiqiq4sii", 16, 0, 28, 77, 0x10000, 0, b"zooc", 0x1A7, -1)
vote = struct.pack(">qqi", -65536, 77, 11) + b"127.0.0.1:1" + struct.pack(">iiqqqqi", 40, 0, 77, 0, 1, 0, 1)
for ports, message in (((2881, 2882, 2883), observer), ((3881, 3882, 3883), vote)):
    assert any(answer("members/zk2/member.pem", port, message) for port in ports), "the probe does not work"
    for stranger in ("clients/admin/member.pem", "clients/server/member.pem", "revoked.pem"):
        assert not any(answer(stranger, port, message) for port in ports), stranger
"""

AFTERWARDS = f"""
```sh
clients=localhost:2281,localhost:2282,localhost:2283
for n in 1 2 3; do zoo-server shell $admin --server localhost:228$n version; done
script="{ROOT}/src/deploy/bin/zkServer.sh"
leader=$(for n in 1 2 3; do bash "$script" --config $PWD/zk$n status | grep -q 'Mode: leader' && echo $n; done; true)
kill -9 "$(cat zk$leader/data/zoo-1/.zoo-server.lock)"
until zoo-server shell $admin --wait-for-connection --server $clients create /app first; do sleep 0.2; done
zoo-server run zk$leader/zoo.cfg &
zoo-server status $admin --wait
zoo-server status $admin --server localhost:8081,localhost:8082,localhost:8083
zoo-server transfer $admin --to-member $leader  # prints: leader
zoo-server status $admin --wait
zoo-server bench get $admin --server $clients --connections 3 --duration 1s --warm-up 0s --quiet
zoo-server top $admin --once  # prints: x509:CN=admin
zoo-server limit x509:CN=prometheus $admin --requests 5 --force
if zoo-server limit x509:CN=admin ${{admin/admin/prometheus}} --requests 5; then false; fi
zoo-server backup create zk1/zoo.cfg --to "$PWD/archive"
zoo-server shell $admin --server $clients delete /app
zoo-server backup extract "$PWD/archive" /app --server $clients $admin
export CLIENT_JVMFLAGS="-Dzookeeper.client.secure=true -Dzookeeper.ssl.trustStore.location=clients/ca.pem"
CLIENT_JVMFLAGS+=" -Dzookeeper.ssl.keyStore.location=clients/admin/member.pem"
zoo-server shell --server $clients get /app  # prints: first
curl -fsS $admin https://localhost:8081/  # prints: html
for n in 1 2 3; do
    until curl -fsS $admin https://localhost:808$n/console/api/overview | grep -o '"console":"http' | wc -l | grep -x 2; do sleep 0.2; done
done
curl -fsS $admin https://localhost:8081/commands/dump  # prints: expiry_time_to_session_ids
for stranger in "" "--cert clients/alice/member.pem" "--cert members/zk1/member.pem"; do
    if curl -fsS --cacert clients/ca.pem $stranger https://localhost:8081/metrics; then false; fi
done
```
```python
{ATTACK}
```
"""

KEEPS_OLD_KEY = STEPS.replace("zoo-server certs zk1 zk2 zk3", "cp members/zk1/member.pem revoked.pem\nzoo-server certs zk1 zk2 zk3")


def test_every_command_works_after_the_guide_and_no_client_joins(tmp_path):
    run_examples(KEEPS_OLD_KEY + AFTERWARDS, tmp_path)


def below(heading, language):
    """The first block of this language below the heading."""
    return re.search(rf"(?ms)^## {heading}$.*?^```{language}\n(.*?)^```$", PAGE)[1]


def test_the_lines_for_real_machines_work(tmp_path):
    """The page's example has its own paths. These are the lines that an operator copies, on a member and on a standalone server."""
    members = below("TLS between servers", "properties")
    clients = below("Enable TLS for clients", "properties") + below("HTTPS on the admin port", "properties")
    run_examples(
        f"""
```sh
{below("Create certificates", "sh")}
diff members/zoo.cfg - <<END
{members}END
cp -r clients/server client-tls
cat >standalone.cfg <<END
dataDir=standalone
{clients.replace("/etc/zookeeper", "$PWD")}END
zoo-server run standalone.cfg &
zoo-server shell --server localhost:2281 --cacert clients/alice/ca.pem --cert clients/alice/member.pem --wait-for-connection whoami >id
grep -w CN=alice id
zoo-server certs 127.0.0.1 zk2.example.com zk3.example.com,10.0.0.3 --install-dir "$PWD/tls"
cp -r certs/127.0.0.1 tls
mkdir data && echo 1 >data/myid
printf '%s\\n' dataDir=data initLimit=10 syncLimit=5 server.1=127.0.0.1:2888:3888 >zoo.cfg
printf '%s\\n' server.2=zk2.example.com:2888:3888 server.3=zk3.example.com:2888:3888 >>zoo.cfg
cat certs/zoo.cfg - >>zoo.cfg <<END
{clients.replace("/etc/zookeeper", "$PWD")}END
zoo-server run zoo.cfg --check  # prints: valid
zoo-server run zoo.cfg --check | {{ ! grep unprotected; }}
```
""",
        tmp_path,
    )


@pytest.mark.full
@pytest.mark.prometheus
def test_prometheus_scrapes_with_the_guides_lines(tmp_path):
    lines = re.search(r"(?ms)^```yaml\n(.*?)^```$", STEPS)[1]
    run_examples(
        STEPS
        + f"""
```sh
cat >prometheus.yml <<END
global: {{scrape_interval: 1s}}
{lines}END
{PROGRAMS}/prometheus --config.file=prometheus.yml --storage.tsdb.path=series --web.listen-address=127.0.0.1:9090 &
until curl -s 'http://127.0.0.1:9090/api/v1/query?query=count(zoo_voters)' | grep -F '"3"'; do sleep 0.5; done
```
""",
        tmp_path,
    )
