apiVersion: v1
kind: ResourceQuota
metadata: {name: backups}
spec:
  hard:
    backups.cozystack.io/size: 5Gi
    backups.cozystack.io/count: "10"
