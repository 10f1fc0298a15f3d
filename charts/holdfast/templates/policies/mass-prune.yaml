{{- if and .Values.backup.enabled .Values.admissionPolicies.enabled }}
# If a SnapshotPolicy would prune too much history, retention waits for approval. Approving needs the verb
# acknowledge on the policy; other edits, including withdrawing the approval, do not.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-mass-prune
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [kopiur.home-operations.com]
        apiVersions: [v1alpha1]
        operations: [CREATE, UPDATE]
        resources: [snapshotpolicies]
        scope: Namespaced
  variables:
    - name: name
      expression: "has(object.metadata.name) ? object.metadata.name : ''"
    # An empty annotation approves nothing.
    - name: allowed
      expression: "object.metadata.?annotations[?'kopiur.home-operations.com/allow-mass-prune'].orValue('')"
    - name: allowedBefore
      expression: >-
        oldObject == null ? ''
        : oldObject.metadata.?annotations[?'kopiur.home-operations.com/allow-mass-prune'].orValue('')
  validations:
    - expression: >-
        variables.allowed == '' || variables.allowed == variables.allowedBefore
        || authorizer.group('kopiur.home-operations.com').resource('snapshotpolicies')
        .namespace(request.namespace).name(variables.name).check('acknowledge').allowed()
      reason: Forbidden
      message: approving a mass prune needs the verb acknowledge
      messageExpression: >-
        request.userInfo.username + ' may not allow SnapshotPolicy ' + request.namespace + '/' + variables.name
        + ' to prune many Snapshots at once: the annotation kopiur.home-operations.com/allow-mass-prune deletes '
        + 'backup data, so it needs the verb acknowledge. Raise spec.retention to keep the Snapshots, or ask a user'
        + ' with the ClusterRole holdfast-approver. Check your access with: kubectl auth can-i acknowledge '
        + 'snapshotpolicies.kopiur.home-operations.com/' + variables.name + ' -n ' + request.namespace
{{ include "holdfast.binding" (list . "holdfast-mass-prune") }}
{{- end }}
