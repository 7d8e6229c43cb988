apiVersion: v2
name: slotward-operator
description: The operator for SlotwardCluster resources
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.27.0-0"
