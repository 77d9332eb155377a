{{/*
The spec of a Job. The argument is a list of the context and a dict:

  args      the arguments of chorale
  retries   how often the Job is repeated if it fails
  node      the node whose volume it gets at /data
  backup    whether it gets the backup's claim and credentials
  identity  the secret that it gets at /identity
*/}}
{{- define "chorale.job" -}}
{{- $job := last . }}
{{- with first . }}
{{- $claim := and $job.backup .Values.backup.claim -}}
backoffLimit: {{ $job.retries | default 0 }}
template:
  metadata:
    labels: {{ include "chorale.jobLabels" . }}
    annotations: {{ toJson .Values.podAnnotations }}
  spec:
    {{- include "chorale.pod" . | nindent 4 }}
    restartPolicy: Never
    # The cluster knows a backup in a directory by its host and path, so each run needs the same host.
    hostname: {{ .Release.Name }}-job
    containers:
      - name: chorale
        {{- include "chorale.container" . | nindent 8 }}
        args: {{ toStrings $job.args | toJson }}
        env:
          - {name: CHORALE_ADDR, value: "{{ include "chorale.service" . }}:7070"}
          {{- include "chorale.env" . | nindent 10 }}
        {{- with and $job.backup .Values.backup.credentialsSecret }}
        envFrom:
          - secretRef: {name: {{ quote . }}}
        {{- end }}
        resources:
          requests: {cpu: 50m, memory: 64Mi}
          limits: {{ dig "limits" dict (.Values.resources | default dict) | toJson }}
        volumeMounts:
          {{- include "chorale.mounts" . | nindent 10 }}
          {{- if $job.node }}
          - {name: data, mountPath: /data}
          {{- end }}
          {{- if $claim }}
          - {name: backups, mountPath: /backups}
          {{- end }}
          {{- if $job.identity }}
          - {name: identity, mountPath: /identity, readOnly: true}
          {{- end }}
    volumes:
      {{- include "chorale.volumes" . | nindent 6 }}
      {{- with $job.node }}
      - {name: data, persistentVolumeClaim: {claimName: data-{{ . }}}}
      {{- end }}
      {{- with $claim }}
      - {name: backups, persistentVolumeClaim: {claimName: {{ quote . }}}}
      {{- end }}
      {{- with $job.identity }}
      - {name: identity, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
      {{- end }}
{{- end }}
{{- end }}

{{/*
A CronJob. The argument is that of chorale.job, with a name and a schedule. Without a schedule, the CronJob is only
a template for "kubectl create job --from". It is suspended, and its day is the 31st of February.
*/}}
{{- define "chorale.cronJob" }}
{{- $job := last . }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $job.name }}
  labels: {{ include "chorale.labels" (first .) }}
spec:
  schedule: {{ $job.schedule | default "0 0 31 2 *" | quote }}
  suspend: {{ not $job.schedule }}
  concurrencyPolicy: Forbid
  # Without a deadline, all missed backups would start after an outage, and replace their generations at once.
  startingDeadlineSeconds: 3600
  jobTemplate:
    spec:
      {{- include "chorale.job" . | nindent 6 }}
{{- end }}
