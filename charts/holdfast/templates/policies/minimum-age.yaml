{{- if and .Values.backup.enabled .Values.admissionPolicies.enabled }}
# Deleting a repository object and creating it again would remove its minimumAge, so the deletion needs the verb
# acknowledge too. Namespace deletion is never blocked.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-minimum-age
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [kopiur.home-operations.com]
        apiVersions: [v1alpha1]
        operations: [DELETE]
        resources: [repositories, clusterrepositories]
  matchConditions:
    - name: has-minimum-age
      expression: dyn(oldObject).?spec.?deletionProtection.?minimumAge.orValue(null) != null
  variables:
    - name: ns
      expression: "has(request.namespace) ? request.namespace : ''"
  validations:
    - expression: >-
        (variables.ns != '' && has(namespaceObject.metadata.deletionTimestamp))
        || authorizer.group('kopiur.home-operations.com').resource(request.resource.resource)
        .namespace(variables.ns).name(oldObject.metadata.name).check('acknowledge').allowed()
      reason: Forbidden
      message: deleting a repository that has a minimumAge needs the verb acknowledge
      messageExpression: >-
        request.userInfo.username + ' may not delete ' + request.kind.kind + ' ' + oldObject.metadata.name
        + ': it sets spec.deletionProtection.minimumAge, and removing that needs the verb acknowledge.'
        + ' Ask a user with the ClusterRole holdfast-approver to remove the field first.'
{{ include "holdfast.binding" (list . "holdfast-minimum-age") }}
{{- end }}
