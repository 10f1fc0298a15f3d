apiVersion: v1
kind: ResourceQuota
metadata:
  name: backups
  namespace: holdfast-example
spec:
  hard:
    backups.cozystack.io/size: 100Gi
    backups.cozystack.io/count: "50"
