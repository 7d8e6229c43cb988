# docs/deploy/kubernetes.md leads through these. values.schema.json refuses what makes no sense.

# cluster: shards share the keys; clients speak the cluster protocol.
# group:   one master and its replicas; clients ask the sentinels who is master (mymaster).
mode: cluster
# Shards, in mode cluster.
masters: 3
# Replicas of each master. Without any, a restart of a master is an outage of its keys.
replicas: 1

auth:
  # Off: whoever reaches the pods may do everything.
  enabled: true
  # The Secret with the password of the user `default`. You make it:
  #   kubectl create secret generic slotward --from-literal=password="$(openssl rand -hex 24)"
  secretName: ""
  passwordKey: password

tls:
  # A Secret with tls.crt, tls.key and ca.crt, as cert-manager makes it. With it, all connections are encrypted. Nodes
  # take a renewed certificate by themselves.
  secretName: ""
  # Whether a certificate that a client shows is looked at: no, optional. Nobody has to show one: Kubernetes's probes cannot.
  authClients: "no"

# Settings of the nodes (docs/reference/configuration.md). A change restarts the nodes one by one; for a change without a restart use
# `slotward cluster config`.
settings:
  appendonly: "yes"
#  maxmemory-policy: allkeys-lru

# maxmemory in percent of the memory limit below, unless `settings` has a maxmemory. The rest is for buffers, replicas that
# come, and fragments.
maxmemoryPercent: 70
resources:
  requests: {cpu: 100m, memory: 1Gi}
  limits: {memory: 1Gi}

storage:
  # Volumes may grow (docs/deploy/kubernetes.md); they stay when the release is deleted.
  size: 8Gi
  # Empty: the cluster's default.
  className: ""

sentinels:
  count: 3
  settings: {}
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 256Mi}
  storage: {size: 1Gi, className: ""}

# Every pod serves metrics and health over HTTP on this port (setting http-port):
#   /metrics        for Prometheus, with the names of redis_exporter
#   /health         the process answers; the liveness probe
#   /health/ready   its data are there and it is part of its shard; the readiness probe, for which updates wait
httpPort: 9121

# A service RELEASE-master that leads to the master, for clients that know neither clusters nor sentinels. HAProxy asks the
# nodes which of them it is. Only in mode group.
masterService:
  enabled: false
  replicas: 2
  image: haproxy:lts-alpine
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 256Mi}

metrics:
  # Both need Prometheus's operator.
  podMonitor: {enabled: false, interval: 15s, labels: {}}
  rules: {enabled: false, labels: {}}

backup:
  # Empty: no backups. s3://BUCKET/PREFIX, or /backups with a claim below.
  store: ""
  schedule: "0 3 * * *"
  # Keep every second until the next backup begins, for `restore.toTime`.
  follow: false
  # A Secret whose keys are variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_ENDPOINT_URL, AWS_REGION.
  secretName: ""
  # A PersistentVolumeClaim that is mounted at /backups.
  claimName: ""

restore:
  # Fills the empty release once from this store.
  store: ""
  # As of this second, if the backup followed: 2026-11-21T10:00:00Z
  toTime: ""
  secretName: ""
  claimName: ""

image:
  repository: slotward
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local

# How long a pod may take to end: a master hands over, and the last snapshot is written.
terminationGracePeriodSeconds: 300
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
# Empty: nodes, and sentinels, prefer different machines and zones.
affinity: {}
priorityClassName: ""
