# Gives each pod a name that survives changes of its IP address.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{ include "chorale.labels" . }}
spec:
  clusterIP: None
  # A node can't become ready before it has found the others.
  publishNotReadyAddresses: true
  selector: {{ include "chorale.labels" . }}
  ports:
    - {name: api, port: 7070, targetPort: api}
    - {name: http, port: 7071, targetPort: http}
    - {name: raft, port: 7072, targetPort: raft}
    - {name: gossip, port: 7073, targetPort: gossip}
    - {name: gossip-udp, port: 7073, targetPort: gossip-udp, protocol: UDP}
---
# This name exists while a voter is ready and isn't being deleted. The hooks look it up: see "chorale chart --help".
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-ready
  labels: {{ include "chorale.labels" . }}
spec:
  clusterIP: None
  selector: {{ include "chorale.roleLabels" (list . "voter") }}
  ports:
    - {name: api, port: 7070, targetPort: api}
---
# The address for clients. It leads to a node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "chorale.labels" . }}
spec:
  selector: {{ include "chorale.labels" . }}
  ports:
    - {name: api, port: 7070, targetPort: api}
    - {name: http, port: 7071, targetPort: http}
