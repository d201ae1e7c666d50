{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "zoo-server.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zoo-server.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "zoo-server.serverSelector" . | nindent 6 }}
{{- end }}
