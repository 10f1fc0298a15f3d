{{- if and .Values.backup.enabled (or .Values.features.credentialProjection.enabled .Values.features.kopiaUi.enabled) }}
# Credential projection needs permission to write Secrets in every namespace, which RBAC cannot narrow. Outside its
# own namespace, this policy limits the operator to Opaque Secrets that have the projection labels before and after
# the write. The generated login of kopia's web UI is allowed too. Other users are not affected.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-secrets
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE, DELETE]
        resources: [secrets]
        scope: Namespaced
  matchConditions:
    - name: the-operator
      expression: request.userInfo.username == '{{ include "holdfast.operatorUser" . }}'
    - name: elsewhere
      expression: request.namespace != '{{ .Release.Namespace }}'
  variables:
    - name: verb
      expression: "{'CREATE': 'create', 'UPDATE': 'change', 'DELETE': 'delete'}[request.operation]"
    - name: copies
      expression: >-
        [dyn(oldObject), dyn(object)].all(secret, secret == null
        {{- if .Values.features.kopiaUi.enabled }}
        || (secret.metadata.?labels[?'app.kubernetes.io/managed-by'].orValue('') in ['holdfast', 'kopiur']
        && secret.metadata.?labels[?'app.kubernetes.io/component'].orValue('') == 'kopia-server')
        {{- end }}
        || (secret.metadata.?labels[?'app.kubernetes.io/managed-by'].orValue('') == 'holdfast'
        && secret.metadata.?labels[?'kopiur.home-operations.com/creds-scope'].orValue('') == 'cr'))
  validations:
    - expression: variables.copies
      reason: Forbidden
      message: outside its namespace the operator writes only copies of credentials
      messageExpression: >-
        request.userInfo.username + ' may not ' + variables.verb + ' Secret ' + request.namespace + '/' + request.name
        + ': outside its own namespace the operator writes only copies of credentials, labelled '
        + 'app.kubernetes.io/managed-by=holdfast and kopiur.home-operations.com/creds-scope=cr. Report this as a '
        + 'Holdfast bug.'
    - expression: object == null || dyn(object).?type.orValue('Opaque') == 'Opaque'
      reason: Forbidden
      message: a copy of credentials must be of type Opaque
      messageExpression: >-
        request.userInfo.username + ' may not ' + variables.verb + ' Secret ' + request.namespace + '/' + request.name
        + ': a copy of credentials must be of type Opaque. Report this as a Holdfast bug.'
{{ include "holdfast.binding" (list . "holdfast-secrets") }}
{{- end }}
