{{- if not (.Values.tls | default dict).existingSecret }}
{{- $name := include "zoo-server.tlsSecretName" . }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zoo-server.labels" . | nindent 4 }}
data:
  {{- with (lookup "v1" "Secret" .Release.Namespace $name).data }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  {{- /* The wildcard covers pods that are added later. The CA's key is not kept, so it can sign nothing else. */}}
  {{- $ca := genCA (printf "%s CA" $name) 3650 }}
  {{- $member := genSignedCert $name nil (list (printf "*.%s" (include "zoo-server.peerDomain" .))) 3650 $ca }}
  ca.crt: {{ $ca.Cert | b64enc }}
  tls-combined.pem: {{ print $member.Key $member.Cert | b64enc }}
  {{- end }}
{{- end }}
{{- $name := include "zoo-server.clientSecretName" . }}
{{- if and $name (ne (include "zoo-server.clientTlsMode" .) "disabled") (not (.Values.clientTls | default dict).existingSecret) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zoo-server.labels" . | nindent 4 }}
data:
  {{- with (lookup "v1" "Secret" .Release.Namespace $name).data }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  {{- $ca := genCA (printf "%s CA" $name) 3650 }}
  {{- $service := include "zoo-server.fullname" . }}
  {{- $hosts := list "localhost" (printf "*.%s" (include "zoo-server.peerDomain" .)) $service }}
  {{- range list "" ".svc" (print ".svc." .Values.clusterDomain) }}
  {{- $hosts = append $hosts (print $service "." $.Release.Namespace .) }}
  {{- end }}
  {{- $server := genSignedCert $service nil $hosts 3650 $ca }}
  {{- $client := genSignedCert "client" nil nil 3650 $ca }}
  ca.crt: {{ $ca.Cert | b64enc }}
  tls-combined.pem: {{ print $server.Key $server.Cert | b64enc }}
  client.pem: {{ print $client.Key $client.Cert | b64enc }}
  {{- end }}
{{- end }}
