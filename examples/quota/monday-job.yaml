apiVersion: backups.cozystack.io/v1alpha1
kind: BackupJob
metadata: {name: monday}
spec:
  applicationRef: {apiGroup: apps.cozystack.io, kind: Etcd, name: db}
  backupClassName: cozy-default
