{{- if or (lt (int .Values.replicas) 1) (gt (int .Values.replicas) 9) }}
{{- fail "replicas must be 1 to 9: set stopped=true to stop all nodes, or nonVoters for more of them" }}
{{- end }}
{{- $store := .Values.objectStore }}
{{- if and (not $store.url) (or $store.localHistory $store.credentialsSecret) }}
{{- fail "objectStore.url is empty: set it, or leave out the other values of objectStore" }}
{{- end }}
# The pods read these numbers when they start. In the pods' template, each change would restart all of them.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-size
  labels: {{ include "chorale.labels" . }}
data:
  VOTERS: {{ quote .Values.replicas }}
  READERS: {{ quote .Values.nonVoters }}
{{- range $role, $set := include "chorale.sets" . | fromYaml }}
{{- $labels := include "chorale.roleLabels" (list $ $role) }}
{{- with $ }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $set.name }}
  labels: {{ $labels }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ ternary 0 $set.size .Values.stopped }}
  # No node is ready without a majority, so the first pod would wait forever if they started in order.
  # Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # Other pods can have the old address of a replaced pod in their DNS cache for 30 s.
  minReadySeconds: 30
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
      annotations: {{ merge (dict "kubectl.kubernetes.io/default-container" "chorale") .Values.podAnnotations | toJson }}
    spec:
      {{- include "chorale.pod" . | nindent 6 }}
      # The preStop hook may wait this long for another voter. Normally, a pod stops within seconds.
      terminationGracePeriodSeconds: 3600
      affinity:
        podAntiAffinity:
          {{- if and .Values.separateMachines (eq $role "voter") }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ $labels }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: {{ $labels }}
      initContainers:
        - name: prepare
          {{- include "chorale.container" . | nindent 10 }}
          args: [chart, prepare, {{ include "chorale.service" . }}, $(VOTERS), $(READERS)]
          envFrom:
            - configMapRef: {name: {{ .Release.Name }}-size}
          env:
            - name: CHORALE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: CHORALE_ADDR, value: "{{ include "chorale.service" . }}:7070"}
            {{- include "chorale.env" . | nindent 12 }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- include "chorale.mounts" . | nindent 12 }}
      containers:
        - name: chorale
          {{- include "chorale.container" . | nindent 10 }}
          env:
            - name: CHORALE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # The full name is in the pod's /etc/hosts. DNS could answer late, or with the address of the previous pod.
            - name: CHORALE_ADVERTISE
              value: $(CHORALE_ID).{{ .Release.Name }}-nodes.{{ include "chorale.domain" . }}
            # This name resolves to all pods.
            - name: CHORALE_JOIN
              value: {{ .Release.Name }}-nodes.{{ include "chorale.domain" . }}:7073
            {{- if eq $role "reader" }}
            - {name: CHORALE_NON_VOTER, value: "true"}
            {{- end }}
            - {name: CHORALE_GOSSIP_KEY_FILE, value: /gossip/gossip.key}
            {{- if .Values.tls.clientCAs }}
            - {name: CHORALE_TLS_CLIENT_CA, value: /clients/client-ca.crt}
            {{- end }}
            - {name: CHORALE_SHUTDOWN_TIMEOUT, value: 25s}
            {{- with $store.url }}
            - {name: CHORALE_OBJECT_STORE, value: {{ quote . }}}
            {{- end }}
            {{- with $store.localHistory }}
            - {name: CHORALE_LOCAL_HISTORY, value: {{ quote . }}}
            {{- end }}
            {{- include "chorale.settings" . | trim | nindent 12 }}
            {{- include "chorale.env" . | nindent 12 }}
          {{- with $store.credentialsSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: api, containerPort: 7070}
            - {name: http, containerPort: 7071}
            - {name: raft, containerPort: 7072}
            - {name: gossip, containerPort: 7073}
            - {name: gossip-udp, containerPort: 7073, protocol: UDP}
          # A node doesn't answer while it opens its files or waits for disk space. A restart wouldn't help.
          startupProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1800
            terminationGracePeriodSeconds: 40
          # A node also passes this probe while it waits for a cluster or a majority, or refuses its data.
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            # A process that fails this probe may not handle SIGTERM either, so it doesn't get the pod's hour.
            terminationGracePeriodSeconds: 40
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
          # The hook waits until the majority can spare this node. SIGTERM then drains the node: it hands over the
          # leadership, answers open publishes, and sends its subscribers to other nodes.
          lifecycle:
            preStop:
              exec: {command: [/chorale, chart, pre-stop, {{ include "chorale.service" . }}]}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: gossip, mountPath: /gossip, readOnly: true}
            {{- if .Values.tls.clientCAs }}
            - {name: clients, mountPath: /clients, readOnly: true}
            {{- end }}
            {{- include "chorale.mounts" . | nindent 12 }}
      volumes:
        - name: gossip
          secret:
            secretName: {{ .Values.tls.gossipSecret | default (printf "%s-gossip" .Release.Name) }}
            defaultMode: 0440
        {{- with .Values.tls.clientCAs }}
        - name: clients
          configMap: {name: {{ quote . }}}
        {{- end }}
        {{- include "chorale.volumes" . | nindent 8 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
{{- end }}
{{- end }}
