{{- $persists := dig "enabled" true .Values.persistence }}
{{- $sizes := dict "data" .Values.persistence.size }}
{{- with .Values.persistence.logSize }}{{ $_ := set $sizes "data-log" . }}{{ end }}
{{- $store := (.Values.backup | default dict).store | default "" }}
{{- $isMounted := false }}
{{- range .Values.extraVolumeMounts }}
{{- if hasPrefix (print (clean (.mountPath | default "")) "/") (print (clean $store) "/") }}{{ $isMounted = true }}{{ end }}
{{- end }}
{{- if and (hasPrefix "/" $store) (not $isMounted) }}
{{- fail (printf "backup.store: %s is on no volume, so it would look like a new archive; add one to extraVolumes and extraVolumeMounts" $store) }}
{{- end }}
{{- if and (hasPrefix "az://" $store) (not (.Values.backup.azure | default dict).account) }}
{{- fail "backup.azure.account: an az:// store needs the name of its storage account" }}
{{- end }}
{{- $env := concat (include "zoo-server.backupEnv" . | fromYamlArray) (.Values.extraEnv | default list) }}
{{- $logClaim := printf "data-log-%s-0" (include "zoo-server.fullname" .) }}
{{- if and (not .Values.persistence.logSize) (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $logClaim) }}
{{- fail (printf "persistence.logSize: set it to the size of the claim %s, or the servers would lack the writes in its log" $logClaim) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "zoo-server.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zoo-server.labels" . | nindent 4 }}
  annotations:
    zoo-server/upgrade: {{ include "zoo-server.upgradeId" . | quote }}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ include "zoo-server.fullname" . }}-headless
  # The first pod cannot become ready without the others.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "zoo-server.serverSelector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "zoo-server.serverSelector" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        checksum/config: {{ include "zoo-server.files" . | sha256sum }}
        kubectl.kubernetes.io/default-container: server
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "zoo-server.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      affinity:
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else if eq .Values.podAntiAffinity "required" }}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "zoo-server.serverSelector" . | nindent 18 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "zoo-server.serverSelector" . | nindent 20 }}
        {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{- toYaml . | nindent 8 }}
      {{- end }}
      initContainers:
        - name: init
          {{- include "zoo-server.container" . | nindent 10 }}
          command: [bash, /chart/init.sh]
          env:
            {{- $own := dict }}
            {{- range include "zoo-server.initEnv" . | fromYamlArray }}
            {{- $_ := set $own .name true }}
            - {{ toJson . }}
            {{- end }}
            {{- /* Helm's server-side apply refuses a name that occurs twice. */}}
            {{- range $env }}
            {{- if not (hasKey $own .name) }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: chart, mountPath: /chart}
            - {name: conf, mountPath: /writable-conf}
            - {name: maintenance, mountPath: /maintenance}
            - {name: data, mountPath: /volume}
            {{- include "zoo-server.serverMounts" . | nindent 12 }}
      containers:
        - name: server
          {{- include "zoo-server.container" . | nindent 10 }}
          {{- with $env }}
          env: {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            {{- range include "zoo-server.clientPorts" . | fromYamlArray }}
            - {name: {{ .name }}, containerPort: {{ .port }}}
            {{- end }}
            - {name: quorum, containerPort: 2888}
            - {name: election, containerPort: 3888}
            - {name: metrics, containerPort: 7000}
            - {name: admin, containerPort: 8080}
          command: [zoo-server, run, /conf/zoo.cfg]
          {{- with .Values.extraArgs }}
          args: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- $scheme := get .Values.config "admin.forceHttps" | toString | eq "true" | ternary "HTTPS" "HTTP" }}
          livenessProbe:
            httpGet: {path: /health/live, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
          # Memory fills on all members at once, and clients must still reach them to delete znodes.
          readinessProbe:
            httpGet: {path: "/health/ready?allow=leader_only,memory_full,disk_full", port: admin, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            {{- include "zoo-server.serverMounts" . | nindent 12 }}
      volumes:
        - {name: chart, configMap: {name: {{ include "zoo-server.fullname" . }}}}
        - {name: conf, emptyDir: {}}
        # maintenance.sh creates this ConfigMap.
        - {name: maintenance, configMap: {name: {{ include "zoo-server.fullname" . }}-maintenance, optional: true}}
        {{- if ne (include "zoo-server.tlsMode" .) "disabled" }}
        {{- include "zoo-server.secretVolume" (dict "root" . "name" "quorum-tls" "secret" (include "zoo-server.tlsSecretName" .)) | nindent 8 }}
        {{- end }}
        {{- with include "zoo-server.clientSecretName" . }}
        {{- include "zoo-server.secretVolume" (dict "root" $ "name" "client-tls" "secret" .) | nindent 8 }}
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  {{- if $persists }}
  volumeClaimTemplates:
    {{- range $name, $size := $sizes }}
    - metadata:
        name: {{ $name }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $.Values.persistence.storageClass }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: {storage: {{ $size | quote }}}
    {{- end }}
  {{- else }}
        {{- range $name, $_ := $sizes }}
        - {name: {{ $name }}, emptyDir: {}}
        {{- end }}
  {{- end }}
