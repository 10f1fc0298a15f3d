# The applications of the disaster drill. The new cluster gets only the Deployments.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: postgres-data, namespace: bank}
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: holdfast-csi
  resources: {requests: {storage: 1Gi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: postgres, namespace: bank}
spec:
  selector: {matchLabels: {app: postgres}}
  template:
    metadata: {labels: {app: postgres}}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      containers:
        - name: postgres
          image: localhost/holdfast-databases:dev
          env:
            - {name: PGDATA, value: /data/postgres}
            - {name: PGHOST, value: /tmp}
            - {name: PGDATABASE, value: postgres}
          command:
            - sh
            - -ec
            - |
              test -d $PGDATA || initdb --wal-segsize=1
              chmod 700 $PGDATA
              rm -f $PGDATA/postmaster.pid
              postgres -k /tmp -c jit=off & wait
          volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: postgres-data}}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: sqlite, namespace: bank}
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: holdfast-csi
  resources: {requests: {storage: 100Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: sqlite, namespace: bank}
spec:
  selector: {matchLabels: {app: sqlite}}
  template:
    metadata: {labels: {app: sqlite}}
    spec:
      securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000}
      containers:
        - name: sqlite
          image: localhost/holdfast-databases:dev
          # The connection stays open, so the newest rows are only in the write-ahead log.
          command:
            - sh
            - -ec
            - |
              {
                echo 'PRAGMA journal_mode=WAL; CREATE TABLE IF NOT EXISTS visits(pod);'
                while sleep 1; do echo "INSERT INTO visits VALUES ('$HOSTNAME');"; done
              } | sqlite3 -cmd '.timeout 5000' /data/app.db
          volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: sqlite}}]
