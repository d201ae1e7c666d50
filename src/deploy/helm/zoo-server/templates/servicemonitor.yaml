{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "zoo-server.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zoo-server.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "zoo-server.releaseSelector" . | nindent 6 }}
      app.kubernetes.io/component: headless
  endpoints:
    - {port: metrics, interval: {{ .Values.serviceMonitor.interval }}}
{{- end }}
