{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "zoo-server.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zoo-server.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "zoo-server.serverSelector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Only members may reach the ports between servers.
    - from:
        - podSelector:
            matchLabels: {{- include "zoo-server.serverSelector" . | nindent 14 }}
    - ports: [{port: {{ include "zoo-server.tlsPort" . }}}]
      from:
        - podSelector:
            matchLabels: {{- include "zoo-server.releaseSelector" . | nindent 14 }}
    - ports:
        {{- range include "zoo-server.clientPorts" . | fromYamlArray }}
        - port: {{ .port }}
        {{- end }}
      {{- with .Values.networkPolicy.clientsFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports: [{port: 7000}]
      {{- with .Values.networkPolicy.metricsFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- with .Values.networkPolicy.adminFrom }}
    - ports: [{port: 8080}]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
