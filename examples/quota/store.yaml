apiVersion: ledger.backups.cozystack.io/v1alpha1
kind: BackupStore
metadata: {name: quota-example}
spec:
  endpoint: http://bucket.quota-example.svc:9000
  region: us-east-1
  bucket: archive
  credentials: {name: bucket, namespace: quota-example}
  layout:
    path: "{namespace}/{application}/{artifact...}"
