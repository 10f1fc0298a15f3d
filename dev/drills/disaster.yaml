# The applications of the disaster drill. The new cluster gets all but the SnapshotPolicy: namespace files before the
# recovery, and the others after it.
apiVersion: v1
kind: Namespace
metadata: {name: bank}
---
apiVersion: v1
kind: Namespace
metadata: {name: notes}
---
apiVersion: v1
kind: Namespace
metadata: {name: files}
---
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
metadata: {name: sqlite, namespace: notes}
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: holdfast-csi
  resources: {requests: {storage: 100Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: sqlite, namespace: notes}
spec:
  selector: {matchLabels: {app: sqlite}}
  template:
    metadata: {labels: {app: sqlite}}
    spec:
      securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000}
      initContainers:
        - name: recover
          image: localhost/holdfast-databases:dev
          command:
            - sh
            - -ec
            - |
              cd /data
              if [ ! -e app.db ] && [ -e app.db.backup ]; then
                rm -f app.db-wal app.db-journal   # the log of another version would corrupt the copy
                cp app.db.backup app.db.new; mv app.db.new app.db
              fi
          volumeMounts: [{name: data, mountPath: /data}]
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
---
# The recipe of docs/database.md.
apiVersion: kopiur.home-operations.com/v1alpha1
kind: SnapshotPolicy
metadata: {name: sqlite, namespace: notes}
spec:
  repository: {kind: ClusterRepository, name: shared}
  copyMethod: Direct
  sources: [{pvc: {name: sqlite}}]
  files:
    ignoreRules: [/lost+found, /app.db, /app.db-wal, /app.db-shm, /app.db-journal, /app.db.new]
  hooks:
    beforeSnapshot:
      - workloadExec:
          podSelector: {matchLabels: {app: sqlite}}
          command:
            - sh
            - -ec
            - |
              cd /data; test -s app.db; rm -f app.db.new
              sqlite3 -cmd '.timeout 10000' app.db "VACUUM INTO 'app.db.new'"
              mv app.db.new app.db.backup
              sync -f /data
  retention: {keepLatest: 3, keepDaily: 14}
---
# The files belong to several users, so only root can back them up and restore them.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: share, namespace: files}
spec:
  selector: {matchLabels: {app: share}}
  template:
    metadata: {labels: {app: share}}
    spec:
      securityContext: {runAsUser: 0, runAsGroup: 0}
      containers:
        - name: share
          image: localhost/holdfast-databases:dev
          command: [sleep, "86400"]
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        storageClassName: holdfast-csi
        resources: {requests: {storage: 100Mi}}
