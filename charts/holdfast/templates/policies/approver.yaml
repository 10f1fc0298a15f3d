{{- if and .Values.backup.enabled .Values.admissionPolicies.enabled }}
# Approving needs the verb patch, which RBAC cannot limit to fields. A user who has acknowledge but not
# update, as with the ClusterRole holdfast-approver, may change only approvals and deletion protection settings.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-approver
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [kopiur.home-operations.com]
        apiVersions: [v1alpha1]
        operations: [UPDATE]
        resources: [repositories, clusterrepositories, snapshots]
  matchConditions:
    - name: not-the-operator
      expression: request.userInfo.username != '{{ include "holdfast.operatorUser" . }}'
  variables:
    - name: sameSpec
      expression: >-
        [dyn(object).?spec.orValue({}), dyn(oldObject).?spec.orValue({})].all(spec, spec.all(field,
        field in ['deletionProtection', 'onNamespaceDelete']
        || dyn(object).?spec[?field] == dyn(oldObject).?spec[?field]))
    - name: sameMetadata
      expression: >-
        ['labels', 'finalizers', 'ownerReferences']
        .all(field, dyn(object.metadata)[?field] == dyn(oldObject.metadata)[?field])
    - name: sameAnnotations
      expression: >-
        [[object, oldObject], [oldObject, object]].all(pair, pair[0].metadata.?annotations.orValue({}).all(key,
        key in ['kopiur.home-operations.com/allow-mass-deletion', 'kopiur.home-operations.com/delete-now',
        'kopiur.home-operations.com/undelete',
        'kopiur.home-operations.com/allow-incomplete-journal', 'kopiur.home-operations.com/replaces-clusters']
        || pair[0].metadata.?annotations[?key] == pair[1].metadata.?annotations[?key]))
    - name: mayUpdate
      expression: >-
        authorizer.requestResource.check('update').allowed()
    - name: mayAcknowledge
      expression: >-
        authorizer.requestResource.check('acknowledge').allowed()
  validations:
    - expression: >-
        (variables.sameSpec && variables.sameMetadata && variables.sameAnnotations)
        || variables.mayUpdate || !variables.mayAcknowledge
      reason: Forbidden
      message: an approver may change only approvals and deletion protection settings
      messageExpression: >-
        request.userInfo.username + ' may change only the approval annotations, spec.deletionProtection and '
        + 'spec.onNamespaceDelete of ' + request.kind.kind + ' ' + object.metadata.name
        + '. Other changes need the verb update.'
{{ include "holdfast.binding" (list . "holdfast-approver") }}
{{- end }}
