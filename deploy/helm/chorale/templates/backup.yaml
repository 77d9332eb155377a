{{- $backup := .Values.backup }}
{{- if $backup.to }}
{{- if eq (contains "://" $backup.to) (not (empty $backup.claim)) }}
{{- fail "backup.to must be either a URL, or the name of a directory in backup.claim" }}
{{- end }}
{{- $place := ternary $backup.to (print "/backups/" $backup.to) (empty $backup.claim) }}

{{- if .Values.stopped }}
{{- $node := print .Release.Name "-0" }}
{{- $args := list "restore" $place "--id" $node "--data" "/data" }}
{{- if $backup.identitySecret }}{{ $args = append $args "--identity=/identity/identity" }}{{ end }}
{{- include "chorale.cronJob" (list . (dict "name" (print .Release.Name "-restore") "args" $args "backup" true
  "node" $node "identity" $backup.identitySecret)) }}
{{- else }}
{{- $args := list "backup" $place }}
{{- range $backup.recipients }}{{ $args = append $args (print "--recipient=" .) }}{{ end }}
{{- include "chorale.cronJob" (list . (dict "name" (print .Release.Name "-backup") "args" $args "backup" true
  "schedule" $backup.schedule "retries" 3)) }}
{{- end }}

{{- else if or $backup.claim $backup.credentialsSecret $backup.recipients $backup.identitySecret }}
{{- fail "backup.to is empty: set it, or leave out the other values of backup" }}
{{- end }}
