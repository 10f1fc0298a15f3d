{{- if and (include "holdfast.audit" .) .Values.admissionPolicies.enabled }}
# A webhook can read and reject any request. This policy limits the operator's audit webhooks to the objects that it
# can already read.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-audit
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [admissionregistration.k8s.io]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [validatingwebhookconfigurations]
        resourceNames: [holdfast-audit]
  matchConditions:
    - name: the-operator
      expression: request.userInfo.username == '{{ include "holdfast.operatorUser" . }}'
  validations:
    - expression: >-
        object.?webhooks.orValue([]).all(webhook, webhook.failurePolicy == 'Ignore' && webhook.timeoutSeconds == 1
        && webhook.?rules.orValue([]).all(rule, rule.apiGroups == ['kopiur.home-operations.com']
        || (rule.apiGroups == [''] && rule.resources == ['namespaces'] && rule.operations == ['DELETE'])
        || (rule.resources == ['leases'] && rule.operations == ['CREATE']
        && webhook.?namespaceSelector.?matchLabels[?'kubernetes.io/metadata.name'].orValue('') == '{{ .Release.Namespace }}')))
      reason: Forbidden
      message: the audit webhooks may match only Holdfast's objects and the deletion of namespaces
      messageExpression: >-
        request.userInfo.username + ' may not make this change: the audit webhooks must ignore failures, and may match'
        + ' only Holdfast objects and the deletion of namespaces. Report this as a Holdfast bug.'
{{ include "holdfast.binding" (list . "holdfast-audit") }}
{{- end }}
