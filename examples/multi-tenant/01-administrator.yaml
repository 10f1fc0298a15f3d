apiVersion: v1
kind: Namespace
metadata:
  name: holdfast-team-a
  labels:
    pod-security.kubernetes.io/enforce: restricted
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: Repository
metadata:
  name: offsite
  namespace: holdfast-team-a
spec:
  backend:
    s3:
      endpoint: s3.example.org
      bucket: team-a-backups
      auth:
        secretRef: { name: offsite }
  encryption:
    passwordSecretRef: { name: offsite }
  create: { enabled: true }
  deletionProtection:
    threshold: 10
    # The team can undelete a backup for two weeks. It has the repository's keys, so only S3 Object Lock keeps it
    # from destroying the data sooner.
    recoveryWindow: 336h
---
apiVersion: v1
kind: ResourceQuota
metadata:
  name: backups
  namespace: holdfast-team-a
spec:
  hard:
    backups.cozystack.io/size: 100Gi
    backups.cozystack.io/count: "50"
    # The operator caches these objects. Leave room for failed and discovered Snapshots.
    count/snapshots.kopiur.home-operations.com: "100"
    count/snapshotpolicies.kopiur.home-operations.com: "10"
    count/snapshotschedules.kopiur.home-operations.com: "10"
    count/restores.kopiur.home-operations.com: "20"
    persistentvolumeclaims: "100"
    # The operator lists these objects during backups and restore tests.
    count/jobs.batch: "200"
    count/pods: "200"
---
# The team can back up and restore, but cannot change the Repository or approve a mass deletion.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: team
  namespace: holdfast-team-a
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: edit }
subjects:
  - { apiGroup: rbac.authorization.k8s.io, kind: Group, name: team-a }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: backup-approvers
  namespace: holdfast-team-a
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-approver }
subjects:
  - { apiGroup: rbac.authorization.k8s.io, kind: Group, name: backup-admins }
