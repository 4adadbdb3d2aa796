# README.md explains how to use these values.

image:
  repository: kvorum # not on a public registry; load it onto each machine or use your own registry
  tag: "" # defaults to the chart's appVersion
  pullPolicy: IfNotPresent
  pullSecrets: [] # names of Secrets

# The number of nodes: 1, 3, 5 or 7. Change it with `helm upgrade`, never with `kubectl scale`.
replicas: 3

# Persistent storage for each node. This can't be changed after installation.
storage:
  size: 8Gi
  className: "" # leave empty to use the default StorageClass

# Don't set a CPU limit: a throttled leader misses heartbeats.
resources:
  requests: {cpu: 100m, memory: 256Mi}
  limits: {memory: 512Mi}

# The initial management token. By default, a Job generates it.
token:
  existingSecret: "" # must contain a lowercase UUID in its `token` key

# The certificate that all nodes share. By default, a Job creates it, and a CronJob renews it.
tls:
  existingSecret: "" # must contain tls.crt, tls.key, and ca.crt
  issuerRef: {} # lets cert-manager issue the certificate, for example {kind: ClusterIssuer, name: internal}
  days: 90 # certificate lifetime; renewed after two-thirds of it has passed
  schedule: "17 3 * * *" # when the CronJob checks the certificate

# Disable plain HTTP on port 8500. Clients, Jobs, probes, and Prometheus then use HTTPS on 8501.
httpsOnly: false

# Restrict the peer port to kvorum nodes, and the API to the chart's pods and `clients`.
networkPolicy:
  enabled: false
  clients: [{podSelector: {}}] # NetworkPolicy `from` entries; defaults to all pods in this namespace

backup:
  to: "" # s3://bucket/prefix; leave empty to disable backups
  every: 1h
  keep: last=24,daily=7,weekly=4
  existingSecret: "" # Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, and any other AWS_* variables
  keySecret: "" # Secret with an age-keygen file in `key`; leave empty to disable encryption

# Resources for the Prometheus Operator and Grafana's dashboard sidecar.
monitoring:
  serviceMonitor: false
  rules: false
  dashboard: false
  labels: {} # extra labels to match your Prometheus selectors
  repositoryUrl: "" # turns the runbook paths of alerts into links, e.g. https://git.example.com/kvorum/blob/main/

# Other settings from docs/reference/configuration.md, such as {workers: 2, log_level: debug}.
settings: {}
settingsSecret: "" # Secret with sensitive environment variables, such as KVORUM_REDIS_URL

# These apply to all pods, including Job pods.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch # otherwise each mount opens the node's files to the group
  seccompProfile: {type: RuntimeDefault}
nodeSelector: {}
tolerations: []
podLabels: {}
podAnnotations: {}

# These apply only to server pods.
serviceAccountAnnotations: {} # for keyless bucket access through workload identity
priorityClassName: ""
affinity: {} # overrides the default pod anti-affinity
