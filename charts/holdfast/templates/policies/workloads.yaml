{{- if and .Values.backup.enabled .Values.admissionPolicies.enabled }}
# Permission to create Jobs in every namespace would make the operator a cluster administrator. This policy limits its
# Jobs and Deployments to the mover image, without API or host access. In a Job, the checked fields are immutable.
# Any tag or digest of the image is allowed, so that the old operator keeps working if an upgraded one never starts.
{{- $imageName := regexReplaceAll "[:@][^/]*$" .Values.image.mover "" }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-workloads
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [batch]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [jobs]
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [deployments]
  matchConditions:
    - name: the-operator
      expression: >-
        request.userInfo.username == '{{ include "holdfast.operatorUser" . }}'
  variables:
    - name: workload
      expression: >-
        request.kind.kind + ' ' + request.namespace + '/' + object.metadata.name
    - name: pod
      expression: >-
        dyn(object.spec.template.spec)
    - name: container
      expression: >-
        variables.pod.containers[0]
    - name: podContext
      expression: >-
        variables.pod.?securityContext.orValue({})
    - name: context
      expression: >-
        variables.container.?securityContext.orValue({})
    - name: volumes
      expression: >-
        variables.pod.?volumes.orValue([])
    # A container's setting overrides the pod's.
    - name: unprivileged
      expression: >-
        variables.context.?runAsNonRoot.or(variables.podContext.?runAsNonRoot).orValue(false) == true
        && ['runAsUser', 'runAsGroup', 'fsGroup'].all(id,
        variables.context[?id].or(variables.podContext[?id]).orValue(1) != 0)
        && ['seccompProfile', 'appArmorProfile'].all(profile,
        variables.context[?profile].or(variables.podContext[?profile]).?type.orValue('') != 'Unconfined')
        && variables.context.?privileged.orValue(false) == false
        && variables.context.?allowPrivilegeEscalation.orValue(true) == false
        && size(variables.context.?capabilities.?add.orValue([])) == 0
  validations:
    - expression: >-
        size(variables.pod.containers) == 1 && !has(variables.pod.initContainers)
        && variables.container.image.matches({{ printf "^%s([:@][^/]+)?$" (regexQuoteMeta $imageName) | quote }})
        && !['command', 'args', 'lifecycle', 'livenessProbe', 'startupProbe']
        .exists(field, field in variables.container)
        && (!has(variables.container.readinessProbe) || (has(variables.container.readinessProbe.tcpSocket)
        && !has(variables.container.readinessProbe.tcpSocket.host)))
      reason: Forbidden
      message: the operator may run only the mover image
      messageExpression: >-
        request.userInfo.username + ' may not create ' + variables.workload
        + ': the operator may run only the mover image (Helm value image.mover), with its default command. If an upgrade'
        + ' renamed the image, complete or roll back the upgrade. Otherwise, exempt Holdfast Jobs from webhooks that'
        + ' modify them.'
    - expression: >-
        variables.pod.?serviceAccountName.orValue('') in ['holdfast-mover'
        {{- range .Values.features.workloadIdentity.serviceAccountNames }}, '{{ . }}'{{ end }}]
        && variables.pod.?automountServiceAccountToken.orValue(true) == false
        && variables.volumes.all(volume, volume.?projected.?sources.orValue([]).all(source,
        !has(source.serviceAccountToken) || source.serviceAccountToken.?audience.orValue('') == 'holdfast-results'))
      reason: Forbidden
      message: movers may not have an API token
      messageExpression: >-
        request.userInfo.username + ' may not create ' + variables.workload
        + ': movers must use the ServiceAccount holdfast-mover or one that is allowed for workload identity,'
        + ' without an API token. Report this as a Holdfast bug.'
    - expression: >-
        ['hostNetwork', 'hostPID', 'hostIPC'].all(field, variables.pod[?field].orValue(false) == false)
        && !has(variables.container.ports)
        && variables.volumes.all(volume, volume.all(field, field in ['name', 'configMap', 'downwardAPI', 'emptyDir',
        'ephemeral', 'nfs', 'persistentVolumeClaim', 'projected', 'secret']))
      reason: Forbidden
      message: movers may not access the host
      messageExpression: >-
        request.userInfo.username + ' may not create ' + variables.workload
        + ': movers may not use host namespaces, ports or volumes. Report this as a Holdfast bug.'
    - expression: >-
        variables.unprivileged == true
        || namespaceObject.metadata.?annotations[?'kopiur.home-operations.com/privileged-movers'].orValue('') == 'true'
      reason: Forbidden
      message: the namespace does not allow privileged movers
      messageExpression: >-
        request.userInfo.username + ' may not create ' + variables.workload
        + ': the namespace does not allow privileged movers. An administrator can annotate it '
        + '(in Git, if GitOps manages it): kubectl annotate namespace '
        + request.namespace + ' kopiur.home-operations.com/privileged-movers=true'
{{ include "holdfast.binding" (list . "holdfast-workloads") }}
{{- end }}
