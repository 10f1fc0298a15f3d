{{- if and .Values.backup.enabled .Values.admissionPolicies.enabled }}
# Protects the status fields that track held deletions, because forging them could delete data without approval.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-repository-records
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [kopiur.home-operations.com]
        apiVersions: [v1alpha1]
        operations: [UPDATE]
        resources: [repositories/status, clusterrepositories/status]
  matchConditions:
    - name: not-the-operator
      expression: request.userInfo.username != '{{ include "holdfast.operatorUser" . }}'
  variables:
    - name: ns
      expression: "has(request.namespace) ? request.namespace : ''"
    - name: resource
      expression: request.resource.resource
    - name: status
      expression: dyn(object).?status.orValue(null)
    - name: statusBefore
      expression: dyn(oldObject).?status.orValue(null)
    # The hold and its acknowledgement, and the ID by which deletions are grouped.
    - name: records
      expression: >-
        ['deletionProtection', 'uniqueId']
        .map(key, variables.status == null ? null : variables.status[?key].orValue(null))
    - name: recordsBefore
      expression: >-
        ['deletionProtection', 'uniqueId']
        .map(key, variables.statusBefore == null ? null : variables.statusBefore[?key].orValue(null))
  validations:
    - expression: >-
        variables.records == variables.recordsBefore
        || authorizer.group('kopiur.home-operations.com').resource(variables.resource)
        .namespace(variables.ns).name(object.metadata.name).check('acknowledge').allowed()
      reason: Forbidden
      message: changing status.deletionProtection or status.uniqueId of a repository needs the verb acknowledge
      messageExpression: >-
        request.userInfo.username + ' may not change status.deletionProtection or status.uniqueId of '
        + (variables.ns == '' ? 'ClusterRepository ' : 'Repository ' + variables.ns + '/') + object.metadata.name
        + ': a change could let held deletions proceed, so it needs the verb acknowledge. To approve the deletions,'
        + ' run the command in the condition MassDeletionHeld. Check your access with: kubectl auth can-i '
        + 'acknowledge ' + variables.resource + '.kopiur.home-operations.com/' + object.metadata.name
        + (variables.ns == '' ? '' : ' -n ' + variables.ns)
{{ include "holdfast.binding" (list . "holdfast-repository-records") }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-snapshot-records
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [kopiur.home-operations.com]
        apiVersions: [v1alpha1]
        operations: [UPDATE]
        resources: [snapshots/status]
        scope: Namespaced
  matchConditions:
    - name: not-the-operator
      expression: request.userInfo.username != '{{ include "holdfast.operatorUser" . }}'
  variables:
    - name: status
      expression: dyn(object).?status.orValue(null)
    - name: statusBefore
      expression: dyn(oldObject).?status.orValue(null)
    - name: deletion
      expression: "variables.status == null ? null : variables.status.?deletion.orValue(null)"
    - name: deletionBefore
      expression: "variables.statusBefore == null ? null : variables.statusBefore.?deletion.orValue(null)"
    - name: conditions
      expression: "variables.status == null ? null : variables.status.?conditions.orValue(null)"
    - name: conditionsBefore
      expression: "variables.statusBefore == null ? null : variables.statusBefore.?conditions.orValue(null)"
    - name: held
      expression: >-
        variables.conditions == null ? [] : variables.conditions.filter(c, c.type == 'DeletionHeld')
    - name: heldBefore
      expression: >-
        variables.conditionsBefore == null ? [] : variables.conditionsBefore.filter(c, c.type == 'DeletionHeld')
  validations:
    - expression: >-
        (variables.deletion == variables.deletionBefore && variables.held == variables.heldBefore)
        || authorizer.group('kopiur.home-operations.com').resource('snapshots')
        .namespace(request.namespace).name(object.metadata.name).check('prune').allowed()
      reason: Forbidden
      message: changing status.deletion or the condition DeletionHeld of a Snapshot needs the verb prune
      messageExpression: >-
        request.userInfo.username + ' may not change status.deletion or the condition DeletionHeld of Snapshot '
        + request.namespace + '/' + object.metadata.name
        + ': a change could let held deletions proceed, so it needs the verb prune. To keep the data, annotate the '
        + 'Snapshot with kopiur.home-operations.com/skip-snapshot-cleanup. Check your access with: kubectl auth '
        + 'can-i prune snapshots.kopiur.home-operations.com/' + object.metadata.name + ' -n ' + request.namespace
{{ include "holdfast.binding" (list . "holdfast-snapshot-records") }}
{{- end }}
