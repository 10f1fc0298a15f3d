{{- if .Values.quota.enforcement }}
# Enforces backup quota on new BackupJobs. Restores, Backups and deletions are never checked. The operator fills in
# caBundle; until then, failurePolicy Fail rejects all BackupJobs.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: holdfast-quota
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
webhooks:
  - name: quota.holdfast.backups.cozystack.io
    admissionReviewVersions: [v1]
    clientConfig:
      service:
        name: holdfast
        namespace: {{ .Release.Namespace }}
        path: /v1/admission/backupjobs
        port: 443
    rules:
      - apiGroups: [backups.cozystack.io]
        apiVersions: [v1alpha1]
        operations: [CREATE, UPDATE]
        resources: [backupjobs]
        scope: Namespaced
    matchPolicy: Equivalent
    # Admission reserves quota, except in a dry run.
    sideEffects: NoneOnDryRun
    failurePolicy: {{ .Values.quota.failurePolicy }}
    timeoutSeconds: 5
    matchConditions:
      # An update starts a backup only if it changes the application.
      - name: starts-a-backup
        expression: request.operation == 'CREATE' || object.spec.applicationRef != oldObject.spec.applicationRef
{{- end }}
