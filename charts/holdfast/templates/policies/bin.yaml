{{- if and .Values.backup.enabled .Values.admissionPolicies.enabled }}
# A DeletedSnapshot makes the operator delete data, so only the operator writes one. Users may change two annotations.
# Deleting a DeletedSnapshot keeps the data and is never rejected.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-bin
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [kopiur.home-operations.com]
        apiVersions: [v1alpha1]
        operations: [CREATE, UPDATE]
        resources: [deletedsnapshots, deletedsnapshots/status]
        scope: Namespaced
  matchConditions:
    - name: not-the-operator
      expression: request.userInfo.username != '{{ include "holdfast.operatorUser" . }}'
  variables:
    - name: sameContent
      expression: "['spec', 'status'].all(field, dyn(object)[?field] == dyn(oldObject)[?field])"
    # The garbage collector removes its own finalizers.
    - name: sameMetadata
      expression: >-
        has(oldObject.metadata.deletionTimestamp) || ['labels', 'finalizers', 'ownerReferences']
        .all(field, dyn(object.metadata)[?field] == dyn(oldObject.metadata)[?field])
    - name: sameAnnotations
      expression: >-
        [[object, oldObject], [oldObject, object]].all(pair, pair[0].metadata.?annotations.orValue({}).all(key,
        key in ['kopiur.home-operations.com/undelete', 'kopiur.home-operations.com/delete-now']
        || pair[0].metadata.?annotations[?key] == pair[1].metadata.?annotations[?key]))
  validations:
    - expression: oldObject != null && variables.sameContent && variables.sameMetadata && variables.sameAnnotations
      reason: Forbidden
      message: only the operator may create or edit a DeletedSnapshot
      messageExpression: >-
        request.userInfo.username + ' may not create or edit a DeletedSnapshot, because only the operator manages the'
        + ' recycle bin. To get the Snapshot back, set the annotation kopiur.home-operations.com/undelete.'
    # With this value, the backup would return without a pin even if retention prunes it again.
    - expression: >-
        object.metadata.?annotations[?'kopiur.home-operations.com/undelete'].orValue('') != 'retention'
        || (oldObject != null
        && oldObject.metadata.?annotations[?'kopiur.home-operations.com/undelete'].orValue('') == 'retention')
      reason: Forbidden
      message: only the operator may set the annotation undelete to retention
      messageExpression: >-
        request.userInfo.username + ' may not set the annotation kopiur.home-operations.com/undelete to "retention",'
        + ' because only the operator uses that value. To get the Snapshot back, set it to "true".'
{{ include "holdfast.binding" (list . "holdfast-bin") }}
---
# The annotation delete-now deletes data without a recovery window, so it needs the verb acknowledge on the repository
# that holds the data.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-delete-now
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [kopiur.home-operations.com]
        apiVersions: [v1alpha1]
        operations: [CREATE, UPDATE]
        resources: [snapshots, deletedsnapshots]
        scope: Namespaced
  matchConditions:
    - name: not-the-operator
      expression: request.userInfo.username != '{{ include "holdfast.operatorUser" . }}'
    # No policy owns a discovered backup, so removing Holdfast's pin from it is part of purging it.
    - name: sets-delete-now-or-unpins
      expression: >-
        (object.metadata.?annotations[?'kopiur.home-operations.com/delete-now'].hasValue()
        && (oldObject == null || !oldObject.metadata.?annotations[?'kopiur.home-operations.com/delete-now'].hasValue()))
        || (oldObject != null && request.resource.resource == 'snapshots'
        && dyn(oldObject).?status.?origin.orValue('') == 'discovered'
        && dyn(oldObject).?status.?pin.?setByOperator.orValue(false)
        && dyn(oldObject).?spec.?pin.orValue(false) && !dyn(object).?spec.?pin.orValue(false))
  variables:
    - name: repository
      expression: >-
        oldObject == null ? null
        : request.resource.resource == 'snapshots' ? dyn(oldObject).?status.?resolved.?repository.orValue(null)
        : dyn(oldObject).?status.?repository.orValue(dyn(oldObject).spec.snapshot.repository)
    - name: clusterScoped
      expression: variables.repository.?kind.orValue('Repository') == 'ClusterRepository'
  validations:
    - expression: >-
        variables.repository != null
        && authorizer.group('kopiur.home-operations.com')
        .resource(variables.clusterScoped ? 'clusterrepositories' : 'repositories')
        .namespace(variables.clusterScoped ? '' : string(variables.repository[?'namespace'].orValue(request.namespace)))
        .name(string(variables.repository.name)).check('acknowledge').allowed()
      reason: Forbidden
      message: deleting backup data at once needs the verb acknowledge on its repository
      messageExpression: >-
        request.userInfo.username + ' may not set the annotation kopiur.home-operations.com/delete-now on this '
        + request.kind.kind + ' or, if it is discovered, unpin it: deleting backup data at once needs the verb'
        + ' acknowledge on the repository'
        + ' that the object records. Ask a user with the ClusterRole holdfast-approver.'
{{ include "holdfast.binding" (list . "holdfast-delete-now") }}
{{- end }}
