apiVersion: kopiur.home-operations.com/v1alpha1
kind: SnapshotPolicy
metadata:
  name: photos
  namespace: holdfast-example
spec:
  repository:
    name: backups
  # Reads the live volume. Remove this line to back up from a CSI VolumeSnapshot.
  copyMethod: Direct
  sources:
    - pvc:
        name: photos
  retention:
    keepLatest: 3
    keepDaily: 14
