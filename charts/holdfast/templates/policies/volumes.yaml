{{- if and .Values.backup.enabled .Values.admissionPolicies.enabled }}
# The operator patches a restored PersistentVolume to rebind it from a temporary PVC to the target PVC. This
# policy limits the operator's patch permission to those volumes, within one namespace, and to reclaiming the volumes
# that were provisioned for the temporary PVCs of backups, restore tests and abandoned restores. On any other volume, the
# operator can change only the annotation `provenance`, or set Retain together with the annotation `shared-directory`.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-volumes
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [persistentvolumes]
        scope: Cluster
  matchConditions:
    - name: the-operator
      expression: request.userInfo.username == '{{ include "holdfast.operatorUser" . }}'
  variables:
    - name: before
      expression: "has(oldObject.spec.claimRef) ? oldObject.spec.claimRef.name : ''"
    - name: within
      expression: >-
        has(oldObject.spec.claimRef) && has(object.spec.claimRef)
        && object.spec.claimRef['namespace'] == oldObject.spec.claimRef['namespace']
    - name: reclaimsCopy
      expression: >-
        variables.within && (variables.before.startsWith('holdfast-stage-') || variables.before.endsWith('-holdfast-test-copy')
        || (variables.before.startsWith('holdfast-prime-') && oldObject.?status.?phase.orValue('') == 'Released'))
        && object.spec.claimRef == oldObject.spec.claimRef && has(object.spec.claimRef.uid)
        && object.metadata.name.endsWith('-' + object.spec.claimRef.uid)
        && object.spec.persistentVolumeReclaimPolicy == 'Delete'
    - name: retains
      expression: >-
        object.spec.persistentVolumeReclaimPolicy == 'Retain'
        && 'kopiur.home-operations.com/shared-directory' in object.metadata.?annotations.orValue({})
    - name: onlyRecords
      expression: >-
        [dyn(object), dyn(oldObject)].all(version, version.spec.all(key, key == 'persistentVolumeReclaimPolicy'
        || dyn(object).spec[?key] == dyn(oldObject).spec[?key]))
        && ['labels', 'finalizers', 'ownerReferences'].all(field,
        dyn(object).metadata[?field].orValue(null) == dyn(oldObject).metadata[?field].orValue(null))
        && [dyn(object), dyn(oldObject)].all(version, version.metadata.?annotations.orValue({}).all(key,
        key == 'kopiur.home-operations.com/provenance' || (variables.retains && key == 'kopiur.home-operations.com/shared-directory')
        || dyn(object).metadata.?annotations[?key] == dyn(oldObject).metadata.?annotations[?key]))
    - name: becomesTestCopy
      expression: >-
        variables.before.startsWith('holdfast-prime-') && has(oldObject.spec.claimRef.uid)
        && object.metadata.name.endsWith('-' + oldObject.spec.claimRef.uid)
        && object.spec.?claimRef.?name.orValue('').endsWith('-holdfast-test-copy')
        && object.spec.persistentVolumeReclaimPolicy == 'Delete'
    {{- if .Values.features.centralMovers.enabled }}
    # A central Job's volume leaves the operator's namespace only from a temporary PVC, and only for a PVC with a UID.
    - name: handsOver
      expression: >-
        has(oldObject.spec.claimRef) && has(object.spec.claimRef) && has(object.spec.claimRef.uid)
        && oldObject.spec.claimRef['namespace'] == '{{ .Release.Namespace }}'
        && variables.before.startsWith('holdfast-prime-')
    {{- end }}
  validations:
    - expression: >-
        variables.reclaimsCopy || (variables.within && variables.before.startsWith('holdfast-prime-')) || variables.onlyRecords
        {{- if .Values.features.centralMovers.enabled }} || variables.handsOver{{ end }}
      reason: Forbidden
      message: the operator may change only volumes that it populated
      messageExpression: >-
        request.userInfo.username + ' may not change PersistentVolume ' + object.metadata.name
        + ': the operator may only rebind volumes of PVCs named holdfast-prime-*, within their namespace. Report '
        + 'this as a Holdfast bug.'
    - expression: >-
        (variables.reclaimsCopy || variables.becomesTestCopy || variables.retains
        || object.spec.persistentVolumeReclaimPolicy == oldObject.spec.persistentVolumeReclaimPolicy)
        && object.spec.accessModes == oldObject.spec.accessModes
      reason: Forbidden
      message: the operator may not change the reclaim policy or access modes of a volume
      messageExpression: >-
        request.userInfo.username + ' may not change PersistentVolume ' + object.metadata.name
        + ': rebinding must keep the reclaim policy and access modes. Report this as a Holdfast bug.'
{{ include "holdfast.binding" (list . "holdfast-volumes") }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-staging
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE, DELETE]
        resources: [persistentvolumeclaims]
        scope: Namespaced
      - apiGroups: [snapshot.storage.k8s.io]
        apiVersions: [v1]
        operations: [DELETE]
        resources: [volumesnapshots]
        scope: Namespaced
  matchConditions:
    - name: the-operator
      expression: request.userInfo.username == '{{ include "holdfast.operatorUser" . }}'
  variables:
    # A PVC that a Restore created and that has never been bound holds no data.
    - name: reservation
      expression: >-
        request.resource.resource == 'persistentvolumeclaims' && dyn(oldObject).status.phase == 'Pending'
        && 'kopiur.home-operations.com/created-by-restore' in dyn(oldObject).metadata.?annotations.orValue({})
    # On any other PVC, the operator only records provenance, restores, accepted losses and scheduled backups.
    - name: records
      expression: >-
        ['provenance', 'restore-unfinished', 'loss-accepted', 'scheduled-backups', 'overdue-clocks'].map(name, 'kopiur.home-operations.com/' + name)
    - name: onlyRecords
      expression: >-
        ['labels', 'finalizers', 'ownerReferences'].all(field,
        dyn(object).metadata[?field].orValue(null) == dyn(oldObject).metadata[?field].orValue(null))
        && [dyn(object), dyn(oldObject)].all(version, version.metadata.?annotations.orValue({}).all(key,
        key in variables.records
        || dyn(object).metadata.?annotations[?key] == dyn(oldObject).metadata.?annotations[?key]))
  validations:
    - expression: >-
        request.operation != 'UPDATE'
        || (dyn(object).spec == dyn(oldObject).spec && (variables.reservation || variables.onlyRecords))
      reason: Forbidden
      message: the operator may change only its own annotations, and the metadata of unbound PVCs that it created
      messageExpression: >-
        request.userInfo.username + ' may not change ' + request.name
        + ': the operator may change only its own annotations, and the metadata of unbound PVCs that it created. Report '
        + 'this as a Holdfast bug.'
    - expression: >-
        request.operation != 'DELETE' || variables.reservation || request.name.startsWith('holdfast-stage-')
        || (request.resource.resource == 'persistentvolumeclaims' && request.name.startsWith('holdfast-cache-'))
      reason: Forbidden
      message: the operator may delete only the temporary copies named holdfast-stage-*, its caches and its unbound PVCs
      messageExpression: >-
        request.userInfo.username + ' may not delete ' + request.name
        + ': the operator may delete only the temporary copies named holdfast-stage-*, its caches and its unbound PVCs. Report this '
        + 'as a Holdfast bug.'
{{ include "holdfast.binding" (list . "holdfast-staging") }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-staged-contents
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [snapshot.storage.k8s.io]
        apiVersions: [v1]
        operations: [UPDATE, DELETE]
        resources: [volumesnapshotcontents]
        scope: Cluster
  matchConditions:
    - name: the-operator
      expression: request.userInfo.username == '{{ include "holdfast.operatorUser" . }}'
  variables:
    - name: before
      expression: dyn(oldObject).spec
  validations:
    - expression: >-
        {{- if .Values.features.centralMovers.enabled }}
        (object == null && request.name.startsWith('holdfast-stage-central-')
        && variables.before.deletionPolicy == 'Retain') ||
        {{- end }}
        variables.before.volumeSnapshotRef.name.startsWith('holdfast-stage-')
        && request.name == 'snapcontent-' + variables.before.volumeSnapshotRef.?uid.orValue('')
        && (object == null || dyn(object).spec.all(key,
        key == 'deletionPolicy' || dyn(object).spec[key] == variables.before[?key].orValue(null)))
      reason: Forbidden
      message: the operator may only reclaim the contents of VolumeSnapshots named holdfast-stage-*
      messageExpression: >-
        request.userInfo.username + ' may not change VolumeSnapshotContent ' + request.name
        + ': the operator may only reclaim the contents of VolumeSnapshots named holdfast-stage-*. Report this as a '
        + 'Holdfast bug.'
{{ include "holdfast.binding" (list . "holdfast-staged-contents") }}
{{- end }}
