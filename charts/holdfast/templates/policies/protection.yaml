{{- if and .Values.backup.enabled .Values.admissionPolicies.enabled }}
# Approving a mass deletion or weakening deletion protection needs the verb acknowledge on the repository. A new
# repository is compared with the defaults, so recreating one does not bypass the check.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-protection
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [kopiur.home-operations.com]
        apiVersions: [v1alpha1]
        operations: [CREATE, UPDATE]
        resources: [repositories, clusterrepositories]
  variables:
    - name: ns
      expression: "has(request.namespace) ? request.namespace : ''"
    - name: name
      expression: "has(object.metadata.name) ? object.metadata.name : ''"
    - name: resource
      expression: request.resource.resource
    - name: authorized
      expression: >-
        authorizer.group('kopiur.home-operations.com').resource(variables.resource)
        .namespace(variables.ns).name(variables.name).check('acknowledge').allowed()
    - name: repository
      expression: >-
        (variables.ns == '' ? 'ClusterRepository ' : 'Repository ' + variables.ns + '/') + variables.name
    - name: hint
      expression: >-
        ' Ask a user with the ClusterRole holdfast-approver.'
        + ' Check your access with: kubectl auth can-i acknowledge ' + variables.resource
        + '.kopiur.home-operations.com/' + variables.name
        + (variables.ns == '' ? '' : ' -n ' + variables.ns)
    # An empty annotation approves nothing.
    - name: acknowledgement
      expression: "object.metadata.?annotations[?'kopiur.home-operations.com/allow-mass-deletion'].orValue('')"
    - name: acknowledgementBefore
      expression: >-
        oldObject == null ? ''
        : oldObject.metadata.?annotations[?'kopiur.home-operations.com/allow-mass-deletion'].orValue('')
    # Resumes adoption although a retained backup may lose its Retain policy or pin.
    - name: accepted
      expression: "object.metadata.?annotations[?'kopiur.home-operations.com/allow-incomplete-journal'].orValue('')"
    - name: acceptedBefore
      expression: >-
        oldObject == null ? ''
        : oldObject.metadata.?annotations[?'kopiur.home-operations.com/allow-incomplete-journal'].orValue('')
    # Lets this cluster prune the backups of the listed clusters.
    - name: replaces
      expression: "object.metadata.?annotations[?'kopiur.home-operations.com/replaces-clusters'].orValue('')"
    - name: replacesBefore
      expression: >-
        oldObject == null ? ''
        : oldObject.metadata.?annotations[?'kopiur.home-operations.com/replaces-clusters'].orValue('')
    # The threshold defaults to 10; 0 disables protection.
    - name: protection
      expression: dyn(object.spec).?deletionProtection.orValue(null)
    - name: protectionBefore
      expression: "oldObject == null ? null : dyn(oldObject.spec).?deletionProtection.orValue(null)"
    - name: threshold
      expression: >-
        variables.protection == null || variables.protection.?threshold.orValue(null) == null
        ? 10 : int(variables.protection.threshold)
    - name: thresholdBefore
      expression: >-
        variables.protectionBefore == null || variables.protectionBefore.?threshold.orValue(null) == null
        ? 10 : int(variables.protectionBefore.threshold)
    - name: defaultWindow
      expression: "'{{ .Values.deletions.recoveryWindow }}'"
    - name: window
      expression: >-
        variables.protection == null || variables.protection.?recoveryWindow.orValue(null) == null
        ? variables.defaultWindow : string(variables.protection.recoveryWindow)
    - name: windowBefore
      expression: >-
        variables.protectionBefore == null || variables.protectionBefore.?recoveryWindow.orValue(null) == null
        ? variables.defaultWindow : string(variables.protectionBefore.recoveryWindow)
    - name: onNamespaceDelete
      expression: object.spec.?onNamespaceDelete.orValue('Orphan')
    - name: onNamespaceDeleteBefore
      expression: "oldObject == null ? 'Orphan' : oldObject.spec.?onNamespaceDelete.orValue('Orphan')"
  validations:
    - expression: >-
        variables.acknowledgement == '' || variables.acknowledgement == variables.acknowledgementBefore
        || variables.authorized
      reason: Forbidden
      message: acknowledging a mass deletion on a repository needs the verb acknowledge
      messageExpression: >-
        request.userInfo.username + ' may not acknowledge a mass deletion on ' + variables.repository
        + ': the annotation kopiur.home-operations.com/allow-mass-deletion deletes backup data, so it needs the '
        + 'verb acknowledge. To keep the data of a Snapshot instead, annotate the Snapshot with '
        + 'kopiur.home-operations.com/skip-snapshot-cleanup.' + variables.hint
    - expression: >-
        variables.accepted == '' || variables.accepted == variables.acceptedBefore
        || variables.authorized
      reason: Forbidden
      message: resuming adoption with an incomplete record of retained backups needs the verb acknowledge
      messageExpression: >-
        request.userInfo.username + ' may not resume adoption on ' + variables.repository
        + ': the annotation kopiur.home-operations.com/allow-incomplete-journal lets policies adopt and prune '
        + 'backups that may have been retained deliberately, so it needs the verb acknowledge.' + variables.hint
    - expression: >-
        variables.threshold == variables.thresholdBefore
        || (variables.threshold != 0
        && (variables.thresholdBefore == 0 || variables.threshold < variables.thresholdBefore))
        || variables.authorized
      reason: Forbidden
      message: a weaker threshold on a repository needs the verb acknowledge
      messageExpression: >-
        request.userInfo.username + (oldObject == null ? ' may not create ' : ' may not update ') + variables.repository
        + ' with the threshold ' + string(variables.threshold) + ', which protects less than '
        + (oldObject == null ? 'the default ' : '') + string(variables.thresholdBefore)
        + ' (0 disables protection): weakening spec.deletionProtection needs the verb acknowledge.' + variables.hint
    - expression: duration(variables.window) >= duration(variables.windowBefore) || variables.authorized
      reason: Forbidden
      message: a shorter recoveryWindow on a repository needs the verb acknowledge
      messageExpression: >-
        request.userInfo.username + (oldObject == null ? ' may not create ' : ' may not update ') + variables.repository
        + ' with the recoveryWindow ' + variables.window + ', which is shorter than '
        + (oldObject == null ? 'the default ' : '') + variables.windowBefore
        + ': weakening spec.deletionProtection needs the verb acknowledge.' + variables.hint
    - expression: variables.replaces == '' || variables.replaces == variables.replacesBefore || variables.authorized
      reason: Forbidden
      message: taking over the backups of another cluster needs the verb acknowledge
      messageExpression: >-
        request.userInfo.username + ' may not take over the backups of another cluster in ' + variables.repository
        + ': the annotation kopiur.home-operations.com/replaces-clusters lets retention delete them, so it needs '
        + 'the verb acknowledge.' + variables.hint
    - expression: >-
        variables.onNamespaceDelete != 'Delete' || variables.onNamespaceDeleteBefore == 'Delete' || variables.authorized
      reason: Forbidden
      message: setting onNamespaceDelete to Delete on a repository needs the verb acknowledge
      messageExpression: >-
        request.userInfo.username + ' may not set spec.onNamespaceDelete to Delete on ' + variables.repository
        + ': deleting a namespace would then delete its backup data, so this needs the verb acknowledge.'
        + variables.hint
{{ include "holdfast.binding" (list . "holdfast-protection") }}
{{- end }}
