# Cluster-wide permissions of the operator.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-operator
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [get, list, watch]
  # Check that a repository's Secrets exist and have the required keys. The operator cannot list Secrets. If
  # rbac.secrets is set, the Roles below replace this rule.
  {{- if not .Values.rbac.secrets }}
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get]
  {{- end }}
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
  # Check the tokens of scrapes, and of movers that upload results.
  - apiGroups: [authentication.k8s.io]
    resources: [tokenreviews]
    verbs: [create]
  - apiGroups: [authorization.k8s.io]
    resources: [subjectaccessreviews]
    verbs: [create]
  {{- if .Values.backup.enabled }}
  - apiGroups: [kopiur.home-operations.com]
    resources: [repositories, clusterrepositories, snapshotpolicies, snapshotschedules]
    verbs: [get, list, watch, patch]
  - apiGroups: [kopiur.home-operations.com]
    resources: [snapshots]
    # The custom verb prune allows setting the prune annotations (see policies/).
    verbs: [get, list, watch, create, patch, delete, prune]
  - apiGroups: [kopiur.home-operations.com]
    resources: [deletedsnapshots]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [kopiur.home-operations.com]
    resources: [restores, repositoryreplications]
    verbs: [get, list, watch]
  # Record a Restore's UID in an annotation, and delete the Restore of a browse session that has ended.
  - apiGroups: [kopiur.home-operations.com]
    resources: [restores]
    verbs: [patch, delete]
  # The operator manages a Maintenance for each repository that has none.
  - apiGroups: [kopiur.home-operations.com]
    resources: [maintenances]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [kopiur.home-operations.com]
    resources:
      - repositories/status
      - clusterrepositories/status
      - snapshotpolicies/status
      - snapshotschedules/status
      - snapshots/status
      - deletedsnapshots/status
      - restores/status
      - maintenances/status
      - repositoryreplications/status
    verbs: [patch]
  # Run mover Jobs and read their results from the pods.
  - apiGroups: [batch]
    resources: [jobs]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch]
  # Find the user of a stopped application, which its backup runs as, and the nodes that it can use. Recognize a scale-in.
  - apiGroups: [apps]
    resources: [deployments, statefulsets]
    verbs: [list]
  # The Job controller reports rejected pods only in events.
  - apiGroups: [""]
    resources: [events]
    verbs: [list]
  {{- if .Values.features.credentialProjection.enabled }}
  # Copy a ClusterRepository's Secrets for each Job. policies/secrets.yaml prevents writing any other Secret.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create, patch, delete]
  {{- end }}
  {{- if .Values.features.kopiaUi.enabled }}
  # Run kopia's web UI. Restricted by policies/web-ui.yaml, workloads.yaml and secrets.yaml.
  - apiGroups: [apps]
    resources: [deployments]
    verbs: [get, create, update, delete]
  - apiGroups: [""]
    resources: [services]
    verbs: [get, create, update, delete]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create, update, delete]
  {{- end }}
  # Read an S3 backend's CA bundle.
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get]
  # Tell each namespace which ClusterRepositories it may use. policies/config-maps.yaml restricts create to this name.
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [holdfast-repositories]
    verbs: [list, watch, patch]
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [create]
  # Select and check PVCs, find PVCs to populate, create restore targets, and notice deleted PVCs.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch, create]
  # Check that a restore's temporary PVC fits, and that finished Jobs do not fill a quota.
  - apiGroups: [""]
    resources: [resourcequotas]
    verbs: [list, watch]
  # Remove the owner of a new PVC before it gets its volume, and record restores. Restricted by policies/volumes.yaml.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [patch]
  # Rebind a populated volume to its target PVC, and record a restored volume's provenance. Restricted by policies/volumes.yaml.
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, patch]
  # Create and remove the temporary copies that backups read, and unreachable caches. Deletion is restricted by policies/volumes.yaml.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots]
    verbs: [get, list, watch, create, delete]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotclasses]
    verbs: [list]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotcontents]
    verbs: [get, list, patch, delete]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [delete]
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [list, watch]
  {{- if .Values.features.centralMovers.enabled }}
  # Import a tenant's CSI snapshot into this namespace. Restricted by policies/central.yaml.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotcontents]
    verbs: [create]
  {{- end }}
  # Read volumeBindingMode, the provisioner and its parameters, find the default class, and summarize the classes for tenants.
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses]
    verbs: [get, list, watch]
  # Create the movers' ServiceAccount in each namespace. It has no permissions.
  - apiGroups: [""]
    resources: [serviceaccounts]
    verbs: [get, create]
  # Detect that a CRD is being deleted, so that uninstalling never deletes backups.
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames:
      - clusterrepositories.kopiur.home-operations.com
      - deletedsnapshots.kopiur.home-operations.com
      - maintenances.kopiur.home-operations.com
      - repositories.kopiur.home-operations.com
      - repositoryreplications.kopiur.home-operations.com
      - restores.kopiur.home-operations.com
      - snapshotpolicies.kopiur.home-operations.com
      - snapshots.kopiur.home-operations.com
      - snapshotschedules.kopiur.home-operations.com
    verbs: [get]
  # Detect another operator for the same API group, in any namespace.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [holdfast-leader, kopiur-leader]
    verbs: [list]
  {{- end }}
  {{- if and .Values.quota.enabled (or .Values.quota.accounting .Values.quota.enforcement) }}
  # Backup quota: maintain the accounting records.
  - apiGroups: [ledger.backups.cozystack.io]
    resources: [artifacts]
    verbs: [get, list, watch, create, delete]
  - apiGroups: [ledger.backups.cozystack.io]
    resources: [artifacts/status]
    verbs: [patch]
  # List buckets. Credentials are read through the Secret rule above.
  - apiGroups: [ledger.backups.cozystack.io]
    resources: [backupstores]
    verbs: [get, list, watch]
  - apiGroups: [ledger.backups.cozystack.io]
    resources: [backupstores/status]
    verbs: [patch]
  # Count backups.
  - apiGroups: [backups.cozystack.io]
    resources: [backups, backupjobs, backupclasses]
    verbs: [get, list, watch]
  # Read the capabilities annotation of strategies.
  - apiGroups: [strategy.backups.cozystack.io]
    resources: [altinities, cnpgs, etcds, foundationdbs, jobs, kafkas, kubernetes, mariadbs, mongodbs, rabbitmqs, redis, snapshots, veleroes]
    verbs: [get, list, watch]
  {{- range .Values.quota.strategies }}
  - {{ dict "apiGroups" (list .apiGroup) "resources" .resources "verbs" (list "get" "list" "watch") | toJson }}
  {{- end }}
  # Follow the drivers' backups and deletions.
  - apiGroups: [velero.io]
    resources: [backups, datauploads, deletebackuprequests]
    verbs: [get, list, watch]
  - apiGroups: [postgresql.cnpg.io]
    resources: [backups]
    verbs: [get, list, watch]
  # Discover which of these kinds are installed.
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    verbs: [get, list, watch]
  # Check whether a failed BackupJob created an object that could have written data.
  - apiGroups: [batch]
    resources: [jobs]
    verbs: [list]
  - apiGroups: [apps.foundationdb.org]
    resources: [foundationdbbackups]
    verbs: [list]
  - apiGroups: [etcd-operator.cozystack.io]
    resources: [etcdsnapshots]
    verbs: [list]
  - apiGroups: [k8s.mariadb.com]
    resources: [backups]
    verbs: [list]
  - apiGroups: [psmdb.percona.com]
    resources: [perconaservermongodbbackups]
    verbs: [list]
  # Publish usage through the status subresource. The operator cannot change limits.
  - apiGroups: [""]
    resources: [resourcequotas]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [resourcequotas/status]
    verbs: [patch]
  {{- end }}
  {{- if include "holdfast.audit" . }}
  # Enable and disable the audit webhook. policies/audit.yaml limits what it can match.
  - apiGroups: [admissionregistration.k8s.io]
    resources: [validatingwebhookconfigurations]
    resourceNames: [holdfast-audit]
    verbs: [patch]
  {{- end }}
  {{- if .Values.quota.enforcement }}
  # Keep the quota webhooks' caBundle and namespace selectors current.
  - apiGroups: [admissionregistration.k8s.io]
    resources: [validatingwebhookconfigurations]
    resourceNames: [holdfast-quota]
    verbs: [get, list, watch, patch]
  # Report rejected backups on their Plans, and annotate them when quota becomes available.
  - apiGroups: [backups.cozystack.io]
    resources: [plans/status]
    verbs: [patch]
  - apiGroups: [backups.cozystack.io]
    resources: [plans]
    verbs: [get]
  {{- if .Values.quota.touchPlans }}
  - apiGroups: [backups.cozystack.io]
    resources: [plans]
    verbs: [patch]
  {{- end }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-operator
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-operator
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: {{ .Release.Namespace }}
---
# Permissions of the operator in its own namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-operator
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
rules:
  # Leader election, and one deletion lock per repository.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, create, update, patch, delete]
  # The serving certificate. RBAC cannot restrict create by name.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [holdfast-tls]
    verbs: [get, update, patch]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  {{- if and .Values.backup.enabled (not .Values.rbac.secrets) }}
  # Refresh the copy of a ClusterRepository's Secrets from other namespaces.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [patch]
  {{- end }}
  # Point the selectorless Service at the leader. Delete is needed because addressType is immutable.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [get, create, patch, delete]
  - apiGroups: [""]
    resources: [endpoints]
    resourceNames: [holdfast]
    verbs: [get, create, patch]
  {{- if .Values.openshift }}
  # OpenShift requires this permission for endpoints with the address of a pod.
  - apiGroups: ["", discovery.k8s.io]
    resources: [endpoints/restricted, endpointslices/restricted]
    verbs: [create]
  {{- end }}
  - apiGroups: [""]
    resources: [services]
    verbs: [get]
  # Record deleted and retained snapshots.
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, list, create, patch, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-operator
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: holdfast-operator
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: {{ .Release.Namespace }}
{{- range .Values.rbac.secrets }}
---
# Read access to the Secrets named in rbac.secrets.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-operator-secrets
  namespace: {{ .namespace }}
  labels:
    {{- include "holdfast.labels" $ | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: {{ .names | toJson }}
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-operator-secrets
  namespace: {{ .namespace }}
  labels:
    {{- include "holdfast.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: holdfast-operator-secrets
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: {{ $.Release.Namespace }}
{{- end }}
---
# The plugin reads the leader's Lease, so that it never shows a tenant the statuses of a stopped operator as current.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-liveness
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [holdfast-leader]
    verbs: [get]
{{- with include "holdfast.pluginUsers" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-liveness
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "holdfast.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: holdfast-liveness
subjects:
  {{- . | nindent 2 }}
{{- end }}
