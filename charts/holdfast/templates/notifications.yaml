{{- if .Values.notifications.secretName }}
# Checks the backups without the operator, so that it can also report a stopped operator.
{{ include "holdfast.pluginCronJob" (list . "notify" "*/10 * * * *") }}
              command: [/usr/bin/kubectl-holdfast, notify]
              env:
                {{- range list "WEBHOOK_URL" "SLACK_WEBHOOK_URL" "HEARTBEAT_URL" "CA_BUNDLE" }}
                - name: {{ . }}
                  valueFrom:
                    secretKeyRef: {name: {{ $.Values.notifications.secretName | quote }}, key: {{ . }}, optional: true}
                {{- end }}
                {{- if or .Values.proxy.httpsProxy .Values.proxy.httpProxy }}
                {{- /* Like kubectl, the plugin would otherwise use the proxy for the API server. */}}
                {{- $noProxy := list "$(KUBERNETES_SERVICE_HOST)" .Values.proxy.noProxy | compact | join "," }}
                {{- include "holdfast.proxyEnv" (merge (dict "noProxy" $noProxy) .Values.proxy) | trim | nindent 16 }}
                {{- end }}
---
# The Job records here which errors it has sent. The chart sets no data, so an upgrade keeps the record.
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-notify
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
---
# What `kubectl holdfast doctor -A` reads, except for Secrets.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-notify
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
rules:
  - apiGroups: [kopiur.home-operations.com]
    resources: [repositories, clusterrepositories, snapshotpolicies, snapshotschedules, snapshots, restores, maintenances,
      repositoryreplications, deletedsnapshots]
    verbs: [list]
  - apiGroups: [ledger.backups.cozystack.io]
    resources: [backupstores]
    verbs: [list]
  - apiGroups: [""]
    resources: [namespaces, persistentvolumeclaims, resourcequotas, services]
    verbs: [list]
  # Find unfinished rollbacks.
  - apiGroups: [apps]
    resources: [deployments, statefulsets]
    verbs: [list]
  # Find restore tests.
  - apiGroups: [batch]
    resources: [cronjobs]
    verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-notify
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [holdfast-notify]
    verbs: [patch]
  - apiGroups: [apps]
    resources: [deployments]
    resourceNames: [holdfast-operator]
    verbs: [get]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [holdfast-leader]
    verbs: [get]
  - apiGroups: [batch]
    resources: [cronjobs]
    resourceNames: [holdfast-auto-protect]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-notify
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: holdfast-notify
subjects:
  - kind: ServiceAccount
    name: holdfast-notify
    namespace: {{ .Release.Namespace }}
{{- end }}
