{{- if and .Values.backup.enabled .Values.admissionPolicies.enabled }}
# Keeps new pods off a PVC while a Restore writes the whole volume. The policy sees every new pod, so it fails
# open, for example if the Restore CRD is missing. The operator fails the Restore if a pod gets through.
# The Restore of a rollback counts from its creation, because the application's other PVCs may be restored already.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-restore-targets
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Ignore
  paramKind:
    apiVersion: kopiur.home-operations.com/v1alpha1
    kind: Restore
  matchConstraints:
    objectSelector:
      matchExpressions:
        - { key: kopiur.home-operations.com/op, operator: DoesNotExist }
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [pods]
        scope: Namespaced
  matchConditions:
    - name: writes-a-whole-volume
      expression: >-
        (params.?status.?target.?inPlace.orValue(false)
        || (has(params.spec.target.pvcRef) && !has(params.spec.selection) && !params.spec.?dryRun.orValue(false)))
        && (params.?status.?timing.?startTime.hasValue()
        || params.metadata.?labels[?'kopiur.home-operations.com/rollback'].hasValue())
        && !(params.?status.?phase.orValue('') in ['Completed', 'Failed'])
  variables:
    - name: pvc
      expression: "string(has(params.spec.target.pvcRef) ? params.spec.target.pvcRef.name : params.spec.target.pvc.name)"
  validations:
    - expression: >-
        !has(object.spec.volumes) || !object.spec.volumes.exists(volume,
        has(volume.persistentVolumeClaim) && volume.persistentVolumeClaim.claimName == variables.pvc)
      reason: Forbidden
      message: a pod may not use a PVC that is being restored
      messageExpression: >-
        request.userInfo.username + ' may not start a pod on PVC ' + variables.pvc + ' while Restore '
        + params.metadata.name + ' writes to it. Wait for the Restore to finish, or delete it.'
{{ include "holdfast.binding" (list . "holdfast-restore-targets") }}
  # Every Restore in the pod's namespace.
  paramRef:
    selector: {}
    parameterNotFoundAction: Allow
{{- end }}
