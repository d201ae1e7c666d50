{{- $hooks := dict "pre" "pre-upgrade,pre-rollback" "post" "post-install,post-upgrade,post-rollback" }}
{{- range $phase, $events := $hooks }}
{{- with $ }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "zoo-server.fullname" . }}-{{ $phase }}-reconfig
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zoo-server.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  # A pod that starts late must not change the voters after Helm has given up.
  activeDeadlineSeconds: {{ add .Values.reconfigTimeoutSeconds 15 }}
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        {{- include "zoo-server.releaseSelector" . | nindent 8 }}
        app.kubernetes.io/component: reconfig
    spec:
      {{- include "zoo-server.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      restartPolicy: Never
      containers:
        - name: reconfig
          {{- include "zoo-server.container" . | nindent 10 }}
          # The script is inline, because the ConfigMap still belongs to the previous revision when the first hook runs.
          command:
            - bash
            - -c
            - |
              {{- print (.Files.Get "files/common.sh") "\n" (.Files.Get "files/reconfig.sh") | trim | replace "$" "$$" | nindent 14 }}
          env:
            {{- include "zoo-server.scriptEnv" . | nindent 12 }}
            - {name: PHASE, value: {{ $phase }}}
            - {name: REPLICA_COUNT, value: {{ .Values.replicaCount | quote }}}
            - name: INSTALLED_COUNT
              valueFrom:
                configMapKeyRef: {name: {{ include "zoo-server.fullname" . }}, key: replicaCount, optional: true}
            - name: INSTALLED_CLIENT_TLS
              valueFrom:
                configMapKeyRef: {name: {{ include "zoo-server.fullname" . }}, key: clientTlsMode, optional: true}
            - name: MAINTENANCE
              valueFrom:
                configMapKeyRef: {name: {{ include "zoo-server.fullname" . }}-maintenance, key: reason, optional: true}
            - {name: TIMEOUT_SECONDS, value: {{ .Values.reconfigTimeoutSeconds | quote }}}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {cpu: 500m, memory: 128Mi}
          {{- /* A Secret may not exist yet when the first hook runs. A claim may be in use on another node. */}}
          {{- $volumes := list }}
          {{- with include "zoo-server.clientSecretName" . }}
          {{- $volumes = include "zoo-server.secretVolume" (dict "root" $ "name" "client-tls" "secret" . "optional" true) | fromYamlArray }}
          {{- end }}
          {{- range deepCopy .Values.extraVolumes }}
          {{- with .secret | default .configMap }}{{ $_ := set . "optional" true }}{{ end }}
          {{- range (.projected | default dict).sources }}
          {{- with .secret | default .configMap }}{{ $_ := set . "optional" true }}{{ end }}
          {{- end }}
          {{- if or .secret .configMap .projected .csi }}{{ $volumes = append $volumes . }}{{ end }}
          {{- end }}
          volumeMounts:
            {{- range $mount := include "zoo-server.clientMounts" . | fromYamlArray }}
            {{- range $volumes }}
            {{- if eq .name $mount.name }}
            - {{ toJson $mount }}
            {{- end }}
            {{- end }}
            {{- end }}
      volumes: {{ toJson $volumes }}
{{- end }}
{{- end }}
