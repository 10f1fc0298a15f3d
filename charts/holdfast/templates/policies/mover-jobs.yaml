{{- if and .Values.backup.enabled .Values.admissionPolicies.enabled }}
# The operator waits for Jobs with the op label and trusts their results, so only the operator may create or change
# them. Deleting them needs only the usual RBAC permission.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-mover-jobs
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [batch]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [jobs]
  matchConditions:
    - name: not-the-operator
      expression: >-
        request.userInfo.username != '{{ include "holdfast.operatorUser" . }}'
    - name: job-or-pod-template-has-the-label
      expression: >-
        [dyn(object), dyn(oldObject)].exists(job, job != null
        && (job.metadata.?labels[?'kopiur.home-operations.com/op'].hasValue()
        || job.spec.template.?metadata.?labels[?'kopiur.home-operations.com/op'].hasValue()))
  variables:
    - name: sameLabels
      expression: >-
        [[object, oldObject], [oldObject, object]].all(pair, pair[0].metadata.?labels.orValue({}).all(key,
        !(key.startsWith('kopiur.home-operations.com/')
        || key in ['app.kubernetes.io/managed-by', 'batch.kubernetes.io/controller-uid'])
        || pair[0].metadata.?labels[?key] == pair[1].metadata.?labels[?key]))
    - name: sameAnnotations
      expression: >-
        [[object, oldObject], [oldObject, object]].all(pair, pair[0].metadata.?annotations.orValue({}).all(key,
        !key.startsWith('kopiur.home-operations.com/')
        || pair[0].metadata.?annotations[?key] == pair[1].metadata.?annotations[?key]))
    # The garbage collector may remove owners.
    - name: noNewOwner
      expression: >-
        object.metadata.?ownerReferences.orValue([]).all(owner,
        oldObject.metadata.?ownerReferences.orValue([]).exists(old, old.uid == owner.uid))
  validations:
    - expression: >-
        oldObject != null && object.spec.template == oldObject.spec.template
        && variables.sameLabels && variables.sameAnnotations && variables.noNewOwner
      reason: Forbidden
      message: only the operator may create or change mover Jobs
      messageExpression: >-
        request.userInfo.username + (oldObject == null ? ' may not create Job ' : ' may not change Job ')
        + request.namespace + '/' + object.metadata.name
        + ': the label kopiur.home-operations.com/op is reserved for Jobs that Holdfast manages. To create or delete'
        + ' backups, use Snapshot objects. To stop this Job, delete it. For your own Job, omit the label.'
    # An unfinished Job counts toward concurrency limits that namespaces share, and a pin Job blocks the repository's
    # deletions. These fields could keep it unfinished for good. The Job controller and the garbage collector change none.
    - expression: >-
        oldObject == null
        || (object.spec.?activeDeadlineSeconds.orValue(0) == oldObject.spec.?activeDeadlineSeconds.orValue(0)
        && object.spec.?parallelism.orValue(1) == oldObject.spec.?parallelism.orValue(1)
        && object.spec.?backoffLimit.orValue(0) == oldObject.spec.?backoffLimit.orValue(0)
        && (!object.spec.?suspend.orValue(false) || oldObject.spec.?suspend.orValue(false)))
      reason: Forbidden
      message: only the operator may suspend or prolong a mover Job
      messageExpression: >-
        request.userInfo.username + ' may not suspend Job ' + request.namespace + '/' + object.metadata.name
        + ' or change its deadline, parallelism or backoffLimit: other Jobs can wait for it. To stop it, delete it.'
{{ include "holdfast.binding" (list . "holdfast-mover-jobs") }}
---
# Results are read from the pods of those Jobs. Only the Job controller may create such a pod. It is recognized by its
# permission to update Job status, because its username differs between distributions.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-mover-pods
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    # Matches if the old or the new object has the label.
    objectSelector:
      matchExpressions:
        - key: kopiur.home-operations.com/op
          operator: Exists
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [pods]
  variables:
    - name: sameLabels
      expression: >-
        [[object, oldObject], [oldObject, object]].all(pair, pair[0].metadata.?labels.orValue({}).all(key,
        !(key.startsWith('kopiur.home-operations.com/')
        || key in ['app.kubernetes.io/managed-by', 'batch.kubernetes.io/controller-uid'])
        || pair[0].metadata.?labels[?key] == pair[1].metadata.?labels[?key]))
    - name: sameAnnotations
      expression: >-
        [[object, oldObject], [oldObject, object]].all(pair, pair[0].metadata.?annotations.orValue({}).all(key,
        !key.startsWith('kopiur.home-operations.com/')
        || pair[0].metadata.?annotations[?key] == pair[1].metadata.?annotations[?key]))
    # The garbage collector may remove owners.
    - name: noNewOwner
      expression: >-
        object.metadata.?ownerReferences.orValue([]).all(owner,
        oldObject.metadata.?ownerReferences.orValue([]).exists(old, old.uid == owner.uid))
  validations:
    - expression: >-
        oldObject != null
        || (object.metadata.?ownerReferences.orValue([]).exists(owner, owner.kind == 'Job')
        && authorizer.group('batch').resource('jobs').subresource('status').check('update').allowed())
      reason: Forbidden
      message: only the Job controller may create mover pods
      messageExpression: >-
        request.userInfo.username + ' may not create Pod ' + request.namespace + '/' + object.metadata.name
        + ': the label kopiur.home-operations.com/op is reserved for the pods of Holdfast Jobs. Omit the label.'
    - expression: >-
        oldObject == null
        || (object.spec.containers.map(c, c.image) == oldObject.spec.containers.map(c, c.image)
        && variables.sameLabels && variables.sameAnnotations && variables.noNewOwner)
      reason: Forbidden
      message: the image, owner and Holdfast metadata of a mover pod are immutable
      messageExpression: >-
        request.userInfo.username + ' may not change Pod ' + request.namespace + '/' + object.metadata.name
        + ': its image, owner and Holdfast labels and annotations are immutable. To stop it, delete its Job.'
    # Validation follows mutation, so this rule sees an fsGroup that a webhook or OpenShift has added. A temporary
    # copy has the application's fsGroup already, so the kubelet skips it. The operator recognizes the
    # annotation's name in the message, and then mounts a copy read-only.
    - expression: >-
        oldObject != null || !object.spec.?securityContext.?fsGroup.hasValue()
        || !object.metadata.?annotations[?'kopiur.home-operations.com/allowed-fs-group'].hasValue()
        || (object.spec.securityContext.?fsGroupChangePolicy.orValue('') == 'OnRootMismatch'
        && string(object.spec.securityContext.fsGroup)
        == object.metadata.annotations[?'kopiur.home-operations.com/allowed-fs-group'].orValue(''))
      reason: Forbidden
      message: admission added an fsGroup that the annotation kopiur.home-operations.com/allowed-fs-group forbids
      messageExpression: >-
        request.userInfo.username + ' may not create Pod ' + request.namespace + '/' + object.metadata.name
        + ': admission added an fsGroup that the annotation kopiur.home-operations.com/allowed-fs-group forbids, because'
        + ' it would change the groups and modes of the files in the volume. Exempt pods'
        + ' with the label kopiur.home-operations.com/op from the webhook or policy that adds it.'
{{ include "holdfast.binding" (list . "holdfast-mover-pods") }}
{{- end }}
