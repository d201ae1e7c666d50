"""A stand-in for Bitnami's ZooKeeper chart, with its names, its user and the layout of its volumes.

Debian's Apache server runs in the pods. They mount this machine's Java, so that no further image is needed.
"""

import glob
import json
import shutil
from pathlib import Path

from tests.system.deploy import image
from tests.system.lib.servers import APACHE_CLASS_PATH

NAME = "zk-zookeeper"
USER = 1001
START = """
mkdir -p /bitnami/zookeeper/data
[ -e /bitnami/zookeeper/data/myid ] || echo $((${HOSTNAME##*-} + 1)) >/bitnami/zookeeper/data/myid
echo "$CONFIG" >/conf/zoo.cfg
exec "$JAVA" -Xmx96m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC org.apache.zookeeper.server.quorum.QuorumPeerMain /conf/zoo.cfg
"""


def make_chart(node, namespace, count, has_log_volume):
    """Creates the volumes for the release `zk` with `count` pods, and returns the folder of its chart."""
    claims = {"data": "/bitnami/zookeeper"} | ({"data-log": "/bitnami/zookeeper/dataLog"} if has_log_volume else {})
    for claim in (f"{kind}-{NAME}-{ordinal}" for kind in claims for ordinal in range(count)):
        node.add_folder(namespace, claim, node.new_folder(f"{namespace}/{claim}", USER))
    java = Path(shutil.which("java")).resolve()
    folders = [java.parents[1], "/usr/share/java", "/usr/share/maven-repo", *glob.glob("/etc/java-*")]
    shared = {f"java-{number}": str(folder) for number, folder in enumerate(folders)}
    for claim, folder in shared.items():
        node.share(namespace, claim, folder)

    config = [
        "dataDir=/bitnami/zookeeper/data",
        "clientPort=2181",
        "tickTime=2000",
        "initLimit=10",
        "syncLimit=5",
        "admin.enableServer=false",
        "quorumListenOnAllIPs=true",
    ]
    config += [f"dataLogDir={claims['data-log']}"] if has_log_volume else []
    hosts = [f"{NAME}-{ordinal}.{NAME}-headless.{namespace}.svc.cluster.local" for ordinal in range(count)]
    config += [f"server.{id}={host}:2888:3888;2181" for id, host in enumerate(hosts, 1) if count > 1]
    env = {"CONFIG": "\n".join(config), "JAVA": str(java), "CLASSPATH": f"{APACHE_CLASS_PATH}:/usr/share/java/slf4j-simple.jar"}
    container = {
        "name": "zookeeper",
        "image": image.NAME,
        "imagePullPolicy": "Never",
        "command": ["bash", "-ec", START],
        "env": [{"name": name, "value": value} for name, value in env.items()],
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        "readinessProbe": {
            "exec": {"command": ["sh", "-c", "echo srvr | nc -w 2 127.0.0.1 2181 | grep Mode:"]},
            "periodSeconds": 3,
            "timeoutSeconds": 5,
        },
        "volumeMounts": [
            {"name": name, "mountPath": path, "readOnly": name in shared} for name, path in ({"conf": "/conf"} | claims | shared).items()
        ],
    }
    pod = {
        "containers": [container],
        "securityContext": {"runAsNonRoot": True, "runAsUser": USER, "runAsGroup": USER, "seccompProfile": {"type": "RuntimeDefault"}},
        "volumes": [{"name": "conf", "emptyDir": {}}, *({"name": name, "persistentVolumeClaim": {"claimName": name}} for name in shared)],
    }
    labels = {"app.kubernetes.io/instance": "zk", "app.kubernetes.io/component": "zookeeper"}
    storage = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "8Gi"}}}
    objects = [
        (
            "apps/v1",
            "StatefulSet",
            NAME,
            {
                "replicas": count,
                "serviceName": f"{NAME}-headless",
                "podManagementPolicy": "Parallel",
                "selector": {"matchLabels": labels},
                "template": {"metadata": {"labels": labels}, "spec": pod},
                "volumeClaimTemplates": [{"metadata": {"name": name}, "spec": storage} for name in claims],
            },
        )
    ]
    service = {"selector": labels, "ports": [{"name": "tcp-client", "port": 2181}]}
    objects += [
        ("v1", "Service", NAME, service),
        ("v1", "Service", f"{NAME}-headless", service | {"clusterIP": "None", "publishNotReadyAddresses": True}),
    ]
    for version, kind, name, spec in objects:
        text = json.dumps({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec})
        node.box.write(f"{namespace}/bitnami/templates/{kind}-{name}.yaml", text)
    return Path(node.box.write(f"{namespace}/bitnami/Chart.yaml", "{apiVersion: v2, name: zookeeper, version: 1.0.0}")).parent
