apiVersion: kopiur.home-operations.com/v1alpha1
kind: Repository
metadata:
  name: azure
  namespace: default
spec:
  backend:
    azure:
      storageAccount: examplebackups
      container: backups
      prefix: cluster-a/
      auth:
        secretRef: { name: azure }
  encryption:
    passwordSecretRef: { name: azure }
  create: { enabled: true }
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: Repository
metadata:
  name: gcs
  namespace: default
spec:
  backend:
    gcs:
      bucket: backups
      prefix: cluster-a/
      auth:
        secretRef: { name: gcs }
  encryption:
    passwordSecretRef: { name: gcs }
  create: { enabled: true }
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: Repository
metadata:
  name: sftp
  namespace: default
spec:
  backend:
    sftp:
      host: nas.example.org
      username: backup
      path: /tank/backups/cluster-a
      auth:
        secretRef: { name: sftp }
  encryption:
    passwordSecretRef: { name: sftp }
  create: { enabled: true }
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: Repository
metadata:
  name: webdav
  namespace: default
spec:
  backend:
    webDav:
      url: https://nas.example.org/backups/cluster-a
      auth:
        secretRef: { name: webdav }
  encryption:
    passwordSecretRef: { name: webdav }
  create: { enabled: true }
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: Repository
metadata:
  name: aws
  namespace: default
spec:
  backend:
    s3:
      bucket: backups
      prefix: cluster-a/
      region: eu-north-1
      auth:
        workloadIdentity: { serviceAccountName: backup }
  encryption:
    passwordSecretRef: { name: aws }
  create: { enabled: true }
