{{- if and .Values.backup.enabled .Values.admissionPolicies.enabled }}
# RBAC cannot restrict create by name. Outside its own namespace, this policy limits the operator to one ConfigMap.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-config-maps
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [configmaps]
        scope: Namespaced
  matchConditions:
    - name: the-operator
      expression: request.userInfo.username == '{{ include "holdfast.operatorUser" . }}'
    - name: elsewhere
      expression: request.namespace != '{{ .Release.Namespace }}'
  validations:
    - expression: object.metadata.name == 'holdfast-repositories'
      reason: Forbidden
      message: outside its namespace the operator creates only the ConfigMap holdfast-repositories
      messageExpression: >-
        request.userInfo.username + ' may not create this ConfigMap in namespace ' + request.namespace
        + ': outside its own namespace the operator creates only holdfast-repositories. Report this as a Holdfast bug.'
{{ include "holdfast.binding" (list . "holdfast-config-maps") }}
{{- end }}
