{{- if and .Values.backup.enabled .Values.admissionPolicies.enabled }}
# Deleting a repository object and creating it again would reset its deletion protection to the defaults. If its settings
# are stricter, the deletion therefore needs the verb acknowledge. Namespace deletion is never blocked.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-repository-deletion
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
    - name: has-protection
      expression: dyn(oldObject).?spec.?deletionProtection.orValue(null) != null
  variables:
    - name: ns
      expression: "has(request.namespace) ? request.namespace : ''"
    - name: protection
      expression: dyn(oldObject).spec.deletionProtection
    - name: threshold
      expression: "variables.protection.?threshold.orValue(null) == null ? 10 : int(variables.protection.threshold)"
    - name: longerWindow
      expression: >-
        variables.protection.?recoveryWindow.orValue(null) != null
        && duration(string(variables.protection.recoveryWindow)) > duration('{{ .Values.deletions.recoveryWindow }}')
  validations:
    - expression: >-
        (variables.ns != '' && has(namespaceObject.metadata.deletionTimestamp))
        || ((variables.threshold == 0 || variables.threshold >= 10) && !variables.longerWindow)
        || authorizer.group('kopiur.home-operations.com').resource(request.resource.resource)
        .namespace(variables.ns).name(oldObject.metadata.name).check('acknowledge').allowed()
      reason: Forbidden
      message: deleting a repository with stricter deletion protection than the default needs the verb acknowledge
      messageExpression: >-
        request.userInfo.username + ' may not delete ' + request.kind.kind + ' ' + oldObject.metadata.name
        + ': its spec.deletionProtection is stricter than the default, and removing that needs the verb acknowledge.'
        + ' Ask a user with the ClusterRole holdfast-approver to remove the field first.'
{{ include "holdfast.binding" (list . "holdfast-repository-deletion") }}
{{- end }}
