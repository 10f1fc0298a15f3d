{{- if .Values.monitoring.prometheusRule.enabled }}
# The rules are plain files because they contain Prometheus templates.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: holdfast
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
    {{- with .Values.monitoring.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
    {{- $groups := list "operator" }}
    {{- if .Values.backup.enabled }}
    {{- $groups = append $groups "backup" }}
    {{- end }}
    {{- if and .Values.quota.enabled (or .Values.quota.accounting .Values.quota.enforcement) }}
    {{- $groups = append $groups "quota" }}
    {{- end }}
    {{- range $groups }}
    {{- $rules := $.Files.Get (printf "alerts/%s.yaml" .) }}
    {{- with $.Values.monitoring.prometheusRule.backupStaleAfterSeconds }}
    {{- $end := `"BackupsOverdue|NoBackup"})` }}
    {{- $age := "time() - max by (namespace, policy, pvc) (kopiur_pvc_last_backup_success_timestamp_seconds > 0)" }}
    {{- $rules = $rules | replace $end (printf "%s or %s > %d" $end $age (int64 .)) }}
    {{- end }}
    {{- with $.Values.monitoring.prometheusRule.runbooks }}
    {{- $rules = $rules | replace "docs/runbooks/" (printf "%s/" (trimSuffix "/" .)) }}
    {{- end }}
    {{- $rules | nindent 4 }}
    {{- end }}
{{- end }}
