{{- if .Values.backup.enabled }}
# Bind this role to users who may approve the deletion of backup data. The admission policies check the verb
# acknowledge; the write itself needs patch.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-approver
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
rules:
  - apiGroups: [kopiur.home-operations.com]
    resources: [repositories, clusterrepositories]
    verbs: [acknowledge, get, list, patch]
  # Review what an approval deletes, and set the annotation delete-now.
  - apiGroups: [kopiur.home-operations.com]
    resources: [snapshots, deletedsnapshots]
    verbs: [acknowledge, get, list, patch]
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
      repositoryreplications, deletedsnapshots]
    verbs: [get, list, watch]
  # Shows a tenant which ClusterRepositories the namespace may use, and what the StorageClasses can do.
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [holdfast-repositories]
    verbs: [get]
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
  # Set the annotation undelete. policies/bin.yaml rejects other changes.
  - apiGroups: [kopiur.home-operations.com]
    resources: [deletedsnapshots]
    verbs: [patch]
---
# `kubectl holdfast protect` chooses how to read a volume from these cluster-scoped objects, which no RoleBinding can grant.
# StorageClasses can hold passwords, so the operator summarizes them in the ConfigMap holdfast-repositories instead.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-snapshot-classes
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
rules:
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotclasses]
    verbs: [list]
{{- with include "holdfast.pluginUsers" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-snapshot-classes
  labels:
    {{- include "holdfast.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-snapshot-classes
subjects:
  {{- . | nindent 2 }}
{{- end }}
{{- end }}
