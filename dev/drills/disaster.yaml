# A PostgreSQL database that restores itself on a new cluster. See docs/disaster-recovery.md.
apiVersion: v1
kind: Namespace
metadata: {name: bank}
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: ClusterRepository
metadata: {name: offsite}
spec:
  allowedNamespaces: {list: [bank]}
  backend:
    s3:
      bucket: backups
      endpoint: s3.default.svc:9000
      tls: {disableTls: true}
      auth: {secretRef: {name: offsite}}
  encryption: {passwordSecretRef: {name: offsite}}
  create: {enabled: true}
  credentialProjection: {allowed: true}
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: SnapshotPolicy
metadata: {name: postgres, namespace: bank}
spec:
  repository: {kind: ClusterRepository, name: offsite}
  credentialProjection: {enabled: true}
  sources: [{pvc: {name: postgres}}]
  retention: {keepLatest: 1} # so that the drill sees prunes
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: SnapshotSchedule
metadata: {name: postgres, namespace: bank}
spec:
  policyRef: {name: postgres}
  schedule: {cron: "* * * * *"}
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: Restore
metadata: {name: postgres, namespace: bank}
spec:
  source: {fromPolicy: {name: postgres}}
  target: {populator: {}}
  credentialProjection: {enabled: true}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: postgres, namespace: bank}
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: holdfast-csi
  resources: {requests: {storage: 1Gi}}
  dataSourceRef: {apiGroup: kopiur.home-operations.com, kind: Restore, name: postgres}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: postgres, namespace: bank}
spec:
  selector: {matchLabels: {app: postgres}}
  strategy: {type: Recreate}
  template:
    metadata: {labels: {app: postgres}}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      containers:
        - name: postgres
          image: localhost/holdfast-postgres:dev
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
      volumes: [{name: data, persistentVolumeClaim: {claimName: postgres}}]
