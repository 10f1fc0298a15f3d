{{- if and .Values.backup.enabled .Values.admissionPolicies.enabled }}
# A RepositoryReplication sends a whole repository to a location of its author's choice, so its author must be allowed
# to update that repository.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-replications
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [kopiur.home-operations.com]
        apiVersions: [v1alpha1]
        operations: [CREATE, UPDATE]
        resources: [repositoryreplications]
  variables:
    # The new source, then the previous one.
    - name: sources
      expression: >-
        [dyn(object), dyn(oldObject)].filter(o, o != null).map(o, o.spec.sourceRef).map(source,
        (source.?kind.orValue('') == 'ClusterRepository'
        ? authorizer.group('kopiur.home-operations.com').resource('clusterrepositories')
        : authorizer.group('kopiur.home-operations.com').resource('repositories').namespace(request.namespace))
        .name(string(source.name)))
    - name: approvals
      expression: >-
        [dyn(object), dyn(oldObject)].map(o, o == null ? ''
        : string(o.metadata.?annotations[?'kopiur.home-operations.com/allow-destination-deletion'].orValue('')))
  validations:
    - expression: >-
        (oldObject != null && object.spec == oldObject.spec)
        || variables.sources.all(source, source.check('update').allowed())
      reason: Forbidden
      message: writing a RepositoryReplication needs the verb update on its source
      messageExpression: >-
        request.userInfo.username + ' may not write RepositoryReplication ' + request.namespace + '/'
        + object.metadata.name + ': this needs the verb update on the repository in spec.sourceRef.'
    - expression: >-
        variables.approvals[0] == '' || variables.approvals[0] == variables.approvals[1]
        || variables.sources[0].check('acknowledge').allowed()
      reason: Forbidden
      message: approving missing backups needs the verb acknowledge on the source
      messageExpression: >-
        request.userInfo.username + ' may not set allow-destination-deletion: this needs the verb acknowledge on the'
        + ' repository in spec.sourceRef.'
{{ include "holdfast.binding" (list . "holdfast-replications") }}
{{- end }}
