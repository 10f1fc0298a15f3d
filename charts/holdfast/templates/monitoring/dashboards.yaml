{{- $dashboards := .Values.monitoring.dashboards }}
{{- $operator := $dashboards.grafanaOperator | default dict }}
{{- $labels := deepCopy ($dashboards.labels | default dict) }}
{{- if or $dashboards.label $dashboards.labelValue }}
{{- $_ := set $labels ($dashboards.label | default "grafana_dashboard") ($dashboards.labelValue | default "1") }}
{{- end }}
{{- if $dashboards.enabled }}
{{- range $file, $name := dict "backup.json" "holdfast-dashboard-protect" "quota.json" "holdfast-dashboard-account" }}
{{- if (index $.Values (trimSuffix ".json" $file)).enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ $dashboards.namespace | default $.Release.Namespace }}
  labels:
    {{- include "holdfast.labels" $ | nindent 4 }}
    {{- if and $labels (not $operator.enabled) }}
    {{- toYaml $labels | nindent 4 }}
    {{- end }}
  {{- if and $dashboards.folder $dashboards.folderAnnotation }}
  annotations:
    {{ $dashboards.folderAnnotation | quote }}: {{ $dashboards.folder | quote }}
  {{- end }}
data:
  holdfast-{{ $file }}: |-
    {{- $.Files.Get (print "dashboards/" $file) | nindent 4 }}
{{- if $operator.enabled }}
---
apiVersion: grafana.integreatly.org/v1beta1
kind: GrafanaDashboard
metadata:
  name: holdfast-{{ trimSuffix ".json" $file }}
  namespace: {{ $dashboards.namespace | default $.Release.Namespace }}
  labels:
    {{- include "holdfast.labels" $ | nindent 4 }}
spec:
  allowCrossNamespaceImport: {{ ne $operator.allowCrossNamespaceImport false }}
  instanceSelector:
    matchLabels: {{ $operator.matchLabels | default dict | toJson }}
  {{- with $operator.folder | default $dashboards.folder }}
  folder: {{ . | quote }}
  {{- end }}
  configMapRef:
    name: {{ $name }}
    key: holdfast-{{ $file }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
