{{- if not .Values.stopped }}
# Removes nodes from the cluster before their pods go. If the cluster refuses, the upgrade fails, and the pods stay.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-shrink
  labels: {{ include "chorale.labels" . }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  # The Job must not begin its work after Helm has given up.
  activeDeadlineSeconds: 280
  {{- $args := list "chart" "shrink" (include "chorale.service" .) .Values.replicas .Values.nonVoters }}
  {{- include "chorale.job" (list . (dict "args" $args)) | nindent 2 }}
{{- end }}
