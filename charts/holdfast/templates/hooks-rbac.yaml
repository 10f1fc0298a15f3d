{{- if and .Values.backup.enabled .Values.features.hooks.enabled }}
# Lets the operator run the hooks of SnapshotPolicies. Exec over WebSocket needs both verbs.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-hooks
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [pods/exec]
    verbs: [get, create]
{{- range .Values.features.hooks.namespaces | default (list "") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ if . }}RoleBinding{{ else }}ClusterRoleBinding{{ end }}
metadata:
  name: holdfast-hooks
  {{- with . }}
  namespace: {{ . | quote }}
  {{- end }}
  labels:
    {{- include "holdfast.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-hooks
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: {{ $.Release.Namespace }}
{{- end }}
{{- end }}
