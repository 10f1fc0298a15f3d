# The sample application of the README: one page on a PVC, which only the application's user can read.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: wiki}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: wiki}
spec:
  selector: {matchLabels: {app: wiki}}
  template:
    metadata: {labels: {app: wiki}}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: {runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: wiki
          image: busybox:1.37
          workingDir: /wiki
          # A VolumeSnapshot can lack writes that are not synced.
          command: [sh, -c, "umask 077; test -e home.md || echo welcome > home.md; sync home.md .; exec sleep 2147483647"]
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: wiki, mountPath: /wiki}]
      volumes: [{name: wiki, persistentVolumeClaim: {claimName: wiki}}]
