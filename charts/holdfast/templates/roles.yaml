{{- if .Values.backup.enabled }}
# Bind this role to users who may approve mass deletions and mass prunes. The admission policies check the verb
# acknowledge; the write itself needs patch.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-approver
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
rules:
  - apiGroups: [kopiur.home-operations.com]
    resources: [repositories, clusterrepositories, snapshotpolicies]
    verbs: [acknowledge, get, patch]
---
# Aggregated into view, edit and admin. Reading ClusterRepositories needs a ClusterRoleBinding.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-view
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [kopiur.home-operations.com]
    resources: [repositories, clusterrepositories, snapshotpolicies, snapshotschedules, snapshots, restores, maintenances,
      repositoryreplications]
    verbs: [get, list, watch]
---
# Aggregated into edit and admin. Repositories are excluded because they configure deletion protection.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-edit
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [kopiur.home-operations.com]
    resources: [snapshotpolicies, snapshotschedules, snapshots, restores]
    verbs: [create, update, patch, delete, deletecollection]
{{- end }}
