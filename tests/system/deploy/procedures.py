"""Runs the guides' commands for the Helm chart on a `Release`, and gives it an archive."""

import re
from pathlib import Path

from tests.system import ROOT
from tests.system.deploy import image
from tests.system.deploy.node import CHART
from tests.system.deploy.release import WAIT_SECONDS_MAX

STORE = "/backup/zk"


def blocks(page, heading, language="sh"):
    """The code below this heading, up to the next one."""
    text = Path(ROOT, "src/guide", page).read_text().partition(f"# {heading}\n")[2]
    found = re.findall(rf"(?ms)^```{language}\n(.*?)^```$", re.split(r"(?m)^##", text)[0])
    assert found, f"{page} has no such code below {heading}"
    return found


def follow(release, page, heading, at=None, values=()):
    """Runs the commands below this heading. `at` is the time to restore, and `values` are the files for values.yaml."""
    script = "".join(blocks(page, heading))
    for example, real in {
        "src/deploy/helm/zoo-server": CHART,
        "s3://bucket/zk": STORE,
        "REGISTRY/zoo-server": image.NAME.rpartition(":")[0],
        "--to-time 2026-12-18T20:00:00Z": f"--to-time {at}" if at else "",
        "--values values.yaml": " ".join(f"--values {file}" for file in (release.values(), *values)),
    }.items():
        script = script.replace(example, real)
    in_namespace = "".join(
        f'{tool}() {{ command {tool} -n {release.namespace} "$@"; }}; export -f {tool}\n' for tool in ("helm", "kubectl")
    )
    release.box.run("bash", "-euxc", in_namespace + script, timeout=2 * WAIT_SECONDS_MAX)


def mount_archive(release, folder):
    """Returns a file with the values that put `folder` at /backup."""
    release.node.share(release.namespace, "backup", folder)
    return release.box.write(
        f"{release.namespace}/backup.yaml",
        """
        extraVolumes: [{name: backup, persistentVolumeClaim: {claimName: backup}}]
        extraVolumeMounts: [{name: backup, mountPath: /backup}]
    """,
    )


def write_more(release):
    count = len(release.acknowledged) + 20
    release.wait_for("more writes", lambda: len(release.acknowledged) > count)


def wait_for_archive(release):
    history = lambda: release.kubectl("exec", f"{release.name}-0", "--", "zoo-server", "backup", "history", STORE, f"/{name}")
    _, name = release.acknowledged[-1]
    release.wait_for("the archive to have the last write", lambda: f"create /{name}" in history())


def resume(release, kept, undone=frozenset()):
    """Lets the client write again after a restore. Checks which writes the pods have."""
    release.acknowledged[:], release.is_paused = kept, False
    release.settle(3)
    for address in release.pods.values():
        with release.client(address) as client:
            assert not undone & set(client.children("/")), "the restore has kept later writes"
