{{- if and (ne (include "zoo-server.tlsMode" .) "disabled") (not .Values.tls.existingSecret) }}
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
