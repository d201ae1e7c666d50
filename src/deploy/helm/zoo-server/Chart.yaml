apiVersion: v2
name: zoo-server
description: A drop-in successor of the Apache ZooKeeper server
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.25.0-0"
keywords: [zookeeper, coordination]
annotations:
  licenses: Apache-2.0
