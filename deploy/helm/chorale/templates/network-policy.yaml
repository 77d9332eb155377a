{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "chorale.labels" . }}
spec:
  podSelector:
    matchLabels: {{ include "chorale.labels" . }}
  policyTypes: [Ingress]
  ingress:
    # The nodes use all ports of each other.
    - from:
        - podSelector:
            matchLabels: {{ include "chorale.labels" . }}
    - ports: [{port: 7070}]
      from:
        - podSelector:
            matchLabels: {{ include "chorale.jobLabels" . }}
    - ports:
        - {port: 7070}
        - {port: 7071}
      {{- with .Values.networkPolicy.clients }}
      from: {{ toJson . }}
      {{- end }}
{{- end }}
