apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-operator
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
{{- if .Values.backup.enabled }}
---
# Used by mover Jobs in this namespace. It has no permissions. The operator creates it in other namespaces as
# needed.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-mover
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
automountServiceAccountToken: false
{{- end }}
