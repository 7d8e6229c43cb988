# See docs/deploy/kubernetes.md for a guide. values.schema.json validates these values.

# cluster: keys are sharded; clients use the cluster protocol.
# group:   one master and its replicas; clients discover the master (mymaster) through the sentinels.
mode: cluster
# Number of shards in cluster mode.
masters: 3
# Number of replicas per master. With 0, a master's keys are unavailable while it restarts.
replicas: 1
# If false, upgrades keep an uneven slot distribution, such as from `slotward cluster rebalance --by memory`.
rebalance: true
# If true, a change may make nodes evict keys, as when a full cache is scaled in or gets a lower maxmemory.
allowEviction: false

auth:
  # If false, any client that can reach the pods has full access.
  enabled: true
  # An existing Secret with the password of the `default` user. To create one:
  #   kubectl create secret generic slotward --from-literal=password="$(openssl rand -hex 24)"
  secretName: ""
  passwordKey: password

tls:
  # A Secret with tls.crt, tls.key and ca.crt, as created by cert-manager. If set, all connections use TLS. Nodes reload
  # renewed certificates automatically.
  secretName: ""
  # Client certificate verification: no or optional. It cannot be required, because probes have no certificate.
  authClients: "no"

encryption:
  # A Secret whose field `keys` holds the key file for encryption at rest. To enable it in an existing release, or to
  # change a key, follow docs/operate/encryption.md.
  secretName: ""

# Node settings (docs/reference/configuration.md). A change triggers a rolling restart. To change a setting without a
# restart, use `slotward cluster config`.
settings:
  appendonly: "yes"
#  maxmemory-policy: allkeys-lru

# maxmemory as a percentage of the memory limit below, unless `settings` sets maxmemory. With 0, it is the most that
# leaves room for fragmentation, snapshots and full syncs (docs/operate/guarantees.md#memory): 656 MiB of 1 GiB.
maxmemoryPercent: 0
resources:
  requests: {cpu: 100m, memory: 1Gi}
  limits: {memory: 1Gi}

storage:
  # Volumes can be expanded (docs/deploy/kubernetes.md) and are retained when the release is deleted.
  size: 8Gi
  # If empty, the default StorageClass is used.
  className: ""

# A volume for rarely used values (docs/operate/tiering.md). It needs a memory limit or maxmemory, and lasts as long as
# its pod.
tier:
  # If empty, all values stay in memory.
  size: ""
  # A StorageClass of local SSDs. If empty, an emptyDir on the Kubernetes node's disk is used.
  className: ""

sentinels:
  count: 3
  settings: {}
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 256Mi}
  storage: {size: 1Gi, className: ""}

# Every pod serves metrics and health over HTTP on this port (setting http-port):
#   /metrics        Prometheus metrics, named as in redis_exporter
#   /health         liveness probe: the process responds
#   /health/ready   readiness probe: the pod has its data and can be reached by name; rolling updates wait for it
httpPort: 9121

# The Service for Cluster and Sentinel clients. They must also reach the pods.
service: {type: ClusterIP, annotations: {}}

# The Services RELEASE-master and RELEASE-replicas, for clients without Cluster or Sentinel support. They lead to the
# nodes' proxy ports. The values `replicas`, `image` and `resources` are accepted here, and have no effect.
masterService:
  enabled: false
  type: ClusterIP
  annotations: {}

# Replication to or from a second region (docs/deploy/kubernetes-regions.md).
region:
  # The name of this region. If empty, region-port is closed.
  name: ""
  # A Secret with tls.crt, tls.key and ca.crt. Any certificate from this CA can read all data.
  secretName: ""
  # The HOST:PORT at which the other region reaches this one. If empty, the DNS name of the Service RELEASE-region.
  announce: ""
  # The HOST:PORT of another region. This one joins it while it is empty, and all accept writes.
  join: ""
  service: {type: ClusterIP, annotations: {}}

metrics:
  # Both require the Prometheus Operator.
  podMonitor: {enabled: false, interval: 15s, labels: {}}
  rules: {enabled: false, labels: {}}

backup:
  # s3://BUCKET/PREFIX, or /backups with claimName below. If empty, backups are disabled.
  store: ""
  schedule: "0 3 * * *"
  # Back up writes continuously until the next backup starts, for point-in-time recovery (`restore.toTime`).
  follow: false
  # Retention: a count (7) or a duration (14d). If empty, all backups are kept.
  keep: ""
  # Public keys from age-keygen that the backups are encrypted to. With `encryption`, set these or allowPlaintext.
  recipients: []
  allowPlaintext: false
  # A Secret with environment variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_ENDPOINT_URL, AWS_REGION.
  secretName: ""
  # A PersistentVolumeClaim that is mounted at /backups.
  claimName: ""

restore:
  # Restores from this store once, into an empty release.
  store: ""
  # Point in time to restore, such as 2026-11-21T10:00:00Z. Requires a backup made with `follow`.
  toTime: ""
  # The backup to restore. Required if the store holds backups of several deployments.
  name: ""
  # Allows restoring an encrypted cluster's backup into a release without `encryption`.
  allowPlaintext: false
  # Allows backup.store to be the same store. Set it only if the release that wrote the backups no longer runs.
  replacesSource: false
  # As for `backup`. For an encrypted backup, add the private key as BACKUP_IDENTITY.
  secretName: ""
  claimName: ""

# The Jobs for scaling, backup and restore. A point-in-time restore needs the memory of one shard.
jobs:
  resources:
    requests: {cpu: 50m, memory: 64Mi}
  # An existing ServiceAccount. If empty, the chart creates one with these annotations, such as an IAM role for S3.
  serviceAccountName: ""
  serviceAccountAnnotations: {}

image:
  repository: slotward
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local

# Shutdown timeout. It must cover the master's handover and the final snapshot.
terminationGracePeriodSeconds: 300
# Additional time for which a deleted pod keeps running while its shard, or the sentinels' majority, depends on it.
redundancyWaitSeconds: 3600
# Pause between the pods of a rolling update. Raise it if clients cache DNS answers themselves.
minReadySeconds: 3
# Replaces the default, which runs as user 999 or, on OpenShift, as the assigned user.
podSecurityContext: {}
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
# If empty, soft anti-affinity spreads the nodes, and the sentinels, across hosts and zones.
affinity: {}
priorityClassName: ""
