apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: chorale
  labels: {app.kubernetes.io/name: chorale}
spec:
  serviceName: chorale-nodes
  replicas: 3
  # No node is ready without a majority, so the first pod would wait forever if they started in order.
  # Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # Other pods can have the old address of a replaced pod in their DNS cache for 30 s.
  minReadySeconds: 30
  selector:
    matchLabels: {app.kubernetes.io/name: chorale}
  template:
    metadata:
      labels: {app.kubernetes.io/name: chorale}
    spec:
      automountServiceAccountToken: false
      # Otherwise the service "chorale" adds variables that begin with CHORALE_.
      enableServiceLinks: false
      # More than the preStop hook plus --shutdown-timeout.
      terminationGracePeriodSeconds: 40
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: chorale}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: chorale}
      containers:
        - name: chorale
          image: chorale
          # These are variables, not flags, so that commands in "kubectl exec" use the certificate, too.
          env:
            - name: CHORALE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # The full name is in the pod's /etc/hosts. DNS could answer late, or with the address of the previous pod.
            - name: CHORALE_ADVERTISE
              value: $(CHORALE_ID).chorale-nodes.$(NAMESPACE).svc.cluster.local
            # This name resolves to all pods.
            - name: CHORALE_JOIN
              value: chorale-nodes.$(NAMESPACE).svc.cluster.local:7073
            # The config map exists only until the cluster has formed. After that, a pod with an empty volume joins.
            - name: CHORALE_BOOTSTRAP_EXPECT
              valueFrom: {configMapKeyRef: {name: chorale-bootstrap, key: expect, optional: true}}
            - {name: CHORALE_TLS_CA, value: /certs/ca.crt}
            - {name: CHORALE_TLS_CERT, value: /certs/node.crt}
            - {name: CHORALE_TLS_KEY, value: /certs/node.key}
            - {name: CHORALE_GOSSIP_KEY_FILE, value: /certs/gossip.key}
            - {name: CHORALE_TIP_SIZE, value: 512MiB}
            - {name: CHORALE_SHUTDOWN_TIMEOUT, value: 25s}
            - {name: CHORALE_LOG_JSON, value: "true"}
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
          # /healthz doesn't depend on other nodes, so a lost majority restarts nothing.
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
          # The pause lets the service stop sending clients here. SIGTERM then drains the node: it hands over the
          # leadership, answers open publishes, and sends its subscribers to other nodes.
          lifecycle:
            preStop: {sleep: {seconds: 5}}
          # There is no CPU limit, because throttling delays heartbeats and causes elections.
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: data, mountPath: /data}
            # Don't use subPath here: the running node would never see a renewed certificate.
            - {name: certs, mountPath: /certs, readOnly: true}
      volumes:
        - name: certs
          secret: {secretName: chorale-tls, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
