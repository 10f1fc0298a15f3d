{{- /* Made by `cargo xtask generate`. Do not edit. */}}
{{- if .Values.crds.enabled }}
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
  {{- if .Values.crds.keep }}
  annotations:
    helm.sh/resource-policy: keep
  {{- end }}
  name: maintenances.kopiur.home-operations.com
spec:
  group: kopiur.home-operations.com
  names:
    kind: Maintenance
    plural: maintenances
    shortNames:
    - kopiamaint
    singular: maintenance
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.repository.name
      name: Repository
      type: string
    - jsonPath: .status.ownership.owner
      name: Owner
      type: string
    - jsonPath: .status.conditions[?(@.type=='Ready')].status
      name: Ready
      type: string
    - jsonPath: .status.full.lastRunAt
      name: Last-Full
      type: date
    - jsonPath: .status.full.lastContentReclaimedBytes
      name: Freed
      priority: 1
      type: integer
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Auto-generated derived type for MaintenanceSpec via `CustomResource`
        properties:
          spec:
            description: "Maintains a repository: frees what no snapshot needs."
            properties:
              credentialProjection:
                type: object
                x-kubernetes-preserve-unknown-fields: true
              failurePolicy:
                description: How a failing run is treated.
                nullable: true
                properties:
                  activeDeadlineSeconds:
                    description: The run is ended after this many seconds. Default 48 hours.
                    format: int64
                    minimum: 1.0
                    nullable: true
                    type: integer
                  backoffLimit:
                    description: Retries of the mover. Default 2.
                    format: int32
                    maximum: 20.0
                    minimum: 0.0
                    nullable: true
                    type: integer
                  podStartupDeadlineSeconds:
                    type: integer
                type: object
                x-kubernetes-validations:
                - message: "spec.failurePolicy.podStartupDeadlineSeconds is not supported by this release: remove the field"
                  rule: "!has(self.podStartupDeadlineSeconds)"
              mover:
                description: How its movers are, beside what the repository says of all of its movers.
                nullable: true
                properties:
                  affinity:
                    description: Which nodes and which pods' company movers prefer or need, as in a pod.
                    nullable: true
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  cache:
                    description: >-
                      What a mover keeps of the repository while it runs. For engine Kopia; Restic's
                      keep nothing.
                    nullable: true
                    properties:
                      capacity:
                        description: "Most that it may take, such as 2Gi: a volume of its own is that large, and what is kept is made to fit."
                        maxLength: 32
                        nullable: true
                        type: string
                      contentCacheSizeMb:
                        description: MiB of files' contents. Default 128.
                        maximum: 1048576.0
                        minimum: 1.0
                        nullable: true
                        type: integer
                      metadataCacheSizeMb:
                        description: MiB of folders and indexes. Default 512.
                        maximum: 1048576.0
                        minimum: 1.0
                        nullable: true
                        type: integer
                      mode:
                        description: Whether a cache goes with its pod.
                        enum:
                        - Ephemeral
                        - Persistent
                        nullable: true
                        type: string
                      storageClassName:
                        description: "Class of the volume it is on, which is made for the pod and goes with it. Absent: the node's own disk."
                        maxLength: 253
                        minLength: 1
                        nullable: true
                        type: string
                    type: object
                    x-kubernetes-validations:
                    - message: spec.mover.cache.capacity is a size such as 5Gi
                      rule: "!has(self.capacity) || self.capacity.matches('^[1-9][0-9]*(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$')"
                    - message: "spec.mover.cache.mode: Persistent is not supported by this release: remove it; with storageClassName the cache is on a volume of that class, which goes with its pod"
                      rule: "!has(self.mode) || self.mode != 'Persistent'"
                  inheritSecurityContextFrom:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: Labels of the nodes that movers run on.
                    nullable: true
                    type: object
                  podAnnotations:
                    additionalProperties:
                      type: string
                    description: Further annotations of the pods.
                    maxProperties: 32
                    nullable: true
                    type: object
                  podLabels:
                    additionalProperties:
                      type: string
                    description: Further labels of the pods.
                    maxProperties: 32
                    nullable: true
                    type: object
                  podSecurityContext:
                    description: Of the pod.
                    nullable: true
                    properties:
                      appArmorProfile:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      fsGroup:
                        description: Group that the volumes are made to belong to. Default 65532; never 0.
                        format: int64
                        nullable: true
                        type: integer
                      fsGroupChangePolicy:
                        description: When volumes are made to belong to `fsGroup`.
                        enum:
                        - OnRootMismatch
                        - Always
                        nullable: true
                        type: string
                      runAsGroup:
                        type: integer
                      runAsNonRoot:
                        type: boolean
                      runAsUser:
                        type: integer
                      seLinuxChangePolicy:
                        type: string
                      seLinuxOptions:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      seccompProfile:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      supplementalGroups:
                        description: Further groups of the user; none is 0.
                        items:
                          format: int64
                          type: integer
                        maxItems: 32
                        nullable: true
                        type: array
                      supplementalGroupsPolicy:
                        type: string
                      sysctls:
                        items:
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                        type: array
                      windowsOptions:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                    type: object
                    x-kubernetes-validations:
                    - message: "spec.mover.podSecurityContext.appArmorProfile is not supported by this release: remove the field"
                      rule: "!has(self.appArmorProfile)"
                    - message: "spec.mover.podSecurityContext.runAsGroup is not supported by this release: set it in securityContext"
                      rule: "!has(self.runAsGroup)"
                    - message: "spec.mover.podSecurityContext.runAsNonRoot is not supported by this release: remove the field: movers run without privilege escalation, with a read-only root, and as root only by spec.mover.privilegedMode"
                      rule: "!has(self.runAsNonRoot)"
                    - message: "spec.mover.podSecurityContext.runAsUser is not supported by this release: set it in securityContext"
                      rule: "!has(self.runAsUser)"
                    - message: "spec.mover.podSecurityContext.seLinuxChangePolicy is not supported by this release: remove the field"
                      rule: "!has(self.seLinuxChangePolicy)"
                    - message: "spec.mover.podSecurityContext.seLinuxOptions is not supported by this release: remove the field"
                      rule: "!has(self.seLinuxOptions)"
                    - message: "spec.mover.podSecurityContext.seccompProfile is not supported by this release: remove the field"
                      rule: "!has(self.seccompProfile)"
                    - message: "spec.mover.podSecurityContext.supplementalGroupsPolicy is not supported by this release: remove the field"
                      rule: "!has(self.supplementalGroupsPolicy)"
                    - message: "spec.mover.podSecurityContext.sysctls is not supported by this release: remove the field"
                      rule: "!has(self.sysctls)"
                    - message: "spec.mover.podSecurityContext.windowsOptions is not supported by this release: remove the field"
                      rule: "!has(self.windowsOptions)"
                    - message: "spec.mover.podSecurityContext: fsGroup and supplementalGroups are above 0, no mover is of root's group by them"
                      rule: >-
                        (!has(self.fsGroup) || self.fsGroup > 0) && (!has(self.supplementalGroups) ||
                        self.supplementalGroups.all(g, g > 0))
                  privilegedMode:
                    type: boolean
                  resources:
                    description: What the container is given.
                    nullable: true
                    properties:
                      claims:
                        items:
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                        type: array
                      limits:
                        additionalProperties:
                          description: >-
                            IntOrString is a type that can hold an int32 or a string.  When used in JSON or
                            YAML marshalling and unmarshalling, it produces or consumes the inner type. 
                            This allows you to have, for example, a JSON field that can accept a name or number.
                          x-kubernetes-int-or-string: true
                        description: At most.
                        nullable: true
                        type: object
                      requests:
                        additionalProperties:
                          description: >-
                            IntOrString is a type that can hold an int32 or a string.  When used in JSON or
                            YAML marshalling and unmarshalling, it produces or consumes the inner type. 
                            This allows you to have, for example, a JSON field that can accept a name or number.
                          x-kubernetes-int-or-string: true
                        description: At least.
                        nullable: true
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: "spec.mover.resources.claims is not supported by this release: remove the field"
                      rule: "!has(self.claims)"
                  scratch:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  securityContext:
                    description: Of the container.
                    nullable: true
                    properties:
                      allowPrivilegeEscalation:
                        type: boolean
                      appArmorProfile:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      capabilities:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      privileged:
                        type: boolean
                      procMount:
                        type: string
                      readOnlyRootFilesystem:
                        type: boolean
                      runAsGroup:
                        description: Its group. Default 65532; 0 only in spec.mover with privilegedMode.
                        format: int64
                        nullable: true
                        type: integer
                      runAsNonRoot:
                        type: boolean
                      runAsUser:
                        description: |-
                          User that reads the source and writes the repository. Default 65532; 0 only in spec.mover, where it asks for
                          privilegedMode.
                        format: int64
                        nullable: true
                        type: integer
                      seLinuxOptions:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      seccompProfile:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      windowsOptions:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                    type: object
                    x-kubernetes-validations:
                    - message: "spec.mover.securityContext.allowPrivilegeEscalation is not supported by this release: remove the field: movers run without privilege escalation, with a read-only root, and as root only by spec.mover.privilegedMode"
                      rule: "!has(self.allowPrivilegeEscalation)"
                    - message: "spec.mover.securityContext.appArmorProfile is not supported by this release: remove the field"
                      rule: "!has(self.appArmorProfile)"
                    - message: "spec.mover.securityContext.capabilities is not supported by this release: remove the field: movers run without privilege escalation, with a read-only root, and as root only by spec.mover.privilegedMode"
                      rule: "!has(self.capabilities)"
                    - message: "spec.mover.securityContext.privileged is not supported by this release: remove the field: movers run without privilege escalation, with a read-only root, and as root only by spec.mover.privilegedMode"
                      rule: "!has(self.privileged)"
                    - message: "spec.mover.securityContext.procMount is not supported by this release: remove the field"
                      rule: "!has(self.procMount)"
                    - message: "spec.mover.securityContext.readOnlyRootFilesystem is not supported by this release: remove the field: movers run without privilege escalation, with a read-only root, and as root only by spec.mover.privilegedMode"
                      rule: "!has(self.readOnlyRootFilesystem)"
                    - message: "spec.mover.securityContext.runAsNonRoot is not supported by this release: remove the field: movers run without privilege escalation, with a read-only root, and as root only by spec.mover.privilegedMode"
                      rule: "!has(self.runAsNonRoot)"
                    - message: "spec.mover.securityContext.seLinuxOptions is not supported by this release: remove the field"
                      rule: "!has(self.seLinuxOptions)"
                    - message: "spec.mover.securityContext.seccompProfile is not supported by this release: remove the field"
                      rule: "!has(self.seccompProfile)"
                    - message: "spec.mover.securityContext.windowsOptions is not supported by this release: remove the field"
                      rule: "!has(self.windowsOptions)"
                    - message: "spec.mover.securityContext: runAsUser and runAsGroup are above 0, a repository's own movers never run as root"
                      rule: >-
                        (!has(self.runAsUser) || self.runAsUser > 0) && (!has(self.runAsGroup) ||
                        self.runAsGroup > 0)
                  sourceColocation:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  throttle:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  tolerations:
                    description: Taints of nodes that movers run on all the same.
                    items:
                      description: >-
                        The pod this Toleration is attached to tolerates any taint that matches the
                        triple <key,value,effect> using the matching operator <operator>.
                      properties:
                        effect:
                          description: >-
                            Effect indicates the taint effect to match. Empty means match all taint
                            effects. When specified, allowed values are NoSchedule, PreferNoSchedule and NoExecute.
                          type: string
                        key:
                          description: >-
                            Key is the taint key that the toleration applies to. Empty means match all
                            taint keys. If the key is empty, operator must be Exists; this combination means to
                            match all values and all keys.
                          type: string
                        operator:
                          description: >-
                            Operator represents a key's relationship to the value. Valid operators are
                            Exists and Equal. Defaults to Equal. Exists is equivalent to wildcard for value, so
                            that a pod can tolerate all taints of a particular category.
                          type: string
                        tolerationSeconds:
                          description: >-
                            TolerationSeconds represents the period of time the toleration (which must be
                            of effect NoExecute, otherwise this field is ignored) tolerates the taint. By
                            default, it is not set, which means tolerate the taint forever (do not evict). Zero
                            and negative values will be treated as 0 (evict immediately) by the system.
                          format: int64
                          type: integer
                        value:
                          description: >-
                            Value is the taint value the toleration matches to. If the operator is Exists,
                            the value should be empty, otherwise just a regular string.
                          type: string
                      type: object
                    maxItems: 32
                    nullable: true
                    type: array
                  ttlSecondsAfterFinished:
                    type: integer
                type: object
                x-kubernetes-validations:
                - message: "spec.mover.privilegedMode is not supported by this release: remove the field: maintenance reads nothing but the repository"
                  rule: "!has(self.privilegedMode)"
                - message: "spec.mover.inheritSecurityContextFrom is not supported by this release: set spec.mover.securityContext"
                  rule: "!has(self.inheritSecurityContextFrom)"
                - message: "spec.mover.sourceColocation is not supported by this release: remove the field: it places the movers of backups"
                  rule: "!has(self.sourceColocation)"
                - message: "spec.mover.ttlSecondsAfterFinished is not supported by this release: remove the field: the Job of a run goes when its result was recorded"
                  rule: "!has(self.ttlSecondsAfterFinished)"
                - message: "spec.mover.scratch is not supported by this release: remove the field: movers have an emptyDir for what they write beside"
                  rule: "!has(self.scratch)"
                - message: "spec.mover.throttle is not supported by this release: remove the field"
                  rule: "!has(self.throttle)"
                - message: "spec.mover.podLabels has a key that the operator or the Job controller sets, or that takes from a pod's hardening: remove it"
                  rule: "!has(self.podLabels) || self.podLabels.all(k, !k.startsWith('kopiur.home-operations.com/') && !k.startsWith('batch.kubernetes.io/') && !k.startsWith('container.apparmor.security.') && !k.startsWith('container.seccomp.security.') && !k.startsWith('seccomp.security.') && k != 'app.kubernetes.io/managed-by' && k != 'job-name' && k != 'controller-uid')"
                - message: "spec.mover.podAnnotations has a key that the operator or the Job controller sets, or that takes from a pod's hardening: remove it"
                  rule: "!has(self.podAnnotations) || self.podAnnotations.all(k, !k.startsWith('kopiur.home-operations.com/') && !k.startsWith('batch.kubernetes.io/') && !k.startsWith('container.apparmor.security.') && !k.startsWith('container.seccomp.security.') && !k.startsWith('seccomp.security.') && k != 'app.kubernetes.io/managed-by' && k != 'job-name' && k != 'controller-uid')"
              ownership:
                description: "For whom, with engine Kopia: its repositories record who maintains them."
                nullable: true
                properties:
                  owner:
                    description: |-
                      The name to record in the repository. Absent: one with the UID of the cluster, so that of two clusters over one
                      repository only the first maintains it.
                    maxLength: 128
                    minLength: 1
                    nullable: true
                    type: string
                  takeoverPolicy:
                    default: Never
                    description: What is done where another name is recorded.
                    enum:
                    - Never
                    - PromptCondition
                    - Force
                    type: string
                type: object
                x-kubernetes-validations:
                - message: "spec.ownership.owner is a name of letters, digits and . _ @ / : - and not 'me', which Kopia takes for whoever asks"
                  rule: "!has(self.owner) || (self.owner.matches('^[A-Za-z0-9._@/:-]+$') && self.owner != 'me')"
              repository:
                description: The repository. It never changes.
                properties:
                  kind:
                    default: Repository
                    description: Repository (default) or ClusterRepository.
                    enum:
                    - Repository
                    - ClusterRepository
                    type: string
                  name:
                    description: Its name.
                    maxLength: 253
                    minLength: 1
                    type: string
                  namespace:
                    description: "Its namespace; default: the referring object's. Not allowed for a ClusterRepository."
                    maxLength: 63
                    nullable: true
                    type: string
                required:
                - name
                type: object
                x-kubernetes-validations:
                - message: "spec.repository never changes: a Maintenance is of one repository. Make a new one"
                  rule: self == oldSelf
                - message: "spec.repository.namespace is not allowed with kind ClusterRepository: remove it"
                  rule: self.kind != 'ClusterRepository' || !has(self.__namespace__)
              schedule:
                description: "When. Absent: quick every six hours, full once a week, at times that differ from object to object."
                nullable: true
                properties:
                  full:
                    description: "Everything. Absent: `H H * * 0`."
                    nullable: true
                    properties:
                      cron:
                        description: Five fields; `H` stands for a value derived from the object's UID.
                        maxLength: 128
                        minLength: 1
                        type: string
                      jitter:
                        description: A delay of at most this, fixed per slot (`90s`, `5m`, `2h`; at most 24h).
                        maxLength: 32
                        nullable: true
                        type: string
                      timezone:
                        type: string
                    required:
                    - cron
                    type: object
                    x-kubernetes-validations:
                    - message: "spec.schedule.full.timezone is not supported by this release: set timezone beside quick and full, for both"
                      rule: "!has(self.timezone)"
                    - message: "spec.schedule.full.cron needs five fields: minute hour day month weekday"
                      rule: self.cron.matches('^\\S+( +\\S+){4}$')
                    - message: spec.schedule.full.jitter is a duration such as 90s, 5m or 1h30m, at most 24h
                      rule: "!has(self.jitter) || (self.jitter.matches('^([0-9]+(s|m|h))+$') && duration(self.jitter) <= duration('24h'))"
                  quick:
                    description: "What is cheap. Absent: `H */6 * * *`."
                    nullable: true
                    properties:
                      cron:
                        description: Five fields; `H` stands for a value derived from the object's UID.
                        maxLength: 128
                        minLength: 1
                        type: string
                      jitter:
                        description: A delay of at most this, fixed per slot (`90s`, `5m`, `2h`; at most 24h).
                        maxLength: 32
                        nullable: true
                        type: string
                      timezone:
                        type: string
                    required:
                    - cron
                    type: object
                    x-kubernetes-validations:
                    - message: "spec.schedule.quick.timezone is not supported by this release: set timezone beside quick and full, for both"
                      rule: "!has(self.timezone)"
                    - message: "spec.schedule.quick.cron needs five fields: minute hour day month weekday"
                      rule: self.cron.matches('^\\S+( +\\S+){4}$')
                    - message: spec.schedule.quick.jitter is a duration such as 90s, 5m or 1h30m, at most 24h
                      rule: "!has(self.jitter) || (self.jitter.matches('^([0-9]+(s|m|h))+$') && duration(self.jitter) <= duration('24h'))"
                  timezone:
                    description: IANA time zone of both. Default UTC.
                    maxLength: 64
                    minLength: 1
                    nullable: true
                    type: string
                type: object
            required:
            - repository
            type: object
            x-kubernetes-validations:
            - message: "spec.credentialProjection is not supported by this release: remove the field: its Jobs run where the repository's Secret is"
              rule: "!has(self.credentialProjection)"
          status:
            description: State of a Maintenance.
            nullable: true
            properties:
              conditions:
                description: kstatus conditions and ours.
                items:
                  description: >-
                    Condition contains details for one aspect of the current state of this API
                    Resource.
                  properties:
                    lastTransitionTime:
                      description: >-
                        lastTransitionTime is the last time the condition transitioned from one status
                        to another. This should be when the underlying condition changed.  If that is not
                        known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: >-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      type: string
                    observedGeneration:
                      description: >-
                        observedGeneration represents the .metadata.generation that the condition was
                        set based upon. For instance, if .metadata.generation is currently 12, but the
                        .status.conditions[x].observedGeneration is 9, the condition is out of date with
                        respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: >-
                        reason contains a programmatic identifier indicating the reason for the
                        condition's last transition. Producers of specific condition types may define expected
                        values and meanings for this field, and whether the values are considered a
                        guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
              full:
                description: Full runs.
                nullable: true
                properties:
                  consecutiveFailures:
                    default: 0
                    description: Failed runs in a row.
                    minimum: 0.0
                    type: integer
                  lastContentMarkedBytes:
                    description: >-
                      Bytes that the last run found without need, and that a later one frees when the
                      engine's safety period is over.
                    format: int64
                    nullable: true
                    type: integer
                  lastContentReclaimedBytes:
                    description: Bytes of storage that the last run freed.
                    format: int64
                    nullable: true
                    type: integer
                  lastError:
                    description: "Why the last run failed; absent: it did not."
                    nullable: true
                    type: string
                  lastHandledAt:
                    description: The last slot that is done with.
                    format: date-time
                    nullable: true
                    type: string
                  lastRunAt:
                    description: When the last run that was made ended.
                    format: date-time
                    nullable: true
                    type: string
                  nextAttemptAt:
                    description: A failed run is not tried again before.
                    format: date-time
                    nullable: true
                    type: string
                  nextScheduledAt:
                    description: The slot that is due next, or is due and waits.
                    format: date-time
                    nullable: true
                    type: string
                  scheduledWith:
                    description: Cron, jitter and time zone that the next slot was computed with.
                    nullable: true
                    type: string
                type: object
              manualRun:
                description: The run that a person asked for last.
                nullable: true
                properties:
                  message:
                    description: How it ended.
                    type: string
                  mode:
                    description: "`quick` or `full`."
                    type: string
                  requestedAt:
                    description: The annotation's value, to the letter.
                    type: string
                  succeeded:
                    description: Whether it was made; otherwise the message says why not.
                    type: boolean
                required:
                - message
                - mode
                - requestedAt
                - succeeded
                type: object
              observedGeneration:
                description: Generation that this status describes.
                format: int64
                nullable: true
                type: integer
              ownership:
                description: >-
                  Who maintains the repository, as it says itself; absent where its format has no
                  record of that.
                nullable: true
                properties:
                  claimedAt:
                    description: Since when it is ours; absent while it is another's.
                    format: date-time
                    nullable: true
                    type: string
                  owner:
                    description: The name in the repository.
                    type: string
                required:
                - owner
                type: object
              quick:
                description: Quick runs.
                nullable: true
                properties:
                  consecutiveFailures:
                    default: 0
                    description: Failed runs in a row.
                    minimum: 0.0
                    type: integer
                  lastContentMarkedBytes:
                    description: >-
                      Bytes that the last run found without need, and that a later one frees when the
                      engine's safety period is over.
                    format: int64
                    nullable: true
                    type: integer
                  lastContentReclaimedBytes:
                    description: Bytes of storage that the last run freed.
                    format: int64
                    nullable: true
                    type: integer
                  lastError:
                    description: "Why the last run failed; absent: it did not."
                    nullable: true
                    type: string
                  lastHandledAt:
                    description: The last slot that is done with.
                    format: date-time
                    nullable: true
                    type: string
                  lastRunAt:
                    description: When the last run that was made ended.
                    format: date-time
                    nullable: true
                    type: string
                  nextAttemptAt:
                    description: A failed run is not tried again before.
                    format: date-time
                    nullable: true
                    type: string
                  nextScheduledAt:
                    description: The slot that is due next, or is due and waits.
                    format: date-time
                    nullable: true
                    type: string
                  scheduledWith:
                    description: Cron, jitter and time zone that the next slot was computed with.
                    nullable: true
                    type: string
                type: object
              recordedJob:
                description: UID of the Job whose result was recorded last, so that none is counted twice.
                nullable: true
                type: string
              storedBytes:
                description: Bytes that the repository took in storage after the last run.
                format: int64
                nullable: true
                type: integer
            type: object
        required:
        - spec
        title: Maintenance
        type: object
    served: true
    storage: true
    subresources:
      status: {}
{{- end }}
