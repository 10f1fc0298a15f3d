{{- if and .Values.backup.enabled .Values.admissionPolicies.enabled }}
# The prune annotations mark a Snapshot as deleted by retention, which exempts it from mass-deletion protection.
# Setting them needs the verb prune. Removing them is safe and needs no extra permission.
# The annotation safety-backup selects other retention rules, so adding it to an existing Snapshot also needs that verb.
# So does any change to the annotations of an undeleted Snapshot, which decide when an expiry hold ends.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-stamp
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [kopiur.home-operations.com]
        apiVersions: [v1alpha1]
        operations: [CREATE, UPDATE]
        resources: [snapshots]
        scope: Namespaced
  matchConditions:
    - name: has-prune-annotations
      expression: >-
        [object, oldObject].exists(snapshot, snapshot != null && has(snapshot.metadata.annotations)
        && ['kopiur.home-operations.com/pruned-by', 'kopiur.home-operations.com/pruned-at',
        'kopiur.home-operations.com/kept-snapshot-ids', 'kopiur.home-operations.com/prune-cause',
        'kopiur.home-operations.com/safety-backup', 'kopiur.home-operations.com/undeleted-from',
        'kopiur.home-operations.com/hold-ended-at'].exists(key, key in snapshot.metadata.annotations))
  variables:
    - name: annotations
      expression: "has(object.metadata.annotations) ? object.metadata.annotations : {}"
    - name: before
      expression: "oldObject == null || !has(oldObject.metadata.annotations) ? {} : oldObject.metadata.annotations"
    - name: name
      expression: "has(object.metadata.name) ? object.metadata.name : ''"
  validations:
    - expression: >-
        ['kopiur.home-operations.com/pruned-by', 'kopiur.home-operations.com/pruned-at',
        'kopiur.home-operations.com/kept-snapshot-ids', 'kopiur.home-operations.com/prune-cause'].all(key,
        !(key in variables.annotations)
        || (key in variables.before && variables.before[key] == variables.annotations[key]))
        || authorizer.group('kopiur.home-operations.com').resource('snapshots')
        .namespace(request.namespace).name(variables.name).check('prune').allowed()
      reason: Forbidden
      message: setting the prune annotations on a Snapshot needs the verb prune
      messageExpression: >-
        request.userInfo.username + ' may not mark Snapshot ' + request.namespace + '/' + variables.name
        + ' as pruned by Holdfast: the annotations kopiur.home-operations.com/pruned-by, pruned-at, prune-cause and '
        + 'kept-snapshot-ids bypass mass-deletion protection, so setting them needs the verb prune.'
        + ' Delete the Snapshot without them.'
        + ' Check your access with: kubectl auth can-i prune snapshots.kopiur.home-operations.com/' + variables.name
        + ' -n ' + request.namespace
    - expression: >-
        oldObject == null || 'kopiur.home-operations.com/safety-backup' in variables.before
        || !('kopiur.home-operations.com/safety-backup' in variables.annotations)
        || authorizer.group('kopiur.home-operations.com').resource('snapshots')
        .namespace(request.namespace).name(variables.name).check('prune').allowed()
      reason: Forbidden
      message: marking an existing Snapshot as a safety backup needs the verb prune
      messageExpression: >-
        request.userInfo.username + ' may not mark Snapshot ' + request.namespace + '/' + variables.name
        + ' as a safety backup: retention would prune it sooner, so adding the annotation'
        + ' kopiur.home-operations.com/safety-backup needs the verb prune. To keep a backup, set spec.pin.'
    - expression: >-
        ['kopiur.home-operations.com/undeleted-from', 'kopiur.home-operations.com/hold-ended-at']
        .all(key, variables.annotations[?key] == variables.before[?key])
        || authorizer.group('kopiur.home-operations.com').resource('snapshots')
        .namespace(request.namespace).name(variables.name).check('prune').allowed()
      reason: Forbidden
      message: changing the annotations undeleted-from and hold-ended-at of a Snapshot needs the verb prune
      messageExpression: >-
        request.userInfo.username + ' may not set or remove the annotations kopiur.home-operations.com/undeleted-from and'
        + ' hold-ended-at of Snapshot ' + request.namespace + '/' + variables.name + ': a change could end a hold in the'
        + ' recycle bin, so it needs the verb prune. Leave them as they are.'
{{ include "holdfast.binding" (list . "holdfast-stamp") }}
{{- end }}
