apiVersion: kopiur.home-operations.com/v1alpha1
kind: SnapshotPolicy
metadata:
  name: data
  namespace: holdfast-team-b
spec:
  repository: { kind: ClusterRepository, name: shared }
  sources:
    - pvc: { name: data }
  retention: { keepLatest: 3, keepDaily: 14, keepWeekly: 8 }
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: SnapshotSchedule
metadata:
  name: data
  namespace: holdfast-team-b
spec:
  policyRef: { name: data }
  schedule: { cron: "H 2 * * *" }
