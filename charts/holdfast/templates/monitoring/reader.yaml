{{- $metadata := dict "name" "holdfast-metrics" "labels" (include "holdfast.labels" . | fromYaml) }}
{{- $namespaced := merge (dict "namespace" .Release.Namespace) $metadata }}
# An identity that may only read metrics.
apiVersion: v1
kind: ServiceAccount
metadata: {{ toJson $namespaced }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {{ toJson $metadata }}
rules: [{nonResourceURLs: [/metrics], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {{ toJson $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: holdfast-metrics}
subjects: [{kind: ServiceAccount, name: holdfast-metrics, namespace: {{ quote .Release.Namespace }}}]
{{- if and .Values.monitoring.serviceMonitor.enabled (not .Values.monitoring.anonymousMetrics) }}
---
# Kubernetes adds the token. OpenShift skips a ServiceMonitor that reads one from a file.
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata: {{ merge (dict "annotations" (dict "kubernetes.io/service-account.name" "holdfast-metrics")) $namespaced | toJson }}
{{- end }}
