apiVersion: kopiur.home-operations.com/v1alpha1
kind: ClusterRepository
metadata:
  name: shared
spec:
  execution: { mode: Central }
  allowedNamespaces:
    selector:
      matchLabels: { backups: shared }
  backend:
    s3:
      endpoint: s3.example.org
      bucket: backups
      auth:
        secretRef: { name: shared, namespace: holdfast-system }
  encryption:
    passwordSecretRef: { name: shared, namespace: holdfast-system }
  create: { enabled: true }
  # Tenants cannot override these.
  moverDefaults:
    resources:
      requests: { cpu: 100m, memory: 256Mi }
      limits: { cpu: "2", memory: 2Gi, ephemeral-storage: 10Gi }
---
# Repeat the following objects for each tenant.
apiVersion: v1
kind: Namespace
metadata:
  name: holdfast-team-b
  labels:
    backups: shared
    pod-security.kubernetes.io/enforce: restricted
---
apiVersion: v1
kind: ResourceQuota
metadata:
  name: storage
  namespace: holdfast-team-b
spec:
  hard:
    # Includes restored volumes.
    requests.storage: 50Gi
    backups.cozystack.io/size: 100Gi
    count/snapshots.kopiur.home-operations.com: "100"
    count/snapshotpolicies.kopiur.home-operations.com: "10"
    count/snapshotschedules.kopiur.home-operations.com: "10"
    count/restores.kopiur.home-operations.com: "20"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: team
  namespace: holdfast-team-b
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: edit }
subjects:
  - { apiGroup: rbac.authorization.k8s.io, kind: Group, name: team-b }
