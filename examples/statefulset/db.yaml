apiVersion: v1
kind: Namespace
metadata:
  name: holdfast-statefulset-example
  labels:
    pod-security.kubernetes.io/enforce: restricted
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: Repository
metadata:
  name: offsite
  namespace: holdfast-statefulset-example
spec:
  backend:
    s3:
      endpoint: s3.example.org
      bucket: backups
      auth:
        secretRef: { name: offsite }
  encryption:
    passwordSecretRef: { name: offsite }
  create: { enabled: true }
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: SnapshotPolicy
metadata:
  name: db
  namespace: holdfast-statefulset-example
spec:
  repository: { name: offsite }
  copyMethod: Direct
  groupBy: None
  sources:
    # A StatefulSet gives its PVCs the labels of its selector.
    - pvcSelector:
        labelSelector:
          matchLabels: { app: db }
  retention: { keepLatest: 3, keepDaily: 14 }
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: SnapshotSchedule
metadata:
  name: db
  namespace: holdfast-statefulset-example
spec:
  policyRef: { name: db }
  schedule: { cron: "0 3 * * *" }
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: Restore
metadata:
  name: db
  namespace: holdfast-statefulset-example
spec:
  source:
    fromPolicy: { name: db }
  target:
    populator: {}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: db
  namespace: holdfast-statefulset-example
spec:
  replicas: 2
  serviceName: db
  selector:
    matchLabels: { app: db }
  template:
    metadata:
      labels: { app: db }
    spec:
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: db
          image: busybox:1.37
          command: [sh, -c, "hostname >> /data/starts && exec sleep infinity"]
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 1Gi }
        dataSourceRef: { apiGroup: kopiur.home-operations.com, kind: Restore, name: db }
        # Keeps provisioners that ignore dataSourceRef, such as local-path, from binding an empty volume.
        selector: { matchLabels: { holdfast: none } }
