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

{{- $from := list $place }}
{{- if $backup.identitySecret }}{{ $from = append $from "--identity=/identity/identity" }}{{ end }}
{{- $verify := dict "name" (print $.Release.Name "-verify-" $generation)
  "args" (concat (list "backup" "verify") $from) "backup" true "identity" $backup.identitySecret }}

{{- if $.Values.stopped }}
{{- include "chorale.cronJob" (list $ $verify) }}

{{- $node := print $.Release.Name "-0" }}
{{- include "chorale.cronJob" (list $ (dict "name" (print $.Release.Name "-restore-" $generation)
  "args" (concat (list "restore") $from (list "--id" $node "--data" "/data")) "backup" true
  "node" $node "identity" $backup.identitySecret)) }}
{{- else }}
{{- $args := list "backup" $place }}
{{- range $backup.recipients }}{{ $args = append $args (print "--recipient=" .) }}{{ end }}
{{- $repair := append $args "--repair" }}

{{- if and $backup.recipients (not $backup.identitySecret) }}
{{- /* Without the secret key, only a repair can check the files. */}}
{{- $args = $repair }}
{{- else }}
{{- if $schedule }}
{{- $_ := set $verify "schedule" (index $backup.verifySchedules (mod $index (len $backup.verifySchedules))) }}
{{- end }}
{{- include "chorale.cronJob" (list $ $verify) }}
{{- include "chorale.cronJob" (list $ (dict "name" (print $.Release.Name "-repair-" $generation)
  "args" $repair "backup" true)) }}
{{- end }}

{{- include "chorale.cronJob" (list $ (dict "name" (print $.Release.Name "-backup-" $generation)
  "args" $args "backup" true "schedule" $schedule "retries" 3)) }}
{{- end }}
{{- end }}

{{- else if or $backup.claim $backup.credentialsSecret $backup.recipients $backup.identitySecret }}
{{- fail "backup.to is empty: set it, or leave out the other values of backup" }}
{{- end }}
