{{- if and .Values.backup.enabled .Values.features.centralMovers.enabled }}
# A VolumeSnapshotContent can make any storage snapshot readable in any namespace, or delete it. This policy limits the
# operator to importing snapshots into its own namespace, without the power to delete them. volumes.yaml limits the
# rebinding of restored volumes.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-central-contents
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [snapshot.storage.k8s.io]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [volumesnapshotcontents]
        scope: Cluster
  matchConditions:
    - name: the-operator
      expression: request.userInfo.username == '{{ include "holdfast.operatorUser" . }}'
  variables:
    - name: spec
      expression: dyn(object).spec
  validations:
    - expression: >-
        request.name.startsWith('holdfast-stage-central-') && variables.spec.deletionPolicy == 'Retain'
        && has(variables.spec.source.snapshotHandle) && variables.spec.volumeSnapshotRef.name == request.name
        && variables.spec.volumeSnapshotRef['namespace'] == '{{ .Release.Namespace }}'
      reason: Forbidden
      message: the operator may only import existing snapshots into its own namespace
      messageExpression: >-
        request.userInfo.username + ' may not create VolumeSnapshotContent ' + request.name
        + ': the operator may only import existing snapshots into its own namespace, with deletionPolicy Retain. '
        + 'Report this as a Holdfast bug.'
{{ include "holdfast.binding" (list . "holdfast-central-contents") }}
{{- end }}
