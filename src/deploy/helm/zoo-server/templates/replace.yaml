{{- if dig "create" true (.Values.rbac | default dict) }}
{{- $name := printf "%s-replace" (include "zoo-server.fullname" .) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zoo-server.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zoo-server.labels" . | nindent 4 }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get]
    resourceNames: [{{ include "zoo-server.fullname" . | quote }}]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, delete]
    resourceNames:
      {{- range until (int .Values.replicaCount) }}
      - {{ include "zoo-server.fullname" $ }}-{{ . }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zoo-server.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }}}
---
# This is not a hook, because `helm upgrade --wait` and Argo CD run those only after the pods are ready.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ include "zoo-server.upgradeId" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zoo-server.labels" . | nindent 4 }}
spec:
  activeDeadlineSeconds: 600
  template:
    metadata:
      labels:
        {{- include "zoo-server.releaseSelector" . | nindent 8 }}
        app.kubernetes.io/component: replace
    spec:
      {{- include "zoo-server.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      restartPolicy: OnFailure
      terminationGracePeriodSeconds: 1
      containers:
        - name: replace
          {{- include "zoo-server.container" . | nindent 10 }}
          command:
            - bash
            - -euc
            - |
              {{- .Files.Get "files/replace.sh" | trim | replace "$" "$$" | nindent 14 }}
          env:
            - {name: STATEFUL_SET, value: {{ include "zoo-server.fullname" . | quote }}}
            - {name: UPGRADE, value: {{ include "zoo-server.upgradeId" . | quote }}}
            - {name: REPLICA_COUNT, value: {{ .Values.replicaCount | quote }}}
            - {name: PERSISTENCE, value: {{ dig "enabled" true .Values.persistence | quote }}}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {cpu: 500m, memory: 128Mi}
{{- end }}
