apiVersion: kopiur.home-operations.com/v1alpha1
kind: Restore
metadata:
  name: photos-restored
  namespace: holdfast-example
spec:
  source:
    fromPolicy: { name: photos }
  target:
    populator: {}
  policy:
    # Use Continue to let a new application start with an empty volume before its first backup.
    onMissingSnapshot: Fail
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: photos-restored
  namespace: holdfast-example
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: { storage: 1Gi }
  # Keeps provisioners that ignore dataSourceRef, such as local-path, from binding an empty volume.
  selector: { matchLabels: { holdfast: none } }
  dataSourceRef: { apiGroup: kopiur.home-operations.com, kind: Restore, name: photos-restored }
