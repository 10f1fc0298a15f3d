# The application that Kopiur has been backing up.
apiVersion: v1
kind: Namespace
metadata: {name: kopiur-system}
---
apiVersion: v1
kind: Namespace
metadata: {name: media}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: default, namespace: media}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: photos, namespace: media}
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: holdfast-csi
  resources: {requests: {storage: 1Gi}}
---
apiVersion: v1
kind: Pod
metadata: {name: photos, namespace: media}
spec:
  securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000}
  containers:
    - name: app
      image: localhost/holdfast-busybox:dev
      command: [sleep, "86400"]
      volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: photos}}]
