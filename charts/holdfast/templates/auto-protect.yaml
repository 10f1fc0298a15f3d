{{- if .Values.autoProtect.repository }}
# Protects new PVCs. `kubectl holdfast doctor` reads the values from the command.
{{ include "holdfast.pluginCronJob" (list . "auto-protect" "*/5 * * * *") }}
              command: [/usr/bin/kubectl-holdfast, protect, --all, -A, {{ printf "--unattended=%s" (toJson .Values.autoProtect) | quote }}]
---
# The Job cannot change or delete anything, read Secrets, allow root, or set hooks, which needs pods/exec.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-auto-protect
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
rules:
  - apiGroups: [kopiur.home-operations.com]
    resources: [snapshotpolicies, snapshotschedules]
    verbs: [create]
  # What `kubectl holdfast protect --all` reads.
  - apiGroups: [kopiur.home-operations.com]
    resources: [repositories, clusterrepositories, snapshotpolicies, snapshotschedules, snapshots, restores, maintenances,
      repositoryreplications, deletedsnapshots]
    verbs: [get, list]
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [get, list]
  - apiGroups: [""]
    resources: [persistentvolumeclaims, pods, resourcequotas, services]
    verbs: [list]
  - apiGroups: [apps]
    resources: [daemonsets, deployments, statefulsets]
    verbs: [list]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotclasses]
    verbs: [list]
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses]
    verbs: [list]
{{- end }}
