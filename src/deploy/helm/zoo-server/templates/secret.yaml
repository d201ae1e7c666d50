{{- if not .Values.superUser.existingSecret }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace (include "zoo-server.secretName" .) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "zoo-server.fullname" . }}-super
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zoo-server.labels" . | nindent 4 }}
data:
  password: {{ dig "data" "password" (randAlphaNum 32 | b64enc) $existing | quote }}
{{- end }}
