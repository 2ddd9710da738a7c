apiVersion: v2
name: aquifer
description: Kafka logs in object storage
type: application
version: 0.8.0
appVersion: "0.8.0"
# Brokers take their node id from the pod index label, which Kubernetes sets since 1.28.
kubeVersion: ">=1.28.0-0"
