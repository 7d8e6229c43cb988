apiVersion: v2
name: slotward
description: An in-memory datastore for clients of Redis, as a cluster or as a master with replicas, watched by sentinels
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.25.0-0"
keywords: [redis, valkey, cache, database]
