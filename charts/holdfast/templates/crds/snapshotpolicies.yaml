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
  name: snapshotpolicies.kopiur.home-operations.com
spec:
  group: kopiur.home-operations.com
  names:
    kind: SnapshotPolicy
    plural: snapshotpolicies
    shortNames:
    - kopiasp
    singular: snapshotpolicy
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.repository.name
      name: Repository
      type: string
    - jsonPath: .status.lastSuccessfulSnapshot
      name: Last-Snapshot
      type: date
    - jsonPath: .status.conditions[?(@.type=='Ready')].status
      name: Ready
      type: string
    - jsonPath: .spec.suspend
      name: Suspended
      type: boolean
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Auto-generated derived type for SnapshotPolicySpec via `CustomResource`
        properties:
          spec:
            description: A recipe for backups.
            properties:
              adoption:
                description: >-
                  What becomes of snapshots that belong to no object and were taken of exactly
                  what a policy backs up.
                enum:
                - Adopt
                - Ignore
                nullable: true
                type: string
              compression:
                description: How new data is compressed.
                nullable: true
                properties:
                  compressor:
                    description: |-
                      Kopia's name of the algorithm, such as `zstd`. Absent: as the repository's own policies say. A Restic repository
                      has `zstd` and nothing else.
                    maxLength: 63
                    nullable: true
                    type: string
                  neverCompress:
                    description: "Files that are stored as they are, by the end of their name: `.jpg` or `*.jpg`. Kopia alone."
                    items:
                      maxLength: 63
                      type: string
                    maxItems: 100
                    type: array
                type: object
                x-kubernetes-validations:
                - message: "spec.compression.compressor is an algorithm of Kopia: none, or one of the families zstd, s2, gzip, pgzip and deflate, such as zstd-fastest"
                  rule: "!has(self.compressor) || self.compressor in ['none', 'deflate-best-compression', 'deflate-best-speed', 'deflate-default', 'gzip', 'gzip-best-compression', 'gzip-best-speed', 'pgzip', 'pgzip-best-compression', 'pgzip-best-speed', 's2-better', 's2-default', 's2-parallel-4', 's2-parallel-8', 'zstd', 'zstd-best-compression', 'zstd-better-compression', 'zstd-fastest']"
                - message: spec.compression.neverCompress has the ends of file names, such as .jpg or *.jpg
                  rule: "!has(self.neverCompress) || self.neverCompress.all(end, end.matches('^[*]?[.][^.*?/]+$'))"
              copyMethod:
                default: Direct
                description: "How the source is read. Direct: the live volume, mounted read-only."
                enum:
                - Direct
                - Snapshot
                - Clone
                type: string
              credentialProjection:
                description: >-
                  Whether the Secrets of its ClusterRepository are copied to this namespace while
                  a mover needs them.
                nullable: true
                properties:
                  enabled:
                    default: false
                    description: Whoever uses the repository consents.
                    type: boolean
                type: object
              defaultDeletionPolicy:
                default: Delete
                description: What deleting a produced Snapshot object does to its data.
                enum:
                - Delete
                - Retain
                - Orphan
                type: string
              deletion:
                description: What deleting the policy does.
                nullable: true
                properties:
                  onPolicyDelete:
                    default: Retain
                    description: "Retain: the Snapshots go and their data stays. Delete: their data goes too, and the breaker applies."
                    enum:
                    - Retain
                    - Delete
                    type: string
                type: object
              errorHandling:
                description: "What a backup goes on without. Absent: whatever cannot be read fails it."
                nullable: true
                properties:
                  failFast:
                    type: boolean
                  ignoreDirErrors:
                    default: false
                    description: Directories that cannot be read. Kopia alone.
                    type: boolean
                  ignoreFileErrors:
                    default: false
                    description: Files that cannot be read. Otherwise one of them fails the backup. Kopia alone.
                    type: boolean
                  ignoreUnknownTypes:
                    description: |-
                      Sockets, pipes and devices. Absent: as the repository's own policies say, which is true in a fresh one; false: one of
                      them fails the backup. Kopia alone: Restic records them.
                    nullable: true
                    type: boolean
                type: object
                x-kubernetes-validations:
                - message: "spec.errorHandling.failFast is not supported by this release: remove the field: a backup always ends at the first thing that fails it"
                  rule: "!has(self.failFast)"
              extraArgs:
                items:
                  type: string
                type: array
              files:
                description: Which files are left out.
                nullable: true
                properties:
                  ignoreCacheDirs:
                    description: "Whether directories that a `CACHEDIR.TAG` marks are left out. Absent: Kopia leaves them out unless the repository says otherwise, Restic does not."
                    nullable: true
                    type: boolean
                  ignoreIdenticalSnapshots:
                    type: boolean
                  ignoreRules:
                    description: |-
                      Rules as in a `.gitignore`, without exceptions. Absent: `/lost+found`, `/System Volume Information`, `/$RECYCLE.BIN`,
                      `/@eaDir`, `/.snapshot` and `/.zfs`. A list replaces these; an empty one leaves out only what the repository does for
                      everybody.
                    items:
                      maxLength: 1024
                      minLength: 1
                      type: string
                    maxItems: 100
                    nullable: true
                    type: array
                type: object
                x-kubernetes-validations:
                - message: "spec.files.ignoreIdenticalSnapshots is not supported by this release: remove the field: every run is recorded, and what did not change takes no space"
                  rule: "!has(self.ignoreIdenticalSnapshots)"
                - message: "spec.files.ignoreRules: a rule does not begin with '!' or '#', nor end with '\\': name only what is left out"
                  rule: "!has(self.ignoreRules) || self.ignoreRules.all(r, !r.startsWith('!') && !r.startsWith('#') && !r.endsWith('\\\\'))"
              groupBy:
                type: string
              hooks:
                type: object
                x-kubernetes-preserve-unknown-fields: true
              identity:
                description: |-
                  Under which identity the repository records its snapshots, where it is not what the repository's
                  `identityDefaults` say.
                nullable: true
                properties:
                  hostname:
                    description: Host name. In a ClusterRepository the namespace, or `<namespace>.<cluster>`.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                  username:
                    description: User name.
                    maxLength: 253
                    minLength: 1
                    nullable: true
                    type: string
                type: object
                x-kubernetes-validations:
                - message: "spec.identity.username is not empty, has no '@', ':', '/' or control character, and no '-' or space at its beginning: a repository would read it as something else"
                  rule: "!has(self.username) || self.username.matches('^[^-@:/[:cntrl:][:space:]]([^@:/[:cntrl:]]*[^@:/[:cntrl:][:space:]])?$')"
                - message: "spec.identity.hostname is not empty, has no '@', ':', '/' or control character, and no '-' or space at its beginning: a repository would read it as something else"
                  rule: "!has(self.hostname) || self.hostname.matches('^[^-@:/[:cntrl:][:space:]]([^@:/[:cntrl:]]*[^@:/[:cntrl:][:space:]])?$')"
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
                    description: Whether the mover of a backup goes to the node on which its claim is in use.
                    nullable: true
                    properties:
                      mode:
                        default: Auto
                        description: "Auto, the default: it does, where the claim is ReadWriteOnce. Disabled: the scheduler alone places it."
                        enum:
                        - Auto
                        - Disabled
                        type: string
                    type: object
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
              preflight:
                type: object
                x-kubernetes-preserve-unknown-fields: true
              repositories:
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                type: array
              repository:
                description: Where the snapshots go.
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
              retention:
                description: "How many successful snapshots are kept. Absent: nothing is ever pruned."
                nullable: true
                properties:
                  keepAnnual:
                    description: The newest of each of the newest N years that have one is kept.
                    minimum: 0.0
                    nullable: true
                    type: integer
                  keepDaily:
                    description: The newest of each of the newest N days that have one is kept.
                    minimum: 0.0
                    nullable: true
                    type: integer
                  keepHourly:
                    description: The newest of each of the newest N hours that have one is kept.
                    minimum: 0.0
                    nullable: true
                    type: integer
                  keepLatest:
                    description: The newest N are kept.
                    minimum: 0.0
                    nullable: true
                    type: integer
                  keepMonthly:
                    description: The newest of each of the newest N months that have one is kept.
                    minimum: 0.0
                    nullable: true
                    type: integer
                  keepWeekly:
                    description: The newest of each of the newest N ISO weeks that have one is kept.
                    minimum: 0.0
                    nullable: true
                    type: integer
                type: object
                x-kubernetes-validations:
                - message: "spec.retention keeps nothing: set one of its counts to 1 or more, or remove retention to keep everything"
                  rule: >-
                    (!has(self.keepLatest) && !has(self.keepHourly) && !has(self.keepDaily) &&
                    !has(self.keepWeekly) && !has(self.keepMonthly) && !has(self.keepAnnual)) ||
                    (has(self.keepLatest) && self.keepLatest > 0) || (has(self.keepHourly) && self.keepHourly
                    > 0) || (has(self.keepDaily) && self.keepDaily > 0) || (has(self.keepWeekly) &&
                    self.keepWeekly > 0) || (has(self.keepMonthly) && self.keepMonthly > 0) ||
                    (has(self.keepAnnual) && self.keepAnnual > 0)
              sources:
                description: What is backed up. Exactly one for now.
                items:
                  description: One thing to back up. Exactly one of the first four.
                  properties:
                    acknowledgeLiveMutation:
                      type: boolean
                    nfs:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    pvc:
                      description: A claim of the policy's namespace.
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
                    pvcSelector:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    readOnly:
                      default: true
                      description: Mount read-only (only `true` is supported yet).
                      type: boolean
                    sourcePathOverride:
                      type: string
                    sourcePathStrategy:
                      type: string
                    stream:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                  type: object
                  x-kubernetes-validations:
                  - message: "spec.sources[].pvcSelector is not supported by this release: use sources[].pvc"
                    rule: "!has(self.pvcSelector)"
                  - message: "spec.sources[].nfs is not supported by this release: use sources[].pvc"
                    rule: "!has(self.nfs)"
                  - message: "spec.sources[].stream is not supported by this release: use sources[].pvc"
                    rule: "!has(self.stream)"
                  - message: "spec.sources[].sourcePathOverride is not supported by this release: remove the field: snapshots are recorded under /pvc/ and the name of the claim, and earlier ones of another path are restored by source.identity"
                    rule: "!has(self.sourcePathOverride)"
                  - message: "spec.sources[].sourcePathStrategy is not supported by this release: remove the field: snapshots are recorded under /pvc/ and the name of the claim, and earlier ones of another path are restored by source.identity"
                    rule: "!has(self.sourcePathStrategy)"
                  - message: "spec.sources[].acknowledgeLiveMutation is not supported by this release: remove the field"
                    rule: "!has(self.acknowledgeLiveMutation)"
                  - message: "spec.sources[].pvc is required: name a claim of this namespace"
                    rule: has(self.pvc)
                  - message: "spec.sources[].readOnly: false is not supported by this release: sources are mounted read-only"
                    rule: self.readOnly
                maxItems: 100
                minItems: 1
                type: array
              staging:
                type: object
                x-kubernetes-preserve-unknown-fields: true
              suspend:
                default: false
                description: No backups and no pruning.
                type: boolean
              upload:
                type: object
                x-kubernetes-preserve-unknown-fields: true
              verification:
                type: object
                x-kubernetes-preserve-unknown-fields: true
              volumeSnapshotClassName:
                type: string
            required:
            - sources
            type: object
            x-kubernetes-validations:
            - message: "spec.repositories is not supported by this release: use spec.repository, with a policy for each repository"
              rule: "!has(self.repositories)"
            - message: "spec.volumeSnapshotClassName is not supported by this release: remove the field and use copyMethod: Direct"
              rule: "!has(self.volumeSnapshotClassName)"
            - message: "spec.staging is not supported by this release: remove the field and use copyMethod: Direct"
              rule: "!has(self.staging)"
            - message: "spec.groupBy is not supported by this release: remove the field"
              rule: "!has(self.groupBy)"
            - message: "spec.upload is not supported by this release: remove the field"
              rule: "!has(self.upload)"
            - message: "spec.verification is not supported by this release: remove the field"
              rule: "!has(self.verification)"
            - message: "spec.preflight is not supported by this release: remove the field"
              rule: "!has(self.preflight)"
            - message: "spec.hooks is not supported by this release: remove the field"
              rule: "!has(self.hooks)"
            - message: "spec.extraArgs is not supported by this release: remove the field"
              rule: "!has(self.extraArgs)"
            - message: "spec.repository is required: name the repository"
              rule: has(self.repository)
            - message: "spec.sources: more than one source is not supported by this release: make a policy for each"
              rule: size(self.sources) == 1
            - message: "spec.copyMethod: Snapshot and Clone are not supported by this release: use Direct"
              rule: self.copyMethod == 'Direct'
            - message: "spec.credentialProjection.enabled is for a ClusterRepository: the Secret of a Repository is in this namespace already; remove the field"
              rule: "!has(self.credentialProjection) || !self.credentialProjection.enabled || (has(self.repository) && self.repository.kind == 'ClusterRepository')"
          status:
            description: State of a policy.
            nullable: true
            properties:
              adoption:
                description: What adoption saw and did.
                nullable: true
                properties:
                  lastAdoptedAt:
                    description: When something was last taken over.
                    format: date-time
                    nullable: true
                    type: string
                  lookedFor:
                    description: "The identity and the repository for which a scan was asked for, or was not needed: it is asked for once."
                    nullable: true
                    type: string
                  partial:
                    description: "Not all of what was last taken over could be made: whatever retention would prune then waits for a person."
                    type: boolean
                  skippedByRetention:
                    description: >-
                      Snapshots that the last scan left alone because retention would let them go at
                      once, and their data would stay.
                    format: int64
                    nullable: true
                    type: integer
                  underWay:
                    description: "Since when snapshots are being taken over: while it is there, retention prunes nothing of this policy."
                    format: date-time
                    nullable: true
                    type: string
                type: object
              conditions:
                description: kstatus conditions.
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
              lastSuccessfulSnapshot:
                description: End of the newest successful run.
                format: date-time
                nullable: true
                type: string
              observedGeneration:
                description: Generation that this status describes.
                format: int64
                nullable: true
                type: integer
              resolved:
                description: What was resolved, and stays so when what it was resolved from is edited.
                nullable: true
                properties:
                  allowedIdentityChange:
                    description: "The value of the annotation `allow-identity-change` that was used up: only another one allows another change."
                    nullable: true
                    type: string
                  allowedIdentityChangeOfRepository:
                    description: The same of the annotation on the repository.
                    nullable: true
                    type: string
                  identity:
                    description: The identity that counts.
                    nullable: true
                    properties:
                      hostname:
                        description: Host name.
                        type: string
                      username:
                        description: User name.
                        type: string
                    required:
                    - hostname
                    - username
                    type: object
                  sourcePath:
                    description: The path that is recorded with it.
                    nullable: true
                    type: string
                  uniqueId:
                    description: Unique id of the repository in which it counts.
                    nullable: true
                    type: string
                type: object
              retention:
                description: What retention saw and did.
                nullable: true
                properties:
                  activeSnapshotCount:
                    description: Successful Snapshots that count.
                    format: int64
                    nullable: true
                    type: integer
                  completedGeneration:
                    description: Generation of the policy that retention was last carried out for to its end.
                    format: int64
                    nullable: true
                    type: integer
                  lastPruneAt:
                    description: When something was pruned last.
                    format: date-time
                    nullable: true
                    type: string
                  lastPruneDeleted:
                    description: How many that was.
                    format: int64
                    nullable: true
                    type: integer
                  prunedNames:
                    description: |-
                      Snapshots made by hand or by a tool that were pruned during the last day: one that is made again under such a
                      name is not run.
                    items:
                      description: A Snapshot that was pruned.
                      properties:
                        at:
                          description: When.
                          format: date-time
                          type: string
                        name:
                          description: Its name.
                          type: string
                      required:
                      - at
                      - name
                      type: object
                    type: array
                type: object
            type: object
        required:
        - spec
        title: SnapshotPolicy
        type: object
    served: true
    storage: true
    subresources:
      status: {}
{{- end }}
