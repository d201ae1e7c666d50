apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "zoo-server.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zoo-server.labels" . | nindent 4 }}
data:
  replicaCount: {{ .Values.replicaCount | quote }}
  {{- include "zoo-server.files" . | nindent 2 }}
