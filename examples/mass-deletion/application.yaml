# An application with five volumes, so that each run of the schedule takes five backups.
apiVersion: v1
kind: Pod
metadata: {name: shop}
spec:
  terminationGracePeriodSeconds: 1
  securityContext: {runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: shop
      image: busybox:1.37
      command: [sh, -c, "for volume in /data/*; do echo hello > $volume/file; done; exec sleep 2147483647"]
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      volumeMounts:
        - {name: carts, mountPath: /data/carts}
        - {name: images, mountPath: /data/images}
        - {name: orders, mountPath: /data/orders}
        - {name: prices, mountPath: /data/prices}
        - {name: users, mountPath: /data/users}
  volumes:
    - {name: carts, persistentVolumeClaim: {claimName: carts}}
    - {name: images, persistentVolumeClaim: {claimName: images}}
    - {name: orders, persistentVolumeClaim: {claimName: orders}}
    - {name: prices, persistentVolumeClaim: {claimName: prices}}
    - {name: users, persistentVolumeClaim: {claimName: users}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: carts}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: images}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: orders}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: prices}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: users}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
