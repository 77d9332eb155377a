{{- $backup := .Values.backup }}
{{- if $backup.to }}
{{- if eq (contains "://" $backup.to) (not (empty $backup.claim)) }}
{{- fail "backup.to must be either a URL, or the name of a directory in backup.claim" }}
{{- end }}
{{- $root := ternary $backup.to (print "/backups/" $backup.to) (empty $backup.claim) }}
{{- $parameters := regexFind "[?].*" $root }}
{{- $root = $root | trimSuffix $parameters | trimSuffix "/" }}

{{- range $index, $schedule := $backup.schedules }}
{{- $generation := add1 $index }}
{{- $place := printf "%s/%d%s" $root $generation $parameters }}

{{- if $.Values.stopped }}
{{- $from := list $place }}
{{- if $backup.identitySecret }}{{ $from = append $from "--identity=/identity/identity" }}{{ end }}
{{- include "chorale.cronJob" (list $ (dict "name" (print $.Release.Name "-verify-" $generation)
  "args" (concat (list "backup" "verify") $from) "backup" true "identity" $backup.identitySecret)) }}

{{- $node := print $.Release.Name "-0" }}
{{- include "chorale.cronJob" (list $ (dict "name" (print $.Release.Name "-restore-" $generation)
  "args" (concat (list "restore") $from (list "--id" $node "--data" "/data")) "backup" true
  "node" $node "identity" $backup.identitySecret)) }}
{{- else }}
{{- $args := list "backup" $place }}
{{- range $backup.recipients }}{{ $args = append $args (print "--recipient=" .) }}{{ end }}
{{- include "chorale.cronJob" (list $ (dict "name" (print $.Release.Name "-backup-" $generation)
  "args" $args "backup" true "schedule" $schedule "retries" 3)) }}
{{- end }}
{{- end }}

{{- else if or $backup.claim $backup.credentialsSecret $backup.recipients $backup.identitySecret }}
{{- fail "backup.to is empty: set it, or leave out the other values of backup" }}
{{- end }}
