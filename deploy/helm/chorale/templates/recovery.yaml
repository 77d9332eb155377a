{{- /* Templates of Jobs for each node's volume. When they are deleted, so are the Jobs that were created from them. */}}
{{- if .Values.stopped }}
{{- $commands := dict
  "inspect" (list "recover-quorum" "/data" "--inspect")
  "recover" (list "recover-quorum" "/data" "--yes")
  "reset" (list "reset" "/data" "--yes") }}
{{- range $set := include "chorale.sets" . | fromYaml }}
{{- range $i := until (int $set.size) }}
{{- $node := printf "%s-%d" $set.name $i }}
{{- range $name, $args := $commands }}
{{- include "chorale.cronJob" (list $ (dict "name" (print $node "-" $name) "args" $args "node" $node)) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
