{{- if .Values.admissionPolicies.enabled }}
# The volume populator patches a restored PersistentVolume to rebind it from a temporary PVC to the target PVC. This
# policy limits the operator's patch permission to those volumes, within one namespace.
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
  validations:
    - expression: variables.within && variables.before.startsWith('holdfast-prime-')
      reason: Forbidden
      message: the operator may change only volumes that it populated
      messageExpression: >-
        request.userInfo.username + ' may not change PersistentVolume ' + object.metadata.name
        + ': the operator may only rebind volumes of PVCs named holdfast-prime-*, within their namespace. Report '
        + 'this as a Holdfast bug.'
    - expression: >-
        object.spec.persistentVolumeReclaimPolicy == oldObject.spec.persistentVolumeReclaimPolicy
        && object.spec.accessModes == oldObject.spec.accessModes
      reason: Forbidden
      message: the operator may not change the reclaim policy or access modes of a volume
      messageExpression: >-
        request.userInfo.username + ' may not change PersistentVolume ' + object.metadata.name
        + ': rebinding must keep the reclaim policy and access modes. Report this as a Holdfast bug.'
{{ include "holdfast.binding" (list . "holdfast-volumes") }}
{{- end }}
