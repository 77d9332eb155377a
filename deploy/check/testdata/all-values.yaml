# Turns on everything in the chart.
image: {repository: my-repository, tag: my-tag, pullSecrets: [my-pull-secret]}
replicas: 5
nonVoters: 2
user: 1000680000
clusterDomain: my-domain
tls: {secret: my-certificates, gossipSecret: my-gossip, clientCAs: my-client-cas}
storage: {size: 7Gi, className: my-class}
resources: {limits: {memory: 3Gi}}
settings: {http-prefix: /my-prefix, fetch-rate: 1000000, compact: false}
objectStore: {url: "s3://my-bucket/a?region=b", localHistory: my-history, credentialsSecret: my-credentials}
backup:
  to: my-backup
  claim: my-backup-claim
  schedules: [my-schedule, my-other-schedule]
  verifySchedules: [my-verify-schedule]
  credentialsSecret: my-backup-credentials
  recipients: [my-recipient]
  identitySecret: my-identity
trustedCAs: my-cas
networkPolicy:
  clients: [{podSelector: {matchLabels: {app: my-client}}}]
serviceMonitor: {enabled: true, tokenSecret: my-token, labels: {release: my-prometheus}}
nodeSelector: {disk: my-disk}
tolerations: [{key: my-taint, operator: Exists}]
priorityClassName: my-priority
serviceAccountName: my-account
podAnnotations: {note: my-note}
extraEnv: [{name: A, value: my-variable}]
extraVolumes: [{name: shared, persistentVolumeClaim: {claimName: my-claim}}]
extraVolumeMounts: [{name: shared, mountPath: /my-mount}]
