{{- if .Values.disruptionBudget.enabled }}
# Evictions take one voter at a time, and wait until it is ready again.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "chorale.labels" . }}
spec:
  # Unlike maxUnavailable, this counts the voters whose pods "kubectl scale" has deleted.
  # Two voters need each other. A single one may go, because its machine could otherwise never be drained.
  minAvailable: {{ if eq (int .Values.replicas) 2 }}2{{ else }}{{ sub .Values.replicas 1 }}{{ end }}
  selector:
    matchLabels: {{ include "chorale.roleLabels" (list . "voter") }}
{{- end }}
