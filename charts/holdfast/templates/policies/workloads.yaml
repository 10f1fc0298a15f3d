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
    # A container's setting overrides the pod's. The SELinux options are those of the baseline Pod Security Standard.
    - name: unprivileged
      expression: >-
        variables.context.?runAsNonRoot.or(variables.podContext.?runAsNonRoot).orValue(false) == true
        && ['runAsUser', 'runAsGroup', 'fsGroup'].all(id,
        variables.context[?id].or(variables.podContext[?id]).orValue(1) != 0)
        && ['seccompProfile', 'appArmorProfile'].all(profile,
        variables.context[?profile].or(variables.podContext[?profile]).?type.orValue('RuntimeDefault') == 'RuntimeDefault')
        && !object.spec.template.?metadata.?annotations.orValue({}).exists(key, key.startsWith('container.apparmor.security.'))
        && [variables.context, variables.podContext].all(context,
        context.?seLinuxOptions.?user.orValue('') == '' && context.?seLinuxOptions.?role.orValue('') == ''
        && context.?seLinuxOptions.?type.orValue('')
        in ['', 'container_t', 'container_init_t', 'container_kvm_t', 'container_engine_t'])
        && variables.context.?procMount.orValue('Default') == 'Default'
        && size(variables.podContext.?sysctls.orValue([])) == 0
        && variables.context.?privileged.orValue(false) == false
        && variables.context.?allowPrivilegeEscalation.orValue(true) == false
        && size(variables.context.?capabilities.?add.orValue([])) == 0
  validations:
    - expression: >-
        size(variables.pod.containers) == 1 && !has(variables.pod.initContainers)
        && variables.container.image.matches({{ printf "^%s([:@][^/]+)?$" (regexQuoteMeta $imageName) | quote }})
        && !['command', 'lifecycle', 'livenessProbe', 'startupProbe']
        .exists(field, field in variables.container)
        && (!has(variables.container.args) || variables.container.args == ['--version'])
        && (!has(variables.container.readinessProbe) || (has(variables.container.readinessProbe.tcpSocket)
        && !has(variables.container.readinessProbe.tcpSocket.host))
        || variables.container.readinessProbe.?exec.?command.orValue([]) == ['holdfast-mover', '--probe'])
      reason: Forbidden
      message: the operator may run only the mover image
      messageExpression: >-
        request.userInfo.username + ' may not create ' + variables.workload
        + ': the operator may run only the mover image (Helm value image.mover), with its default command. If an upgrade'
        + ' renamed the image, complete or roll back the upgrade. Otherwise, exempt Holdfast Jobs from webhooks that'
        + ' modify them.'
    # A variable such as LD_PRELOAD, or a volume over the image's files, would run other code. Only /restore has a mount
    # below it, so it must start empty: the container runtime would follow a symlink there.
    - expression: >-
        !has(variables.container.envFrom)
        && variables.container.?env.orValue([]).all(variable,
        variable.name.matches('^((?i:(http|https|all|no)_proxy)|HOLDFAST_(PROGRESS_DEADLINE|TEST_CONNECT_DELAY)_SECONDS)$'))
        && variables.container.?volumeMounts.orValue([]).all(mount,
        mount.mountPath in ['/cache', '/destination', '/repository', '/restore/target', '/tmp', '/var/run/secrets/holdfast']
        || mount.mountPath.matches('^/(data|etc/holdfast)/[-a-z0-9]+$')
        || (mount.mountPath == '/restore'
        && variables.volumes.exists(volume, volume.name == mount.name && has(volume.emptyDir))))
        && variables.container.?volumeDevices.orValue([]).all(device, device.devicePath == '/dev/holdfast-volume')
        && variables.container.?terminationMessagePath.orValue('/dev/termination-log') == '/dev/termination-log'
      reason: Forbidden
      message: movers may have only their own environment variables and mount paths
      messageExpression: >-
        request.userInfo.username + ' may not create ' + variables.workload
        + ': movers may have only their own environment variables and mount paths. If a webhook adds others, make it'
        + ' modify pods instead of Holdfast Jobs.'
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
