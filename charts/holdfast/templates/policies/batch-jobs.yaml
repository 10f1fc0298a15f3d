{{- if .Values.admissionPolicies.enabled }}
# The operator trusts the results of delete and pin Jobs, so only the operator may create or change them. Deleting
# them needs only the usual RBAC permission.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-batch-jobs
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    # Matches if the old or the new object has the label.
    objectSelector:
      matchExpressions:
        - key: kopiur.home-operations.com/op
          operator: In
          values: [snapshot-delete-batch, snapshot-pin]
    resourceRules:
      - apiGroups: [batch]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [jobs]
        scope: Namespaced
  matchConditions:
    - name: not-the-operator
      expression: request.userInfo.username != '{{ include "holdfast.operatorUser" . }}'
  variables:
    - name: name
      expression: "has(object.metadata.name) ? object.metadata.name : ''"
    - name: labels
      expression: "has(object.metadata.labels) ? object.metadata.labels : {}"
    - name: labelsBefore
      expression: "oldObject == null || !has(oldObject.metadata.labels) ? {} : oldObject.metadata.labels"
    - name: annotations
      expression: "has(object.metadata.annotations) ? object.metadata.annotations : {}"
    - name: annotationsBefore
      expression: "oldObject == null || !has(oldObject.metadata.annotations) ? {} : oldObject.metadata.annotations"
    - name: same
      expression: >-
        variables.labels.all(key, !key.startsWith('kopiur.home-operations.com/')
        || (key in variables.labelsBefore && variables.labelsBefore[key] == variables.labels[key]))
        && variables.labelsBefore.all(key, !key.startsWith('kopiur.home-operations.com/')
        || key in variables.labels)
        && variables.annotations.all(key, !key.startsWith('kopiur.home-operations.com/')
        || (key in variables.annotationsBefore && variables.annotationsBefore[key] == variables.annotations[key]))
        && variables.annotationsBefore.all(key, !key.startsWith('kopiur.home-operations.com/')
        || key in variables.annotations)
        && object.spec.template == oldObject.spec.template
  validations:
    - expression: oldObject != null && variables.same
      reason: Forbidden
      message: only the operator may create or change Jobs that delete or pin snapshots
      messageExpression: >-
        request.userInfo.username + (oldObject == null ? ' may not create Job ' : ' may not change Job ')
        + request.namespace + '/' + variables.name
        + ': the labels kopiur.home-operations.com/op=snapshot-delete-batch and op=snapshot-pin are reserved for '
        + 'Jobs that Holdfast manages. To delete snapshots, delete their Snapshot objects. To stop this Job, delete'
        + ' it. For your own Job, omit the label. No RBAC role allows this.'
{{ include "holdfast.binding" (list . "holdfast-batch-jobs") }}
{{- end }}
