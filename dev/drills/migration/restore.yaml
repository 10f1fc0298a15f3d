# Restores the newest snapshot from before the migration.
apiVersion: kopiur.home-operations.com/v1alpha1
kind: Restore
metadata: {name: earlier, namespace: media}
spec:
  source: {fromPolicy: {name: photos, offset: 2}}
  target: {populator: {}}
  credentialProjection: {enabled: true}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: earlier, namespace: media}
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: holdfast-csi
  resources: {requests: {storage: 1Gi}}
  dataSourceRef: {apiGroup: kopiur.home-operations.com, kind: Restore, name: earlier}
---
apiVersion: v1
kind: Pod
metadata: {name: earlier, namespace: media}
spec:
  securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000}
  containers:
    - name: app
      image: localhost/holdfast-busybox:dev
      command: [sleep, "86400"]
      volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: earlier}}]
