{{/* What the pods of nodes and of Jobs have in common. So a Job leaves files that the node can use. */}}

{{- define "chorale.pod" -}}
serviceAccountName: {{ quote .Values.serviceAccountName }}
automountServiceAccountToken: false
# Otherwise a service named "chorale" adds variables that begin with CHORALE_.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- with int64 .Values.user }}{{/* "auto" becomes 0 */}}
  runAsUser: {{ . }}
  runAsGroup: {{ . }}
  fsGroup: {{ . }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
priorityClassName: {{ quote .Values.priorityClassName }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{- define "chorale.container" -}}
{{- $repository := required "image.repository is empty: say where you have pushed the image" .Values.image.repository -}}
image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* These are variables, not flags, so that commands in "kubectl exec" use the certificate, too. */}}
{{- define "chorale.env" -}}
- {name: CHORALE_TLS_CA, value: /certs/ca.crt}
- {name: CHORALE_TLS_CERT, value: /certs/tls.crt}
- {name: CHORALE_TLS_KEY, value: /certs/tls.key}
{{- if .Values.trustedCAs }}
- {name: SSL_CERT_DIR, value: /trusted}
{{- end }}
{{- range .Values.extraEnv }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* No mount has a subPath, because a running node wouldn't see changes to its files. */}}
{{- define "chorale.mounts" -}}
- {name: certs, mountPath: /certs, readOnly: true}
- {name: tmp, mountPath: /tmp}
{{- if .Values.trustedCAs }}
- {name: trusted, mountPath: /trusted, readOnly: true}
{{- end }}
{{- range .Values.extraVolumeMounts }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{- define "chorale.volumes" -}}
- name: certs
  secret: {secretName: {{ include "chorale.tlsSecret" . }}, defaultMode: 0440}
- {name: tmp, emptyDir: {}}
{{- with .Values.trustedCAs }}
- name: trusted
  configMap: {name: {{ quote . }}}
{{- end }}
{{- range .Values.extraVolumes }}
- {{ toJson . }}
{{- end }}
{{- end }}
