{{- if and .Values.backup.enabled .Values.admissionPolicies.enabled }}
# The operator runs hooks with its own permissions, so their author must be allowed to exec into every pod of the
# namespace. This also applies while hooks are disabled, and to the copy of the hooks in a Snapshot's status.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-hooks
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [kopiur.home-operations.com]
        apiVersions: [v1alpha1]
        operations: [CREATE, UPDATE]
        resources: [snapshotpolicies, snapshots/status]
        scope: Namespaced
  matchConditions:
    - name: not-the-operator
      expression: request.userInfo.username != '{{ include "holdfast.operatorUser" . }}'
  variables:
    - name: part
      expression: "request.resource.resource == 'snapshots' ? 'status' : 'spec'"
    - name: hooks
      expression: dyn(object)[?variables.part].?hooks.orValue(null)
  validations:
    - expression: >-
        variables.hooks == null
        || (oldObject != null && variables.hooks == dyn(oldObject)[?variables.part].?hooks.orValue(null))
        || authorizer.group('').resource('pods').subresource('exec').namespace(request.namespace).check('create').allowed()
      reason: Forbidden
      message: setting or changing hooks needs the verb create on pods/exec
      messageExpression: >-
        request.userInfo.username + ' may not set or change ' + variables.part
        + '.hooks: this needs the verb create on pods/exec in namespace ' + request.namespace + '.'
{{ include "holdfast.binding" (list . "holdfast-hooks") }}
{{- end }}
