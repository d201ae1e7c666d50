"""Checks the Helm chart without a cluster. `deploy.kubernetes` runs it on one."""

import os
import re
import subprocess
import tempfile

from tests import ROOT
from tests.deploy.node import install_helm
from tests.lib.servers import zoo_binary

CHART = os.path.join(ROOT, "src", "deploy", "helm", "zoo-server")
EVERYTHING = (
    "serviceMonitor.enabled=true,serviceMonitor.labels.a=b,prometheusRule.enabled=true,prometheusRule.labels.a=b",
    "podAntiAffinity=required,podLabels.a=b,podAnnotations.a=b,nodeSelector.a=b,priorityClassName=high",
    "service.clusterIP=None,service.annotations.a=b,persistence.storageClass=fast,superUser.existingSecret=own",
    "config.secureClientPort=2281,extraArgs={--log-format,json},tolerations[0].operator=Exists",
    "extraVolumes[0].name=keys,extraVolumeMounts[0].name=keys,topologySpreadConstraints[0].maxSkew=1",
    *(f"networkPolicy.{port}From[0].ipBlock.cidr=10.0.0.0/8" for port in ("clients", "metrics", "admin")),
)
REFUSED = ("replicaCount=0", "replicas=5", "podAntiAffinity=hard", "config.reconfigEnabled=false", r"config.server\.4=a:1:2",
           "config.leaderServes=false")


def output(*command):
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, f"{command}:\n{done.stdout}{done.stderr}"
    return done.stdout


def main():
    helm = install_helm()
    for settings in ([], [f"--set={setting}" for setting in EVERYTHING]):
        output(helm, "lint", "--strict", CHART, *settings)
    for setting in REFUSED:
        done = subprocess.run([helm, "template", CHART, f"--set={setting}"], capture_output=True, text=True)
        assert done.returncode != 0 and re.match(r"\w+", setting)[0] in done.stderr, f"{setting}: {done.stderr}"

    with tempfile.TemporaryDirectory() as folder:
        output(helm, "package", CHART, "--destination", folder)
        (package,) = (os.path.join(folder, name) for name in os.listdir(folder))
        render = lambda name, *options: output(helm, "template", package, f"--show-only=templates/{name}.yaml", *options)

        version = output(zoo_binary(), "--version").split()[1]
        assert f'"zoo-server:{version}"' in render("statefulset"), f"the chart's appVersion should be {version}"

        alerts = lambda text: sorted(re.findall(r"alert: (\w+)", text))
        rules = render("prometheusrule", "--set=prometheusRule.enabled=true")
        assert alerts(rules) == alerts(output(zoo_binary(), "dashboard", "alerts")), rules

        pod = lambda setting: render("statefulset", f"--set={setting}").partition("  template:")[2]
        assert pod("replicaCount=1") == pod("replicaCount=5"), "a change of replicaCount would restart the pods"
        assert pod("config.snapCount=10") != pod("config.snapCount=20"), "a changed zoo.cfg would not restart the pods"

        # Helm reads numbers in a file as floats, and prints large ones with an exponent.
        values = os.path.join(folder, "values.yaml")
        with open(values, "w") as file:
            file.write("config: {jute.maxbuffer: 4194304}")
        assert "jute.maxbuffer=4194304\n" in render("configmap", "--values", values)
    print("ok")


if __name__ == "__main__":
    main()
