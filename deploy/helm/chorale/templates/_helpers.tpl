{{/* The labels of all objects, which also select the nodes. They can't change, so they have no version. */}}
{{- define "chorale.labels" -}}
{app.kubernetes.io/name: chorale, app.kubernetes.io/instance: {{ .Release.Name | quote }}}
{{- end }}

{{/* The labels of the nodes with one role. The argument is a list of the context and the role. */}}
{{- define "chorale.roleLabels" -}}
{{ set (include "chorale.labels" (first .) | fromYaml) "app.kubernetes.io/component" (last .) | toJson }}
{{- end }}

{{/* The labels of the pods of Jobs. No service and no disruption budget may select them. */}}
{{- define "chorale.jobLabels" -}}
{app.kubernetes.io/name: chorale-job, app.kubernetes.io/instance: {{ .Release.Name | quote }}}
{{- end }}

{{/* The StatefulSets, by role. */}}
{{- define "chorale.sets" -}}
voter: {name: {{ .Release.Name }}, size: {{ .Values.replicas }}}
{{- with .Values.nonVoters }}
reader: {name: {{ $.Release.Name }}-reader, size: {{ . }}}
{{- end }}
{{- end }}

{{/* The name of the service for clients. */}}
{{- define "chorale.service" -}}
{{ .Release.Name }}.{{ include "chorale.domain" . }}
{{- end }}

{{- define "chorale.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "chorale.tlsSecret" -}}
{{ .Values.tls.secret | default (printf "%s-tls" .Release.Name) }}
{{- end }}

{{/* The variables for .Values.settings. */}}
{{- define "chorale.settings" -}}
{{- $taken := list "id" "data" "config" "advertise" "join" "bootstrap-expect" "non-voter" "api-addr" "http-addr" "raft-addr" "gossip-addr"
  "tls-ca" "tls-client-ca" "tls-cert" "tls-key" "gossip-key-file" "shutdown-timeout" "object-store" "local-history" }}
{{- range $flag, $value := .Values.settings }}
{{- if has $flag $taken }}
{{- fail (printf "settings.%s isn't allowed, because the chart sets this flag: see values.yaml" $flag) }}
{{- end }}
{{- /* Helm reads numbers as floats, and would print a million as 1e+06. */}}
{{- if kindIs "float64" $value }}{{ $value = int64 $value }}{{ end }}
- {name: CHORALE_{{ $flag | upper | replace "-" "_" }}, value: {{ $value | quote }}}
{{- end }}
{{- end }}
