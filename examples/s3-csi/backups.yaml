apiVersion: v1
kind: Namespace
metadata:
  name: holdfast-s3-example
  labels:
    pod-security.kubernetes.io/enforce: restricted
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: Repository
metadata:
  name: offsite
  namespace: holdfast-s3-example
spec:
  backend:
    s3:
      endpoint: s3.example.org
      bucket: backups
      auth:
        secretRef: { name: offsite }
  encryption:
    passwordSecretRef: { name: offsite }
  create: { enabled: true }
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: SnapshotPolicy
metadata:
  name: data
  namespace: holdfast-s3-example
spec:
  repository: { name: offsite }
  sources:
    - pvc: { name: data }
  # Reads a crash-consistent CSI VolumeSnapshot instead of the live volume.
  copyMethod: Snapshot
  retention:
    keepLatest: 3
    keepHourly: 24
    keepDaily: 14
    keepWeekly: 8
    keepMonthly: 12
    keepAnnual: 3
  verification:
    # Reads a sample every week, and test-restores the newest backup every month.
    quick:
      schedule: { cron: "H 4 * * 0" }
    deep:
      schedule: { cron: "H 5 1 * *" }
      capacity: 20Gi
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: SnapshotSchedule
metadata:
  name: data
  namespace: holdfast-s3-example
spec:
  policyRef: { name: data }
  schedule: { cron: "H * * * *" }
