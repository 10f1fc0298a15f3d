apiVersion: backups.cozystack.io/v1alpha1
kind: RestoreJob
metadata: {name: back-to-monday}
spec:
  backupRef: {name: monday}
