image:
  # Where you have pushed the image. Required.
  repository: ""
  # By default, the appVersion of the chart.
  tag: ""
  # Names of secrets for the registry.
  pullSecrets: []

# The number of voters, from 1 to 9: usually 3 or 5. If you lower it, the upgrade removes nodes from the cluster.
replicas: 3
# The number of further nodes that serve clients, but never vote.
nonVoters: 0

# Stops all nodes, and keeps their data. It also adds the templates of the Jobs for a restore or a lost majority.
stopped: false

clusterDomain: cluster.local

tls:
  # The secret with ca.crt, tls.crt and tls.key, as cert-manager writes it. By default, RELEASE-tls.
  secret: ""
  # The secret with gossip.key. By default, RELEASE-gossip.
  gossipSecret: ""
  # A config map whose key "client-ca.crt" holds the CAs of client certificates. Without it, clients need tokens.
  clientCAs: ""

# Kubernetes doesn't let you change these two after the installation.
storage:
  size: 100Gi
  # By default, the default class of the cluster.
  className: ""

# A node divides the memory limit among its buffers.
# There is no CPU limit, because throttling delays heartbeats and causes elections.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}

# Flags of "chorale serve", without "--". The flags that other values control aren't allowed here.
settings:
  log-json: true

objectStore:
  # Such as s3://BUCKET/PREFIX. Empty turns it off.
  url: ""
  # How much history each node keeps on its volume, such as 50GiB or 30d. By default, all of it.
  localHistory: ""
  # A secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Leave it empty if the service account has a role.
  credentialsSecret: ""

backup:
  # Such as s3://BUCKET/PREFIX, or the name of a directory in the claim. Empty turns backups off.
  to: ""
  # A persistent volume claim of yours, if the backup doesn't go to a bucket.
  claim: ""
  # One schedule per generation, as for cron. The first writes to TO/1, the second to TO/2, and so on. Each generation
  # needs the space of a complete backup. One with the schedule "" runs only when you start it.
  schedules: ["0 3 * * 1", "0 3 * * 2", "0 3 * * 3", "0 3 * * 4", "0 3 * * 5", "0 3 * * 6", "0 3 * * 0"]
  # When each generation is read and checked. A shorter list repeats. Choose times at which no backup runs.
  verifySchedules: ["0 15 1 * *", "0 15 2 * *", "0 15 3 * *", "0 15 4 * *", "0 15 5 * *", "0 15 6 * *", "0 15 7 * *"]
  # A secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Leave it empty if the service account has a role.
  credentialsSecret: ""
  # Public keys of age, to which the backup is encrypted.
  recipients: []
  # A secret whose key "identity" holds the secret key of age. Verifying and restoring need it. Without it, each
  # encrypted backup runs with --repair, which reads all files.
  identitySecret: ""

# A config map with PEM files of CAs to trust in calls to other services, such as the object store.
# They replace the public CAs that the program knows.
trustedCAs: ""

# Lets evictions take only one node at a time.
disruptionBudget:
  enabled: true

# Lets only the nodes reach the ports of Raft and gossip.
networkPolicy:
  enabled: true
  # Who may reach the API and HTTP, as in the field "from" of a network policy. Remember Prometheus.
  # If the list is empty, everybody may. Untrusted networks must reach only the proxy, and none of these ports.
  clients: []

# For the Prometheus Operator.
serviceMonitor:
  enabled: false
  # A secret whose key "token" holds any Chorale token. Required.
  tokenSecret: ""
  # Labels by which your Prometheus selects service monitors.
  labels: {}

# The user and group of all pods. Any ID but 0 works. Set it to "auto" on OpenShift, which chooses one itself.
user: 65532

# Each voter needs a machine of its own. Turn this off only to try the chart on a small cluster.
separateMachines: true
nodeSelector: {}
tolerations: []
priorityClassName: ""
serviceAccountName: ""
podAnnotations: {}

# These are added to all pods as they are. Use them for secrets, or for a shared directory as the object store.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
