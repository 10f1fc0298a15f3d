# A driver creates this object after it has uploaded the data.
apiVersion: backups.cozystack.io/v1alpha1
kind: Backup
metadata: {name: monday}
spec:
  applicationRef: {apiGroup: apps.cozystack.io, kind: Etcd, name: db}
  strategyRef: {apiGroup: strategy.backups.cozystack.io, kind: Etcd, name: default}
status:
  phase: Ready
  artifact:
    uri: s3://archive/quota-example/db/monday.db
    sizeBytes: 6442450944 # 6Gi
