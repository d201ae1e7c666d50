{{- $mode := include "zoo-server.tlsMode" . }}
{{- $clientMode := include "zoo-server.clientTlsMode" . }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (include "zoo-server.fullname" .) }}
{{- $steps := dict "disabled" 0 "accepted" 1 "preferred" 2 "required" 3 }}
{{- $installed := dig "data" "tlsMode" "disabled" . }}
{{- if not (has (sub (get $steps $mode) (get $steps $installed) | int) (list -1 0 1)) }}
{{- fail (printf "tls.mode: a change from %s to %s would split the ensemble; upgrade one step at a time, in the order disabled, accepted, preferred, required" $installed $mode) }}
{{- end }}
{{- $both := list $clientMode (dig "data" "clientTlsMode" "disabled" .) }}
{{- if and (has "disabled" $both) (has "required" $both) }}
{{- fail "clientTls.mode: this change would lock out the clients and the chart's scripts; upgrade to accepted first" }}
{{- end }}
{{- /* The first hook would bring the new certificates to servers that still have the old ones. */}}
{{- if and (has "disabled" $both) (has "accepted" $both) (lt (int $.Values.replicaCount) (dig "data" "replicaCount" 0 . | int)) }}
{{- fail "clientTls.mode: this change replaces the certificates with which the chart removes voters; lower replicaCount in another upgrade" }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "zoo-server.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zoo-server.labels" . | nindent 4 }}
data:
  tlsMode: {{ $mode }}
  clientTlsMode: {{ $clientMode }}
  replicaCount: {{ .Values.replicaCount | quote }}
  {{- include "zoo-server.files" . | nindent 2 }}
