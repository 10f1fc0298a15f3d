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
  name: restores.kopiur.home-operations.com
spec:
  group: kopiur.home-operations.com
  names:
    kind: Restore
    plural: restores
    shortNames:
    - kopiarestore
    singular: restore
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.sourceKind
      name: Source
      type: string
    - jsonPath: .status.target.pvcRef.name
      name: Target
      priority: 1
      type: string
    - jsonPath: .status.progress.bytesRestored
      name: Bytes
      priority: 1
      type: integer
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Auto-generated derived type for RestoreSpec via `CustomResource`
        properties:
          spec:
            description: >-
              One restore. It runs once; with the target `populator` once for each claim that
              names it.
            properties:
              credentialProjection:
                description: >-
                  Whether the Secrets of a ClusterRepository are copied to this namespace while a
                  mover needs them.
                nullable: true
                properties:
                  enabled:
                    default: false
                    description: Whoever uses the repository consents.
                    type: boolean
                type: object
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
                description: >-
                  What its movers are beside what the repository's `moverDefaults` say; each
                  field that is set here counts.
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
                    description: |-
                      Root, with the capabilities to read (backups) or to set (restores) whatever the volume holds. The namespace has to
                      agree by its annotation kopiur.home-operations.com/privileged-movers: "true". Default: whether runAsUser is 0.
                    nullable: true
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
                    description: |-
                      How long the Job of a backup or a restore stays after its end, for its log; never less than until its result was
                      recorded. Default 3600. What works for the repository itself goes with its result.
                    format: int32
                    minimum: 0.0
                    nullable: true
                    type: integer
                type: object
                x-kubernetes-validations:
                - message: "spec.mover.sourceColocation is not supported by this release: remove the field: it places the movers of backups"
                  rule: "!has(self.sourceColocation)"
                - message: "spec.mover.inheritSecurityContextFrom is not supported by this release: set spec.mover.securityContext"
                  rule: "!has(self.inheritSecurityContextFrom)"
                - message: "spec.mover.scratch is not supported by this release: remove the field: movers have an emptyDir for what they write beside"
                  rule: "!has(self.scratch)"
                - message: "spec.mover.throttle is not supported by this release: remove the field"
                  rule: "!has(self.throttle)"
                - message: "spec.mover.securityContext: runAsUser and runAsGroup are above 0; 0 is for privilegedMode: true, to which the namespace has to agree"
                  rule: "!has(self.securityContext) || [has(self.securityContext.runAsUser) ? self.securityContext.runAsUser : 1, has(self.securityContext.runAsGroup) ? self.securityContext.runAsGroup : 1].all(id, id > 0 || (id == 0 && (has(self.privilegedMode) ? self.privilegedMode : has(self.securityContext.runAsUser) && self.securityContext.runAsUser == 0)))"
                - message: "spec.mover.podLabels has a key that the operator or the Job controller sets, or that takes from a pod's hardening: remove it"
                  rule: "!has(self.podLabels) || self.podLabels.all(k, !k.startsWith('kopiur.home-operations.com/') && !k.startsWith('batch.kubernetes.io/') && !k.startsWith('container.apparmor.security.') && !k.startsWith('container.seccomp.security.') && !k.startsWith('seccomp.security.') && k != 'app.kubernetes.io/managed-by' && k != 'job-name' && k != 'controller-uid')"
                - message: "spec.mover.podAnnotations has a key that the operator or the Job controller sets, or that takes from a pod's hardening: remove it"
                  rule: "!has(self.podAnnotations) || self.podAnnotations.all(k, !k.startsWith('kopiur.home-operations.com/') && !k.startsWith('batch.kubernetes.io/') && !k.startsWith('container.apparmor.security.') && !k.startsWith('container.seccomp.security.') && !k.startsWith('seccomp.security.') && k != 'app.kubernetes.io/managed-by' && k != 'job-name' && k != 'controller-uid')"
              options:
                description: How files are written.
                nullable: true
                properties:
                  enableFileDeletion:
                    default: false
                    description: Files in the target that the snapshot does not have are deleted.
                    type: boolean
                  ignoreErrors:
                    type: boolean
                  ignorePermissionErrors:
                    default: true
                    description: "What cannot be set (owners, modes, extended attributes) is listed and is no failure. Default: true."
                    type: boolean
                  overwriteDirectories:
                    type: boolean
                  overwriteFiles:
                    description: Files in the target that the snapshot has too are replaced.
                    nullable: true
                    type: boolean
                  overwriteSymlinks:
                    type: boolean
                  parallel:
                    type: integer
                  skipExisting:
                    description: Files in the target that the snapshot has too are left as they are.
                    nullable: true
                    type: boolean
                  skipOwners:
                    description: Owners are not restored.
                    nullable: true
                    type: boolean
                  skipPermissions:
                    type: boolean
                  skipTimes:
                    type: boolean
                  writeFilesAtomically:
                    type: boolean
                  writeSparseFiles:
                    description: "Runs of zeros take no room. Default: true where nothing is overwritten."
                    nullable: true
                    type: boolean
                type: object
                x-kubernetes-validations:
                - message: "spec.options.writeFilesAtomically is not supported by this release: remove the field"
                  rule: "!has(self.writeFilesAtomically)"
                - message: "spec.options.parallel is not supported by this release: remove the field, the engine chooses for itself"
                  rule: "!has(self.parallel)"
                - message: "spec.options.skipPermissions is not supported by this release: remove the field"
                  rule: "!has(self.skipPermissions)"
                - message: "spec.options.skipTimes is not supported by this release: remove the field"
                  rule: "!has(self.skipTimes)"
                - message: "spec.options.overwriteDirectories is not supported by this release: use spec.options.overwriteFiles"
                  rule: "!has(self.overwriteDirectories)"
                - message: "spec.options.overwriteSymlinks is not supported by this release: use spec.options.overwriteFiles, which replaces links too"
                  rule: "!has(self.overwriteSymlinks)"
                - message: "spec.options.ignoreErrors is not supported by this release: remove the field"
                  rule: "!has(self.ignoreErrors)"
                - message: "spec.options.skipExisting keeps what is there: remove it, or overwriteFiles and enableFileDeletion"
                  rule: "!(has(self.skipExisting) && self.skipExisting && ((has(self.overwriteFiles) && self.overwriteFiles) || self.enableFileDeletion))"
                - message: "spec.options.writeSparseFiles needs an empty target: remove it, or overwriteFiles, skipExisting and enableFileDeletion"
                  rule: "!(has(self.writeSparseFiles) && self.writeSparseFiles && ((has(self.overwriteFiles) && self.overwriteFiles) || (has(self.skipExisting) && self.skipExisting) || self.enableFileDeletion))"
              policy:
                description: What happens when there is no snapshot.
                nullable: true
                properties:
                  onMissingSnapshot:
                    description: What happens when there is no snapshot.
                    enum:
                    - Fail
                    - Continue
                    nullable: true
                    type: string
                  waitTimeout:
                    description: "How long after its creation the Restore looks for a snapshot, such as `5m`. Default: once."
                    maxLength: 32
                    nullable: true
                    type: string
                type: object
                x-kubernetes-validations:
                - message: spec.policy.waitTimeout is a duration such as 90s, 5m or 1h30m
                  rule: "!has(self.waitTimeout) || self.waitTimeout.matches('^([0-9]+(s|m|h))+$')"
              repository:
                description: "The repository: required with `source.identity`; with `source.fromPolicy` instead of the policy's own."
                nullable: true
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
                - message: "spec.repository.namespace is not allowed with kind ClusterRepository: remove it"
                  rule: self.kind != 'ClusterRepository' || !has(self.__namespace__)
              source:
                description: "Where the data comes from: exactly one key."
                properties:
                  fromPolicy:
                    description: What a SnapshotPolicy of this namespace backed up.
                    nullable: true
                    properties:
                      asOf:
                        description: Only snapshots that were begun at this time or before.
                        format: date-time
                        nullable: true
                        type: string
                      name:
                        description: The policy's name.
                        maxLength: 253
                        minLength: 1
                        type: string
                      namespace:
                        description: "Its namespace: the Restore's own, which is the default."
                        maxLength: 63
                        nullable: true
                        type: string
                      offset:
                        default: 0
                        description: How many to go back from the newest one.
                        minimum: 0.0
                        type: integer
                    required:
                    - name
                    type: object
                  identity:
                    description: An identity as the repository records it, without any object.
                    nullable: true
                    properties:
                      asOf:
                        description: Only snapshots that were begun at this time or before.
                        format: date-time
                        nullable: true
                        type: string
                      hostname:
                        description: >-
                          Host name in the repository; by default the namespace. In a ClusterRepository
                          it has to be this namespace.
                        maxLength: 253
                        minLength: 1
                        type: string
                      offset:
                        default: 0
                        description: How many to go back from the newest one.
                        minimum: 0.0
                        type: integer
                      snapshotID:
                        description: This very snapshot of the identity.
                        maxLength: 64
                        minLength: 1
                        nullable: true
                        type: string
                      sourcePath:
                        description: >-
                          Path in the repository, such as `/pvc/data`; may be left out when there is only
                          one.
                        maxLength: 4096
                        nullable: true
                        type: string
                      username:
                        description: User name in the repository; by default the policy's name.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - hostname
                    - username
                    type: object
                    x-kubernetes-validations:
                    - message: "spec.source.identity.snapshotID names one snapshot: remove asOf and offset"
                      rule: "!has(self.snapshotID) || (!has(self.asOf) && self.offset == 0)"
                  snapshotRef:
                    description: A Snapshot of this namespace, whatever its origin.
                    nullable: true
                    properties:
                      name:
                        description: Its name.
                        maxLength: 253
                        minLength: 1
                        type: string
                      namespace:
                        description: "Its namespace: the Restore's own, which is the default."
                        maxLength: 63
                        nullable: true
                        type: string
                    required:
                    - name
                    type: object
                type: object
                x-kubernetes-validations:
                - message: spec.source needs exactly one of snapshotRef, fromPolicy, identity
                  rule: "(has(self.snapshotRef) ? 1 : 0) + (has(self.fromPolicy) ? 1 : 0) + (has(self.identity) ? 1 : 0) == 1"
              target:
                description: "Where it goes: exactly one key."
                properties:
                  populator:
                    description: >-
                      Claims whose `dataSourceRef` names this Restore are filled before they are
                      bound.
                    nullable: true
                    type: object
                  pvc:
                    description: "A claim to be made. It belongs to nobody: deleting the Restore leaves it."
                    nullable: true
                    properties:
                      accessModes:
                        description: "Its access modes. Default: ReadWriteOnce."
                        items:
                          type: string
                        maxItems: 4
                        type: array
                      capacity:
                        description: "How large it is to be, such as `5Gi`. Default: what the snapshot holds and a quarter more, at least 1Gi."
                        maxLength: 32
                        nullable: true
                        type: string
                      name:
                        description: Its name.
                        maxLength: 253
                        minLength: 1
                        type: string
                      storageClassName:
                        description: "Its class; default: the cluster's."
                        maxLength: 253
                        nullable: true
                        type: string
                    required:
                    - name
                    type: object
                    x-kubernetes-validations:
                    - message: spec.target.pvc.capacity is a size such as 5Gi
                      rule: "!has(self.capacity) || self.capacity.matches('^[1-9][0-9]*(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$')"
                    - message: "spec.target.pvc.accessModes are of ReadWriteOnce, ReadWriteMany and ReadWriteOncePod: a restore writes"
                      rule: "!has(self.accessModes) || self.accessModes.all(m, m in ['ReadWriteOnce', 'ReadWriteMany', 'ReadWriteOncePod'])"
                  pvcRef:
                    description: A claim of this namespace that is there.
                    nullable: true
                    properties:
                      name:
                        description: Its name.
                        maxLength: 253
                        minLength: 1
                        type: string
                      namespace:
                        description: "Its namespace: the Restore's own, which is the default."
                        maxLength: 63
                        nullable: true
                        type: string
                    required:
                    - name
                    type: object
                  stream:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                type: object
                x-kubernetes-validations:
                - message: "spec.target.stream is not supported by this release: restore to a claim, and read it from there"
                  rule: "!has(self.stream)"
                - message: spec.target needs exactly one of pvc, pvcRef, populator
                  rule: "(has(self.pvc) ? 1 : 0) + (has(self.pvcRef) ? 1 : 0) + (has(self.populator) ? 1 : 0) == 1"
            required:
            - source
            - target
            type: object
            x-kubernetes-validations:
            - message: "spec.repository is required with source.identity: name the repository"
              rule: "!has(self.source.identity) || has(self.repository)"
            - message: "spec.repository is not used with source.snapshotRef, whose Snapshot names it: remove it"
              rule: "!has(self.source.snapshotRef) || !has(self.repository)"
            - message: "spec never changes unless the target is populator: a Restore is one restore. Make a new one"
              rule: self == oldSelf || (has(self.target.populator) && has(oldSelf.target.populator))
          status:
            description: State of a restore.
            nullable: true
            properties:
              attempts:
                description: Runs that ended because the repository could not be reached.
                minimum: 0.0
                nullable: true
                type: integer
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
              endedClaims:
                description: >-
                  UIDs of the claims that this generation is done with, well or not, as long as
                  they exist.
                items:
                  type: string
                type: array
              failure:
                description: Why it failed.
                nullable: true
                properties:
                  kopiaErrorClass:
                    description: Class of the failure, the word in conditions and metrics.
                    type: string
                  message:
                    description: What happened, why, what to do next.
                    type: string
                required:
                - kopiaErrorClass
                - message
                type: object
              job:
                description: The mover Job.
                nullable: true
                properties:
                  name:
                    description: Its name, in the Snapshot's namespace.
                    type: string
                required:
                - name
                type: object
              nextAttemptAt:
                description: When the next one may be.
                format: date-time
                nullable: true
                type: string
              notRestored:
                description: >-
                  What could not be set as the snapshot has it. If a completed Restore lacks it,
                  this could not be found out.
                nullable: true
                properties:
                  examples:
                    description: "The first of them: a path, and what it lacks. The first 10,000 are in the mover's log."
                    items:
                      type: string
                    type: array
                  modes:
                    default: 0
                    description: Files with another mode.
                    format: int64
                    type: integer
                  owners:
                    default: 0
                    description: Files with another owner or group.
                    format: int64
                    type: integer
                  specialFiles:
                    default: 0
                    description: Devices, sockets and the like that are not there.
                    format: int64
                    type: integer
                  times:
                    default: 0
                    description: Files with another time of change.
                    format: int64
                    type: integer
                  xattrs:
                    default: 0
                    description: Files without one of their extended attributes.
                    format: int64
                    type: integer
                type: object
              observedGeneration:
                description: Generation that this status describes.
                format: int64
                nullable: true
                type: integer
              phase:
                description: Phase of a Restore.
                enum:
                - Pending
                - Resolving
                - Restoring
                - Completed
                - Failed
                nullable: true
                type: string
              progress:
                description: How far it is.
                nullable: true
                properties:
                  bytesRestored:
                    default: 0
                    description: Bytes that are in the target.
                    format: int64
                    type: integer
                  bytesTotal:
                    description: Bytes there will be, once known.
                    format: int64
                    nullable: true
                    type: integer
                  filesRestored:
                    default: 0
                    description: Files that are in the target; told at the end.
                    format: int64
                    type: integer
                type: object
              resolved:
                description: What is restored; pinned once.
                nullable: true
                properties:
                  identity:
                    description: What the snapshot is of.
                    nullable: true
                    properties:
                      hostname:
                        description: "Default: the namespace."
                        type: string
                      sourcePath:
                        description: "`/pvc/<claim>`."
                        type: string
                      username:
                        description: "Default: the policy's name."
                        type: string
                    required:
                    - hostname
                    - sourcePath
                    - username
                    type: object
                  kopiaSnapshotID:
                    description: Id in the repository, whatever the engine.
                    nullable: true
                    type: string
                  pinnedAt:
                    description: When this was decided.
                    format: date-time
                    type: string
                  repository:
                    description: The repository object.
                    nullable: true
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
                  resolution:
                    description: Whether there is a snapshot.
                    enum:
                    - Snapshot
                    - NoSnapshot
                    type: string
                  sizeBytes:
                    description: Logical bytes of it, when the repository records them.
                    format: int64
                    nullable: true
                    type: integer
                  snapshotRef:
                    description: The Snapshot object, when one was named.
                    nullable: true
                    properties:
                      name:
                        description: Its name.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - name
                    type: object
                  startTime:
                    description: When it was begun.
                    format: date-time
                    nullable: true
                    type: string
                  uniqueId:
                    description: Unique id of the physical repository.
                    nullable: true
                    type: string
                required:
                - pinnedAt
                - resolution
                type: object
              sourceKind:
                description: Which key of `spec.source` is set.
                nullable: true
                type: string
              target:
                description: Where it goes.
                nullable: true
                properties:
                  pvcPrime:
                    description: The claim that is filled in its place, until the volume is handed over.
                    nullable: true
                    type: string
                  pvcRef:
                    description: The claim.
                    nullable: true
                    properties:
                      name:
                        description: Its name.
                        type: string
                      uid:
                        description: Its UID.
                        nullable: true
                        type: string
                    required:
                    - name
                    type: object
                  volume:
                    description: The volume that was filled; recorded before it is handed over.
                    nullable: true
                    type: string
                type: object
              timing:
                description: When it ran.
                nullable: true
                properties:
                  durationSeconds:
                    description: Seconds between them.
                    format: int64
                    nullable: true
                    type: integer
                  endTime:
                    description: End.
                    format: date-time
                    nullable: true
                    type: string
                  startTime:
                    description: Begin, as recorded in the repository.
                    format: date-time
                    nullable: true
                    type: string
                type: object
            type: object
        required:
        - spec
        title: Restore
        type: object
    served: true
    storage: true
    subresources:
      status: {}
{{- end }}
