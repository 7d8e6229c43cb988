apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: slotwardclusters.slotward.dev
spec:
  group: slotward.dev
  scope: Namespaced
  names: {kind: SlotwardCluster, plural: slotwardclusters, singular: slotwardcluster, shortNames: [swc]}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Phase, type: string, jsonPath: .status.phase}
        - {name: Available, type: string, jsonPath: '.status.conditions[?(@.type=="Available")].status'}
        - {name: Degraded, type: string, jsonPath: '.status.conditions[?(@.type=="Degraded")].status'}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        - {name: Message, type: string, jsonPath: .status.message}
      schema:
        openAPIV3Schema:
          description: A Slotward cluster, or a master with replicas, and its sentinels.
          type: object
          required: [spec]
          properties:
            metadata:
              type: object
              properties:
                name: {type: string, maxLength: 40, pattern: "^[a-z]([a-z0-9-]*[a-z0-9])?$"}
            spec:
              description: The desired state. As in the Helm chart's values, an empty string means that a field is not set.
              type: object
              required: [image, auth]
              x-kubernetes-validations:
                - {rule: self.mode == oldSelf.mode, message: mode cannot be changed}
                - rule: (has(self.tls) && self.tls.secretName != '') == (has(oldSelf.tls) && oldSelf.tls.secretName != '')
                  message: tls cannot be turned on or off
                - {rule: self.auth.enabled == oldSelf.auth.enabled, message: auth cannot be turned on or off}
                - rule: "!has(self.restore) || self.restore.store == '' || (has(oldSelf.restore) && oldSelf.restore.store != '')"
                  message: restore applies only to a new cluster
              properties:
                image: {type: string, pattern: '^\S+$', description: The image of all pods. A change starts a rolling update.}
                mode:
                  description: "cluster: keys are sharded. group: one master and its replicas, for Sentinel clients."
                  type: string
                  enum: [cluster, group]
                  default: cluster
                masters: {type: integer, minimum: 1, maximum: 1000, default: 3, description: Shards in cluster mode.}
                replicas: {type: integer, minimum: 0, maximum: 10, default: 1, description: Replicas per master.}
                rebalance: {type: boolean, default: true, description: Whether to keep the slot counts even.}
                allowEviction: {type: boolean, default: false, description: Whether moved slots or a lower maxmemory may make nodes evict keys.}
                settings: &settings
                  description: Configuration settings by name. A change starts a rolling update.
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                resources:
                  description: The compute resources of each node.
                  type: object
                  default: {requests: {cpu: 100m, memory: 1Gi}, limits: {memory: 1Gi}}
                  properties: &resources
                    requests: {type: object, x-kubernetes-preserve-unknown-fields: true, description: Reserved quantities by resource.}
                    limits: {type: object, x-kubernetes-preserve-unknown-fields: true, description: Maximum quantities by resource.}
                    claims:
                      description: The entries of the pod's resourceClaims that the container uses.
                      type: array
                      items: {type: object, x-kubernetes-preserve-unknown-fields: true}
                maxmemoryPercent:
                  description: maxmemory as a percentage of the memory limit, unless it is in settings. With 0, the most that leaves room for fragmentation, snapshots and full syncs.
                  type: integer
                  minimum: 0
                  maximum: 100
                  default: 0
                storage:
                  description: Each node's volume. It is retained when the resource is deleted.
                  type: object
                  default: {}
                  properties:
                    size:
                      description: The capacity. It can only grow.
                      type: string
                      pattern: &size '^([1-9][0-9]{0,6}(\.[0-9]+)?|0\.0*[1-9][0-9]*)[MGT]i?$'
                      default: 8Gi
                    className: &className
                      description: The StorageClass, if not the default one. It cannot be changed.
                      type: string
                      maxLength: 253
                      pattern: &name "^([a-z0-9]([a-z0-9.-]*[a-z0-9])?)?$"
                tier:
                  description: Each node's volume for rarely used values. It lasts as long as its pod.
                  type: object
                  properties:
                    size:
                      description: The capacity. If not set, all values stay in memory.
                      type: string
                      pattern: '^(([1-9][0-9]{0,6}(\.[0-9]+)?|0\.0*[1-9][0-9]*)[MGT]i?)?$'
                    className:
                      description: A StorageClass of local SSDs. If not set, an emptyDir is used.
                      type: string
                      maxLength: 253
                      pattern: *name
                podTemplate: &podTemplate
                  description: A strategic merge patch for the pod template.
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                sentinels:
                  description: The pods that monitor the masters and run failovers.
                  type: object
                  default: {}
                  properties:
                    count: {type: integer, enum: [1, 3, 5, 7], default: 3, description: The number of sentinels.}
                    settings: *settings
                    resources:
                      description: The compute resources of each sentinel.
                      type: object
                      default: {requests: {cpu: 50m, memory: 64Mi}, limits: {memory: 256Mi}}
                      properties: *resources
                    storage:
                      description: Each sentinel's volume.
                      type: object
                      default: {}
                      properties:
                        size: {type: string, pattern: *size, default: 1Gi, description: The capacity. It can only grow.}
                        className: *className
                    podTemplate: *podTemplate
                service:
                  description: The Service NAME, for Cluster and Sentinel clients.
                  type: object
                  properties: &service
                    type: &serviceType
                      description: The type of the Service. The default is ClusterIP.
                      type: string
                      enum: [ClusterIP, NodePort, LoadBalancer]
                    annotations: &serviceAnnotations
                      description: Annotations of the Service, for example to configure a load balancer.
                      type: object
                      additionalProperties: {type: string}
                masterService:
                  description: The Services NAME-master and NAME-replicas, for clients without Cluster or Sentinel support.
                  type: object
                  properties:
                    enabled: {type: boolean, default: false, description: Whether to open the proxy ports and create the Services.}
                    type: *serviceType
                    annotations: *serviceAnnotations
                    replicas: {type: integer, description: &unused Accepted as by the Helm chart. It has no effect.}
                    image: {type: string, description: *unused}
                    resources: {type: object, x-kubernetes-preserve-unknown-fields: true, description: *unused}
                auth:
                  description: The default user's password. A change of the password is applied online.
                  type: object
                  x-kubernetes-validations:
                    - rule: "!self.enabled || (has(self.secretName) && self.secretName != '')"
                      message: "set either secretName or enabled: false"
                  properties:
                    enabled: {type: boolean, default: true, description: Whether clients need a password. It cannot be changed.}
                    secretName: {type: string, maxLength: 253, pattern: *name, description: The Secret with the password.}
                    passwordKey: {type: string, minLength: 1, default: password, description: The password's key in the Secret.}
                    oldPasswordSeconds:
                      description: How long the previous password stays valid. Mounted Secrets take up to two minutes to update.
                      type: integer
                      minimum: 120
                      default: 3600
                encryption:
                  description: Encryption at rest, for nodes and sentinels.
                  type: object
                  required: [secretName]
                  properties:
                    secretName:
                      description: The Secret whose field `keys` holds the key file.
                      type: string
                      maxLength: 253
                      pattern: *name
                tls:
                  description: TLS for all connections. It cannot be turned on or off later.
                  type: object
                  required: [secretName]
                  properties:
                    secretName: &certificates
                      description: The Secret with tls.crt, tls.key and ca.crt.
                      type: string
                      maxLength: 253
                      pattern: *name
                    authClients: {type: string, enum: ["no", optional], default: "no", description: Whether to verify client certificates.}
                region:
                  description: Opens region-port, for replication to or from a second region. Its CA must not sign client certificates.
                  type: object
                  required: [name]
                  x-kubernetes-validations:
                    - rule: self.name == '' || (has(self.secretName) && self.secretName != '')
                      message: a region needs secretName
                  properties:
                    name: {type: string, maxLength: 63, pattern: "^[A-Za-z0-9_.-]*$", description: The name of this region.}
                    secretName: *certificates
                    announce:
                      description: The HOST:PORT at which the other region reaches this one. The default is the Service's DNS name.
                      type: string
                      pattern: '^([A-Za-z0-9.:\[\]-]+:[0-9]+)?$'
                    join:
                      description: The HOST:PORT of another region. This one joins it while it is empty, and all accept writes.
                      type: string
                      pattern: '^([A-Za-z0-9.:\[\]-]+:[0-9]+)?$'
                    service: {type: object, properties: *service, description: The Service NAME-region.}
                metrics:
                  description: Integration with the Prometheus Operator.
                  type: object
                  properties:
                    podMonitor:
                      description: A PodMonitor for the nodes and sentinels.
                      type: object
                      properties:
                        enabled: {type: boolean, default: false, description: Whether to create it.}
                        interval: {type: string, pattern: "^[0-9]+(ms|s|m|h)$", default: 15s, description: The scrape interval.}
                        labels: {type: object, additionalProperties: {type: string}, description: Labels by which Prometheus selects it.}
                updates:
                  description: >-
                    pauseBeforeMasters stops a rolling update after the sentinels and replicas. With onDelete, a pod
                    is updated when it is deleted, without any checks.
                  type: string
                  enum: [automatic, pauseBeforeMasters, onDelete]
                  default: automatic
                maintenanceWindow:
                  description: When working pods may be restarted. Scaling and repairs happen at any time.
                  type: object
                  required: [start, duration]
                  properties:
                    days:
                      description: The days on which the window opens. The default is every day.
                      type: array
                      items: {type: string, enum: [Mon, Tue, Wed, Thu, Fri, Sat, Sun]}
                    start: {type: string, pattern: "^([01][0-9]|2[0-3]):[0-5][0-9]$", description: "The time at which it opens, as HH:MM."}
                    duration: {type: string, pattern: "^[1-9][0-9]{0,3}(m|h|h[0-9]{1,2}m)$", description: "Its length, such as 2h30m."}
                    timeZone:
                      description: A name such as Europe/Berlin. The default is UTC.
                      type: string
                      pattern: "^[A-Za-z][A-Za-z0-9_+/-]*$"
                paused: {type: boolean, description: Stops all changes to the cluster. The status is still reported.}
                hibernate: {type: boolean, description: "Stops the nodes, sentinels and backup schedule, and keeps the volumes."}
                terminationGracePeriodSeconds:
                  description: A node's shutdown timeout. It must cover the handover and the final snapshot.
                  type: integer
                  minimum: 1
                  maximum: 86400
                  default: 300
                redundancyWaitSeconds:
                  description: Additional time for which a deleted pod keeps running while its shard or the majority depends on it.
                  type: integer
                  minimum: 0
                  default: 3600
                backup:
                  description: Scheduled backups.
                  type: object
                  required: [store]
                  x-kubernetes-validations: &storeRules
                    - rule: "!self.store.startsWith('/') || (has(self.claimName) && self.claimName != '')"
                      message: a store below /backups needs claimName
                  properties:
                    store: &store
                      description: s3://BUCKET/PREFIX, or a directory below /backups, where claimName is mounted.
                      type: string
                      maxLength: 1024
                      pattern: "^(s3://.+|/backups(/.*)?)?$"
                    schedule: {type: string, default: "0 3 * * *", description: The schedule in Cron format.}
                    follow: {type: boolean, default: false, description: "Back up continuously, for point-in-time recovery."}
                    keep:
                      description: "Retention: a count (7) or a duration (14d). By default, all backups are kept."
                      x-kubernetes-int-or-string: true
                      minimum: 1
                      pattern: "^([1-9][0-9]*[hdw]?)?$"
                    recipients:
                      description: Public keys from age-keygen that the backups are encrypted to.
                      type: array
                      items: {type: string, pattern: "^age1[a-z0-9]+$"}
                    allowPlaintext: {type: boolean, description: Allows unencrypted backups of an encrypted cluster.}
                    secretName: &storeSecret
                      description: A Secret with environment variables, such as AWS_ACCESS_KEY_ID.
                      type: string
                      maxLength: 253
                      pattern: *name
                    claimName: &claimName
                      description: A PersistentVolumeClaim that is mounted at /backups.
                      type: string
                      maxLength: 253
                      pattern: *name
                    podTemplate: *podTemplate
                restore:
                  description: A backup to restore once, after the cluster is formed.
                  type: object
                  required: [store]
                  x-kubernetes-validations: *storeRules
                  properties:
                    store: *store
                    toTime:
                      description: The point in time to restore, such as 2026-11-21T10:00:00Z. It needs a continuous backup.
                      type: string
                      pattern: "^([0-9]{4}-[0-9]{2}-[0-9]{2}[Tt][0-9:]{8}.*)?$"
                    name: {type: string, description: "The backup, if the store has those of several deployments."}
                    allowPlaintext: {type: boolean, description: Allows an unencrypted copy of an encrypted cluster.}
                    replacesSource:
                      description: Allows backup.store to be the same store. Set it only if the source no longer runs.
                      type: boolean
                    secretName: *storeSecret
                    claimName: *claimName
                    podTemplate: *podTemplate
            status:
              description: The observed state.
              type: object
              properties:
                phase:
                  description: A summary of the Ready condition.
                  type: string
                  enum: [Reconciling, Scaling, Updating, Restoring, Joining, Ready, Invalid, Paused, Hibernated]
                message: {type: string, description: What the operator is doing or waiting for.}
                observedGeneration: &generation {type: integer, description: The generation of the resource that this describes.}
                image: {type: string, description: The image of the last completed update.}
                restore: {type: string, enum: [Pending, Running, Completed, Failed], description: The state of the restore.}
                lastBackupTime: {type: string, format: date-time, description: The time of the newest backup or increment.}
                certificateExpiryTime: {type: string, format: date-time, description: The earliest expiry of the served certificates.}
                shards:
                  description: The shards, as the sentinels last reported them.
                  type: array
                  items:
                    type: object
                    properties:
                      name: {type: string, description: The shard's name.}
                      master: {type: string, description: The master's address.}
                      replicas: {type: array, items: {type: string}, description: The replicas' addresses.}
                      slots: {type: integer, description: The number of hash slots.}
                conditions:
                  description: The conditions Ready, Available and Degraded.
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status]
                    properties:
                      type: {type: string, description: The condition's name.}
                      status: {type: string, description: "True, False or Unknown."}
                      reason: {type: string, description: An identifier for the cause.}
                      message: {type: string, description: A description of the cause.}
                      observedGeneration: *generation
                      lastTransitionTime: {type: string, format: date-time, description: When the status last changed.}
