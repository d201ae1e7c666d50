"""The variables of the three clouds: their identities, and slips in their values."""

import contextlib
import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.backup.cloud import ACCOUNT, AZURE, AZURE_ENDPOINT, ENTRA, FILES, GOOGLE, KEY, POD, RSA_KEY, S3, SECRET, Cloud
from tests.system.backup.helpers import archiving, is_warned, start_without_store, write
from tests.system.lib import tls
from tests.system.lib.commands import zoo_server
from tests.system.lib.servers import free_port, private_network
from tests.system.lib.wait import wait_for

# The scheme, the variables, and a part of the credentials that the store must then see.
WAYS = {
    "s3-key": ("s3", S3 | KEY | {"AWS_SESSION_TOKEN": SECRET, "AWS_REGION": "north"}, "Credential=key/"),
    "s3-kms": ("s3", S3 | KEY | {"AWS_SERVER_SIDE_ENCRYPTION": "aws:kms", "AWS_SSE_KMS_KEY_ID": "alias/zk"}, "Credential=key/"),
    "s3-pod": ("s3", S3 | POD, "Credential=issued/"),
    "gs-token": ("gs", GOOGLE | {"GOOGLE_BEARER_TOKEN": SECRET}, f"Bearer {SECRET}"),
    "gs-key": ("gs", GOOGLE | {"GOOGLE_SERVICE_ACCOUNT_KEY": ACCOUNT}, "Bearer ey"),
    "gs-file": ("gs", GOOGLE | {"GOOGLE_APPLICATION_CREDENTIALS": "@account"}, "Bearer ey"),
    "gs-pod": ("gs", GOOGLE | {"GCE_METADATA_HOST": "HOST", "GCE_METADATA_IP": "HOST"}, "Bearer issued"),
    "az-key": ("az", AZURE | {"AZURE_STORAGE_ACCOUNT_KEY": SECRET}, "SharedKey account:"),
    "az-cli": ("az", AZURE_ENDPOINT | {"AZURE_STORAGE_ACCOUNT": "account", "AZURE_STORAGE_KEY": SECRET}, "SharedKey account:"),
    "az-sas": ("az", AZURE | {"AZURE_STORAGE_SAS_TOKEN": f"sv=1&sig={SECRET}"}, f"sig={SECRET}"),
    "az-client": ("az", AZURE | ENTRA | {"AZURE_CLIENT_SECRET": SECRET}, "Bearer issued"),
    "az-pod": ("az", AZURE | ENTRA | {"AZURE_FEDERATED_TOKEN_FILE": "@token"}, "Bearer issued"),
    "az-machine": ("az", AZURE | {"IDENTITY_ENDPOINT": "http://HOST/identity", "IDENTITY_HEADER": SECRET}, "Bearer issued"),
}
# `object_store` reads these by itself, so a line break cannot be forgiven.
EXACT = {"GCE_METADATA_HOST", "GCE_METADATA_IP", "IDENTITY_HEADER"}
# These become a part of a header.
HEADERS = {"AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_SSE_KMS_KEY_ID", "GOOGLE_BEARER_TOKEN", "IDENTITY_HEADER"}
NO_ARCHIVE = 3


@pytest.fixture
def cloud(cleanup, tmp_path):
    return cleanup.enter_context(contextlib.closing(Cloud(tmp_path)))


def list_with(scheme, variables):
    """Runs `backup list` with no other variables. Returns its exit code and its error."""
    done = zoo_server("backup", "list", f"{scheme}://bucket/zk", env=variables, errors="replace")
    for secret in SECRET, RSA_KEY[40:80]:
        assert secret not in done.stderr and str(list(secret.encode()))[1:-1] not in done.stderr, done
    return done.returncode, done.stderr


@pytest.mark.parametrize("way", WAYS)
def test_the_store_sees_the_credentials_although_the_values_end_with_a_line_break(cloud, way):
    scheme, variables, credentials = WAYS[way]
    code, said = list_with(scheme, {name: value + "\r\n" * (name not in EXACT) for name, value in cloud.fill(variables).items()})
    assert code == NO_ARCHIVE, said
    assert cloud.seen and all(credentials in request for request in cloud.seen), cloud.seen


def test_an_empty_variable_counts_as_not_set(cloud):
    empty = dict.fromkeys(["AWS_ENDPOINT_URL_S3", "AWS_REGION", "AWS_ACCESS_KEY_ID", "AWS_SERVER_SIDE_ENCRYPTION"], "")
    assert list_with("s3", cloud.fill(S3 | POD) | empty)[0] == NO_ARCHIVE
    assert "Credential=issued/" in cloud.seen[0] and "/us-east-1/" in cloud.seen[0]


def test_variables_without_an_effect_are_not_checked(cloud):
    unused = {"AWS_METADATA_ENDPOINT": "169.254.169.254", "AWS_WEB_IDENTITY_TOKEN_FILE": "/none", "AWS_REGION": "zg:place"}
    (cloud.folder / "line").write_text("a\n")
    others = POD | {"AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": str(cloud.folder / "line"), "AWS_ROLE_ARN": "role"}
    for variables in POD, KEY | others | {"AWS_SECRET_ACCESS_KEY": "gr\u00fcn"}:
        code, said = list_with("s3", cloud.fill(S3 | unused | variables))
        assert code == NO_ARCHIVE and "/zg:place/" in cloud.seen[-1], said
    # These would put the region into a host name.
    for variables in KEY, S3 | {"AWS_WEB_IDENTITY_TOKEN_FILE": "@token", "AWS_ROLE_ARN": "role"}:
        code, said = list_with("s3", cloud.fill(unused | variables))
        assert code == 1 and "AWS_REGION" in said, said


def test_an_error_does_not_repeat_a_secret_from_a_response(cloud):
    cloud.token = SECRET
    for way, name, path, words in [
        ("s3-key", "AWS_ENDPOINT_URL", "echo", "400 Bad Request"),
        ("gs-token", "GOOGLE_BASE_URL", "echo", "400 Bad Request"),
        ("az-sas", "AZURE_STORAGE_ENDPOINT", "echo", "400 Bad Request"),
        ("az-client", "AZURE_AUTHORITY_HOST", "echo", "400 Bad Request"),
        ("az-machine", "IDENTITY_ENDPOINT", "echo", "400 Bad Request"),
        ("s3-pod", "AWS_CONTAINER_CREDENTIALS_FULL_URI", "bare", "invalid type"),
    ]:
        scheme, variables, _ = WAYS[way]
        code, said = list_with(scheme, cloud.fill(variables | {name: f"http://HOST/{path}"}))
        assert code == 1 and words in said, said


def test_a_server_and_its_check_name_an_endpoint_without_a_scheme(cloud, start_server):
    server = start_server()
    write(server)
    server.stop()
    server.keys |= archiving("s3://bucket/zk", interval="10s")
    server.environment = cloud.fill(S3 | KEY | {"AWS_ENDPOINT_URL": "HOST"})
    server.start()
    wait_for("the server warns", lambda: is_warned(server) and "AWS_ENDPOINT_URL must be https://" in server.log())

    def check(*options, **variables):
        done = zoo_server("run", server.config_file, "--check", *options, env=server.environment | cloud.fill(variables))
        return done.returncode, done.stdout + done.stderr

    for (code, said), wanted_code, words in [
        (check(), 1, "AWS_ENDPOINT_URL must be https://"),
        (check("-Dzoo.backup.store="), 0, "backup      off"),
        (check(**S3), 0, "s3://bucket/zk can be read, and holds no archive yet; writing was not tried"),
        (check(f"-Dzoo.backup.store={cloud.folder}"), 1, "this is not an archive"),
        (check(f"-Dzoo.backup.store={cloud.folder}/a/b"), 0, "/a/b does not exist yet; creating it was not tried"),
    ]:
        assert code == wanted_code and words in said, said


def test_status_with_a_configuration_finds_the_warning_without_mntr(new_server):
    keys = {"4lw.commands.whitelist": "srvr", "admin.enableServer": "true", "admin.serverPort": free_port()}
    server = start_without_store(new_server(archiving("s3://bucket/zk") | keys, environment={"AWS_ENDPOINT_URL": "a"}))
    write(server)

    def is_degraded():
        done = zoo_server("status", "--config", server.config_file)
        return done.returncode == 1 and "the backup is late or fails" in done.stdout

    wait_for("status shows the warning", is_degraded)


@pytest.mark.full
@pytest.mark.parametrize("way", WAYS)
def test_an_error_names_the_variable(cloud, tmp_path, way):
    scheme, pattern, _ = WAYS[way]
    variables = cloud.fill(pattern)
    for content, name in [(b"", "empty"), (b"\xff", "binary"), (json.dumps(ACCOUNT).encode(), "quoted"), (b"a\n", "line")]:
        (tmp_path / name).write_bytes(content)
    changes = [{"private_key": RSA_KEY.replace("\n", other)} for other in ("\\n", " ")] + [{"disable_oauth": SECRET}]
    keys = {f"key{index}": json.dumps(json.loads(ACCOUNT) | change) for index, change in enumerate([*changes, {"gcs_base_url": "a b"}])}
    for name, content in [*keys.items(), ("marked", "\ufeffa")]:
        (tmp_path / name).write_text(content)
    for name, value in variables.items():
        slips = [value + "\udcff", value[:2] + "\n" + value[2:]]
        if "://" in pattern[name][:8]:
            slips += [value.removeprefix("http://"), "http://", f"{value}?sig={SECRET}", f"http://a:{SECRET}@127.0.0.1", "http://a:99999"]
        if name in HEADERS:
            slips += ["\ufeff" + value, value + "\u200b"]
        if name in EXACT:
            slips += ["", value + "\n"]
        if pattern[name] in FILES:
            slips += [FILES[pattern[name]], str(tmp_path / "empty"), str(tmp_path / "binary")]
        slips += {
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": [str(tmp_path / "line"), str(tmp_path / "marked")],
            "GOOGLE_SERVICE_ACCOUNT_KEY": [json.dumps(ACCOUNT), "{}", "/key.json", *keys.values()],
            "GOOGLE_APPLICATION_CREDENTIALS": [str(tmp_path / file) for file in ("quoted", *keys)],
            "GCE_METADATA_HOST": [f"http://{value}"],
            "AZURE_STORAGE_ACCOUNT_KEY": ["no base64"],
            "AZURE_STORAGE_ACCOUNT_NAME": ["", "https://account"],
        }.get(name, ["", "false"] if name.endswith("ALLOW_HTTP") else [])
        for slip in slips:
            code, said = list_with(scheme, variables | {name: slip})
            assert code == 1 and name in said, (name, slip, said)


@pytest.mark.full
def test_an_error_names_the_file_of_the_certificate_authorities(cloud):
    for slip in "", tls.store("ca.pem") + "\n", "\udcff":
        code, said = list_with("s3", cloud.fill(KEY | {"AWS_ENDPOINT_URL": "https://HOST", "SSL_CERT_FILE": slip}))
        assert code == 1 and "SSL_CERT_FILE" in said, said


@pytest.mark.full
@pytest.mark.namespaces
def test_no_empty_variable_causes_a_panic(tmp_path):
    """Without the variable, a request may go to the real cloud. So this runs where no packet can leave."""
    with private_network(), contextlib.closing(Cloud(tmp_path)) as cloud, ThreadPoolExecutor(16) as pool:

        def both(scheme, variables, name):
            without = {other: value for other, value in variables.items() if other != name}
            return name, list_with(scheme, variables | {name: ""})[0], list_with(scheme, without)[0]

        runs = [pool.submit(both, scheme, cloud.fill(way), name) for scheme, way, _ in WAYS.values() for name in way.keys() - EXACT]
        for name, empty, unset in (run.result() for run in runs):
            assert empty == unset, name
