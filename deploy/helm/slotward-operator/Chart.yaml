apiVersion: v2
name: slotward-operator
description: The operator for SlotwardCluster resources
type: application
version: 0.6.0-dev
appVersion: 0.6.0-dev
kubeVersion: ">=1.27.0-0"
