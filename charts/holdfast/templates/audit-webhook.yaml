{{- if include "holdfast.audit" . }}
# Tells the operator who deletes backups and who approves. The operator adds the webhooks, and removes the one for users'
# requests while the API server cannot reach it promptly. The chart sets none, so that GitOps has nothing to revert.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: holdfast-audit
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
{{- end }}
