# See "Kubernetes" in the guide.

# The number of voters. Change it with `helm upgrade`: `kubectl scale` changes the pods, but not the voters.
replicaCount: 3

image:
  repository: zoo-server
  # The default is the chart's appVersion.
  tag: ""
  # Replaces the tag, as in sha256:HEX.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Replaces RELEASE-zoo-server in all names. The members' host names contain this name and the cluster's domain, so
# neither can change later.
fullnameOverride: ""
clusterDomain: cluster.local

# Keys of zoo.cfg. The chart sets the members, dataDir and the ports itself.
config:
  tickTime: 2000
  initLimit: 10
  syncLimit: 5
  maxClientCnxns: 60
  4lw.commands.whitelist: srvr,mntr,ruok
# Further arguments of `zoo-server run`, as in [--log-format, json].
extraArgs: []
# Further variables of the server's container and the init container, as in [{name: JVMFLAGS, value: -Djute.maxbuffer=4194304}].
extraEnv: []

# A Job replaces the pods that a rolling update would never reach, as after a failed install. Its Role lets it read the
# StatefulSet, and read and delete the servers' pods. Without it, you delete those pods yourself.
rbac:
  create: true

# The user `super` changes the voters. By default the chart generates its password, and reads it back at each upgrade.
# Tools that use `helm template`, such as Argo CD, cannot read it back. Give them a Secret with the key `password`.
superUser:
  existingSecret: ""

# TLS between servers. See "TLS on Kubernetes" in the guide.
tls:
  # disabled, accepted, preferred or required. An upgrade may move only one step in this list.
  mode: required
  # By default the chart generates a CA and a certificate for ten years, and reads them back at each upgrade. Tools that
  # use `helm template` cannot. Give them a Secret with the keys ca.crt and tls-combined.pem.
  existingSecret: ""

# TLS for clients, on port 2281. See "TLS on Kubernetes" in the guide.
clientTls:
  # disabled: only the chart's own scripts use that port. accepted: clients may use it too. required: port 2181 is closed
  # to other pods. An upgrade may move only one step in this list.
  mode: disabled
  # By default the chart generates a CA, a certificate for the servers and one for clients. To use your own, give it a
  # Secret with the keys ca.crt and tls-combined.pem.
  existingSecret: ""
  # Further CLIENT_JVMFLAGS of the chart's scripts, such as a JAAS file in extraVolumes if clients must use SASL.
  scriptFlags: ""

# Continuous archiving, so that any second can be restored. See "Archiving on Kubernetes" in the guide.
backup:
  # Empty turns archiving off. Either s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX, or a directory on a
  # volume that all pods share (extraVolumes). Each ensemble needs a store of its own.
  store: ""
  # zoo.backup.keep, zoo.backup.interval and zoo.backup.hold. Empty selects the server's default.
  keep: ""
  interval: ""
  # Keep it well below persistence.size.
  hold: 2g
  s3:
    # A Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. The servers read it when they start.
    existingSecret: ""
    region: ""
    # The URL of a store other than Amazon's.
    endpoint: ""
  gcs:
    # A Secret with the key GOOGLE_SERVICE_ACCOUNT_KEY, which holds the JSON key of a service account.
    existingSecret: ""
  azure:
    # The name of the storage account. An az:// store needs it.
    account: ""
    # A Secret with the key AZURE_STORAGE_ACCOUNT_KEY.
    existingSecret: ""

# Kubernetes does not let an upgrade change the claims.
persistence:
  # false is for tests: a pod that is deleted loses its data, and takes it from the others.
  enabled: true
  size: 8Gi
  # The size of a second volume for the transaction log, with the claims data-log-NAME-N. Empty means none.
  logSize: ""
  # "data" for the volumes of Bitnami's chart, which have their files in that folder.
  subPath: ""
  # Empty selects the cluster's default class.
  storageClass: ""

# The server takes its number of threads from a CPU limit. Its tree may take half of the memory limit.
# These defaults and the volume hold about half a million small znodes. "Sizing" in the guide has the figures.
resources:
  requests: {cpu: 250m, memory: 512Mi}
  limits: {memory: 512Mi}

# A rolling update waits this long after each pod. It must exceed the time for which the cluster caches DNS records.
# Otherwise the next member stops while the others still dial the old address of the previous one.
minReadySeconds: 35

# How long a hook may take to change the voters. Keep it below Helm's --timeout, which is 300 s by default.
reconfigTimeoutSeconds: 280

# The Service for clients.
service:
  type: ClusterIP
  # "None" makes the Service headless.
  clusterIP: ""
  annotations: {}

podDisruptionBudget:
  enabled: true

# Only members reach the ports between servers. The lists below hold NetworkPolicy peers.
networkPolicy:
  enabled: true
  # Who may use the client ports. Empty means everybody.
  clientsFrom: []
  # Who may read the metrics port. Empty means everybody.
  metricsFrom: []
  # Who may use the admin port, which needs no login. Empty means nobody, but `kubectl port-forward` still works.
  adminFrom: []

# Both need the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}
# The rules of `zoo-server generate alerts`. They cover all ensembles, so enable them in one release per Prometheus.
prometheusRule:
  enabled: false
  labels: {}

# "required" never puts two members on one node, and suits production. "preferred" also fits a smaller cluster.
podAntiAffinity: preferred
# Replaces podAntiAffinity.
affinity: {}
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""
# An existing account, for example one that grants access to the backup store without a Secret.
serviceAccountName: ""
podAnnotations: {}
podLabels: {}

# For key stores, JAAS files and an archive in a directory.
extraVolumes: []
extraVolumeMounts: []

# These settings meet the "restricted" pod security standard. On OpenShift, set the three ids to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
