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
              type: object
              required: [image, auth]
              x-kubernetes-validations:
                - {rule: self.mode == oldSelf.mode, message: mode cannot be changed}
                - {rule: has(self.tls) == has(oldSelf.tls), message: tls cannot be turned on or off}
                - {rule: self.auth.enabled == oldSelf.auth.enabled, message: auth cannot be turned on or off}
                - {rule: "!has(self.restore) || has(oldSelf.restore)", message: restore applies only to a new cluster}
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
                settings: &settings
                  description: Configuration settings by name. A change starts a rolling update.
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                resources:
                  type: object
                  default: {requests: {cpu: 100m, memory: 1Gi}, limits: {memory: 1Gi}}
                  properties: &resources
                    requests: &quantities
                      type: object
                      additionalProperties: {x-kubernetes-int-or-string: true, pattern: '^[0-9]+(\.[0-9]+)?([mk]|Ki|[MGT]i?)?$'}
                    limits: *quantities
                masterService:
                  description: The Services NAME-master and NAME-replicas, for clients without Cluster or Sentinel support.
                  type: object
                  properties:
                    enabled: {type: boolean, default: false}
                maxmemoryPercent:
                  description: maxmemory as a percentage of the memory limit, unless it is in settings.
                  type: integer
                  minimum: 1
                  maximum: 100
                  default: 70
                storage:
                  description: Each node's volume. It can grow, and is retained when the resource is deleted.
                  type: object
                  default: {}
                  properties:
                    size: {type: string, pattern: &size '^[1-9][0-9]{0,6}(\.[0-9]+)?[MGT]i?$', default: 8Gi}
                    className: &name {type: string, maxLength: 253, pattern: "^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$"}
                podTemplate: &podTemplate
                  description: Merged into the pod template. Containers, volumes and variables are matched by name.
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                sentinels:
                  type: object
                  default: {}
                  properties:
                    count: {type: integer, enum: [1, 3, 5, 7], default: 3}
                    settings: *settings
                    resources:
                      type: object
                      default: {requests: {cpu: 50m, memory: 64Mi}, limits: {memory: 256Mi}}
                      properties: *resources
                    storage:
                      type: object
                      default: {}
                      properties:
                        size: {type: string, pattern: *size, default: 1Gi}
                        className: *name
                    podTemplate: *podTemplate
                auth:
                  description: The Secret with the default user's password. A change of the password is applied online.
                  type: object
                  x-kubernetes-validations:
                    - {rule: self.enabled == has(self.secretName), message: "set either secretName or enabled: false"}
                  properties:
                    enabled: {type: boolean, default: true}
                    secretName: *name
                    passwordKey: {type: string, minLength: 1, default: password}
                    oldPasswordSeconds:
                      description: How long the previous password stays valid. Mounted Secrets take up to two minutes to update.
                      type: integer
                      minimum: 120
                      default: 3600
                tls:
                  description: The Secret with tls.crt, tls.key and ca.crt. If set, all connections use TLS.
                  type: object
                  required: [secretName]
                  properties:
                    secretName: *name
                    authClients: {type: string, enum: ["no", optional], default: "no"}
                updates:
                  description: pauseBeforeMasters stops a rolling update after the sentinels and replicas.
                  type: string
                  enum: [automatic, pauseBeforeMasters]
                  default: automatic
                backup:
                  description: Scheduled backups. secretName supplies environment variables, such as AWS_ACCESS_KEY_ID.
                  type: object
                  required: [store]
                  x-kubernetes-validations: &storeRules
                    - {rule: "self.store.startsWith('/') == has(self.claimName)", message: "claimName is for, and required by, a store below /backups"}
                  properties:
                    store: &store
                      description: s3://BUCKET/PREFIX, or a directory below /backups, where claimName is mounted.
                      type: string
                      maxLength: 1024
                      pattern: "^(s3://.+|/backups(/.*)?)$"
                    schedule: {type: string, default: "0 3 * * *"}
                    follow: {type: boolean, default: false, description: "Back up continuously, for point-in-time recovery."}
                    keep: {type: string, pattern: "^[1-9][0-9]*[hdw]?$", description: 'Retention: a count ("7") or a duration (14d).'}
                    secretName: *name
                    claimName: *name
                    podTemplate: *podTemplate
                restore:
                  description: A backup to restore once, after the cluster is formed.
                  type: object
                  required: [store]
                  x-kubernetes-validations: *storeRules
                  properties:
                    store: *store
                    toTime: {type: string, format: date-time}
                    secretName: *name
                    claimName: *name
                    podTemplate: *podTemplate
            status:
              type: object
              properties:
                phase: {type: string, enum: [Reconciling, Scaling, Updating, Restoring, Ready, Invalid]}
                message: {type: string}
                observedGeneration: {type: integer}
                image: {type: string, description: The image of the last completed update.}
                restore: {type: string, enum: [Pending, Running, Completed, Failed]}
                lastBackupTime: {type: string, format: date-time}
                certificateExpiryTime: {type: string, format: date-time, description: The earliest expiry of the served certificates.}
                shards:
                  type: array
                  items:
                    type: object
                    properties:
                      name: {type: string}
                      master: {type: string}
                      replicas: {type: array, items: {type: string}}
                      slots: {type: integer}
                conditions:
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status]
                    properties:
                      type: {type: string}
                      status: {type: string}
                      reason: {type: string}
                      message: {type: string}
                      observedGeneration: {type: integer}
                      lastTransitionTime: {type: string, format: date-time}
