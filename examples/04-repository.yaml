apiVersion: kopiur.home-operations.com/v1alpha1
kind: Repository
metadata:
  name: backups
  namespace: holdfast-example
spec:
  engine: Restic
  backend:
    filesystem:
      path: /repository
      volume:
        pvc:
          name: backups
  encryption:
    passwordSecretRef:
      name: backups
  create:
    enabled: true
  # Frees the space of deleted backups. With Restic, enable it in only one cluster per repository.
  maintenance:
    enabled: true
  deletionProtection:
    threshold: 10
    # How long a deleted backup can be undeleted. Its storage is freed after that.
    recoveryWindow: 168h
