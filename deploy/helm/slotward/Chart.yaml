apiVersion: v2
name: slotward
description: A Redis-compatible in-memory datastore, as a cluster or a master with replicas, monitored by sentinels
type: application
version: 0.6.0-dev
appVersion: 0.6.0-dev
kubeVersion: ">=1.25.0-0"
keywords: [redis, valkey, cache, database]
