apiVersion: v2
name: holdfast
description: Kubernetes backup operator with mass-deletion protection and storage quotas
type: application
version: 0.1.0
appVersion: 0.1.0
# The oldest tested Kubernetes version.
kubeVersion: ">=1.32.0-0"
keywords:
  - backup
  - restore
  - protection
annotations:
  artifacthub.io/license: Apache-2.0
  artifacthub.io/category: storage
