{{- if and .Values.quota.enabled .Values.admissionPolicies.enabled }}
# Artifacts record backup storage usage, so only the operator may write them. The exception: a user with the verb
# write-off may waive the charge for an Artifact, under their own username.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-artifacts
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [ledger.backups.cozystack.io]
        apiVersions: [v1alpha1]
        operations: [CREATE, UPDATE]
        resources: [artifacts, artifacts/status]
        scope: Cluster
  matchConditions:
    - name: not-the-operator
      expression: request.userInfo.username != '{{ include "holdfast.operatorUser" . }}'
  variables:
    - name: name
      expression: "has(object.metadata.name) ? object.metadata.name : ''"
    - name: status
      expression: "has(object.status) ? object.status : null"
    - name: statusBefore
      expression: "oldObject == null || !has(oldObject.status) ? null : oldObject.status"
    - name: state
      expression: "variables.status == null ? '' : string(dyn(variables.status).?state.orValue(''))"
    - name: stateBefore
      expression: "variables.statusBefore == null ? '' : string(dyn(variables.statusBefore).?state.orValue(''))"
    # Status fields that a write-off must not change.
    - name: rest
      expression: >-
        ['namespaceUid', 'size', 'sizeBytes', 'sizeSource', 'capabilities', 'backups',
        'backupCount', 'sharedAcrossNamespaces', 'listing', 'snapshot']
        .map(key, variables.status == null ? null : dyn(variables.status)[?key].orValue(null))
    - name: restBefore
      expression: >-
        ['namespaceUid', 'size', 'sizeBytes', 'sizeSource', 'capabilities', 'backups',
        'backupCount', 'sharedAcrossNamespaces', 'listing', 'snapshot']
        .map(key, variables.statusBefore == null ? null : dyn(variables.statusBefore)[?key].orValue(null))
    - name: times
      expression: >-
        ['recordedAt', 'admittedAt', 'startedAt', 'attributedAt', 'lastBackupAt', 'deletedAt', 'lastSeenInListing']
        .map(key, variables.status == null ? null : dyn(variables.status).?times[?key].orValue(null))
    - name: timesBefore
      expression: >-
        ['recordedAt', 'admittedAt', 'startedAt', 'attributedAt', 'lastBackupAt', 'deletedAt', 'lastSeenInListing']
        .map(key, variables.statusBefore == null ? null : dyn(variables.statusBefore).?times[?key].orValue(null))
    - name: writesOff
      expression: "variables.state == 'WrittenOff' && variables.stateBefore != 'WrittenOff'"
    - name: unchanged
      expression: >-
        oldObject != null && object.spec == oldObject.spec
        && dyn(object).?status.orValue(null) == dyn(oldObject).?status.orValue(null)
  validations:
    - expression: variables.unchanged || variables.writesOff
      reason: Forbidden
      message: only the operator may write Artifacts
      messageExpression: >-
        request.userInfo.username + ' may not write Artifact ' + variables.name
        + ': only Holdfast writes quota accounting records.'
        + ' No RBAC role allows this. To stop charging for the data, run: kubectl holdfast '
        + 'quota write-off ' + variables.name
    - expression: >-
        !variables.writesOff
        || (oldObject != null && object.spec == oldObject.spec && variables.rest == variables.restBefore
        && variables.times == variables.timesBefore
        && variables.stateBefore in ['Retained', 'PendingPurge']
        && dyn(variables.status).?reason.orValue('') == 'WrittenOff'
        && dyn(variables.status).?writtenOffBy.orValue('') == request.userInfo.username)
      reason: Forbidden
      message: a write-off needs an Artifact without Backups, must record the requesting user and must change nothing else
      messageExpression: >-
        request.userInfo.username + ' may not write off Artifact ' + variables.name
        + ': the state must be Retained or PendingPurge (it is '
        + (variables.stateBefore == '' ? 'new' : variables.stateBefore) + '), status.writtenOffBy must be '
        + request.userInfo.username + ', and nothing else may change. Use: kubectl holdfast quota write-off '
        + variables.name
    - expression: >-
        !variables.writesOff
        || authorizer.group('ledger.backups.cozystack.io').resource('artifacts')
        .name(variables.name).check('write-off').allowed()
      reason: Forbidden
      message: writing off an Artifact needs the verb write-off
      messageExpression: >-
        request.userInfo.username + ' may not write off Artifact ' + variables.name
        + ': excluding stored data from quota needs the verb write-off. Delete the data instead, or ask a user with'
        + ' the ClusterRole holdfast-accountant. Check your access with: kubectl auth can-i write-off '
        + 'artifacts.ledger.backups.cozystack.io/' + variables.name
{{ include "holdfast.binding" (list . "holdfast-artifacts") }}
---
# Only the operator may delete Artifacts: one deleted while the operator is down would never be charged again.
# Deleting the CRD bypasses this policy.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-artifact-deletion
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [ledger.backups.cozystack.io]
        apiVersions: [v1alpha1]
        operations: [DELETE]
        resources: [artifacts]
        scope: Cluster
  matchConditions:
    - name: not-the-operator
      expression: request.userInfo.username != '{{ include "holdfast.operatorUser" . }}'
  validations:
    - expression: "false"
      reason: Forbidden
      message: only the operator may delete Artifacts
      messageExpression: >-
        request.userInfo.username + ' may not delete Artifact ' + oldObject.metadata.name
        + ': its backup data would no longer count against any quota.'
        + ' No RBAC role allows this. To free the space, delete the data. To stop '
        + 'charging for it, run: kubectl holdfast quota write-off ' + oldObject.metadata.name
{{ include "holdfast.binding" (list . "holdfast-artifact-deletion") }}
---
# Protects BackupStores. Changing the spec needs the verb create,
# because the operator sends the referenced credentials to the endpoint. Only the operator may write the status.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-backup-stores
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [ledger.backups.cozystack.io]
        apiVersions: [v1alpha1]
        operations: [CREATE, UPDATE]
        resources: [backupstores, backupstores/status]
        scope: Cluster
  matchConditions:
    - name: not-the-operator
      expression: request.userInfo.username != '{{ include "holdfast.operatorUser" . }}'
  variables:
    - name: name
      expression: "has(object.metadata.name) ? object.metadata.name : ''"
    - name: create
      expression: >-
        authorizer.group('ledger.backups.cozystack.io').resource('backupstores').check('create').allowed()
  validations:
    - expression: oldObject == null || object.spec == oldObject.spec || variables.create
      reason: Forbidden
      message: changing the spec of a BackupStore needs the verb create on backupstores
      messageExpression: >-
        request.userInfo.username + ' may not change the spec of BackupStore ' + variables.name
        + ': the operator uses the referenced Secret to authenticate to the endpoint, so a change needs the verb '
        + 'create on backupstores. Ask an administrator. Check your access with: kubectl auth can-i create '
        + 'backupstores.ledger.backups.cozystack.io'
    - expression: >-
        request.?subResource.orValue('') != 'status'
        || dyn(object).?status.orValue(null) == dyn(oldObject).?status.orValue(null)
      reason: Forbidden
      message: only the operator may write the status of a BackupStore
      messageExpression: >-
        request.userInfo.username + ' may not write the status of BackupStore ' + variables.name
        + ': only Holdfast writes it.'
        + ' No RBAC role allows this. To request a new listing, set the annotation '
        + 'ledger.backups.cozystack.io/list-requested-at.'
{{ include "holdfast.binding" (list . "holdfast-backup-stores") }}
{{- end }}
