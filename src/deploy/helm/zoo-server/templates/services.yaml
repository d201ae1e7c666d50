apiVersion: v1
kind: Service
metadata:
  name: {{ include "zoo-server.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zoo-server.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.clusterIP }}
  clusterIP: {{ . }}
  {{- end }}
  selector: {{- include "zoo-server.serverSelector" . | nindent 4 }}
  ports: {{- include "zoo-server.clientPorts" . | trim | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "zoo-server.fullname" . }}-headless
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zoo-server.labels" . | nindent 4 }}
    app.kubernetes.io/component: headless
spec:
  clusterIP: None
  # A member is not ready until it has found the others.
  publishNotReadyAddresses: true
  selector: {{- include "zoo-server.serverSelector" . | nindent 4 }}
  ports:
    {{- include "zoo-server.clientPorts" . | trim | nindent 4 }}
    - {name: quorum, port: 2888}
    - {name: election, port: 3888}
    - {name: metrics, port: 7000}
    - {name: admin, port: 8080}
