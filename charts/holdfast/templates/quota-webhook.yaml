{{- if .Values.quota.enforcement }}
# Enforces backup quota on new BackupJobs. Restores, Backups and deletions are never checked. The operator fills in
# caBundle, and a namespaceSelector that sends namespaces with a backup limit to the first webhook and all others to the
# second. Until then, failurePolicy Fail rejects all BackupJobs.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: holdfast-quota
  annotations:
    # Otherwise AKS adds to each namespaceSelector, and it and the operator revert each other's changes forever.
    admissions.enforcer/disabled: "true"
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
webhooks:
  {{- range $prefix, $failurePolicy := dict "" .Values.quota.failurePolicy "unlimited." "Ignore" }}
  - name: {{ $prefix }}quota.holdfast.backups.cozystack.io
    admissionReviewVersions: [v1]
    clientConfig:
      service:
        name: holdfast
        namespace: {{ $.Release.Namespace }}
        path: /v1/admission/backupjobs
        port: 9443
    rules:
      - apiGroups: [backups.cozystack.io]
        apiVersions: [v1alpha1]
        operations: [CREATE, UPDATE]
        resources: [backupjobs]
        scope: Namespaced
    matchPolicy: Equivalent
    # Admission reserves quota, except in a dry run.
    sideEffects: NoneOnDryRun
    failurePolicy: {{ $failurePolicy }}
    timeoutSeconds: 5
    matchConditions:
      # An update starts a backup only if it changes the application.
      - name: starts-a-backup
        expression: request.operation == 'CREATE' || object.spec.applicationRef != oldObject.spec.applicationRef
  {{- end }}
{{- end }}
