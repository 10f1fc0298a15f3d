# A repository on a PVC, and a policy for the application's volumes. Deletion protection needs no setting.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backups}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Secret
metadata: {name: backups}
stringData: {KOPIA_PASSWORD: only-for-this-example}
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: Repository
metadata: {name: backups}
spec:
  backend:
    filesystem:
      path: /repository
      volume:
        pvc: {name: backups}
  encryption:
    passwordSecretRef: {name: backups}
  create: {enabled: true}
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: SnapshotPolicy
metadata: {name: shop}
spec:
  repository: {name: backups}
  # Reads the live volumes, so that the cluster needs no VolumeSnapshots.
  copyMethod: Direct
  groupBy: None
  sources:
    - pvc: {name: carts}
    - pvc: {name: images}
    - pvc: {name: orders}
    - pvc: {name: prices}
    - pvc: {name: users}
