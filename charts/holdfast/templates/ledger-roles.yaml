{{- if .Values.quota.enabled }}
# For backup storage administrators. Tenants do not need this role: their ResourceQuota shows their usage.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-accountant
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
rules:
  # policies/ledger.yaml checks the verb write-off; the write itself needs patch.
  - apiGroups: [ledger.backups.cozystack.io]
    resources: [artifacts, backupstores]
    verbs: [get, list, watch]
  - apiGroups: [ledger.backups.cozystack.io]
    resources: [artifacts]
    verbs: [write-off]
  - apiGroups: [ledger.backups.cozystack.io]
    resources: [artifacts/status, backupstores]
    verbs: [get, patch]
  # Read by kubectl holdfast quota to explain usage.
  - apiGroups: [""]
    resources: [resourcequotas, namespaces]
    verbs: [get, list]
  - apiGroups: [strategy.backups.cozystack.io]
    resources: [altinities, cnpgs, etcds, foundationdbs, jobs, kafkas, kubernetes, mariadbs, mongodbs, rabbitmqs, redis, snapshots, veleroes]
    verbs: [get, list]
{{- end }}
