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
  name: clusterrepositories.kopiur.home-operations.com
spec:
  group: kopiur.home-operations.com
  names:
    kind: ClusterRepository
    plural: clusterrepositories
    shortNames:
    - kopiacrepo
    singular: clusterrepository
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.conditions[?(@.type=='Ready')].status
      name: Ready
      type: string
    - jsonPath: .status.backend
      name: Backend
      type: string
    - jsonPath: .status.allowedNamespaceCount
      name: Namespaces
      type: integer
    - jsonPath: .status.conditions[?(@.type=='MassDeletionHeld')].status
      name: Held
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Auto-generated derived type for ClusterRepositorySpec via `CustomResource`
        properties:
          spec:
            description: A backup repository for namespaces that it allows.
            properties:
              allowedNamespaces:
                description: "Which namespaces may use it. Exactly one of `list`, `selector`, `all: true`."
                properties:
                  all:
                    description: Every namespace (only `true` is accepted).
                    nullable: true
                    type: boolean
                  list:
                    description: These.
                    items:
                      maxLength: 63
                      type: string
                    maxItems: 1000
                    nullable: true
                    type: array
                  selector:
                    description: Those with these labels.
                    nullable: true
                    properties:
                      matchExpressions:
                        description: What must hold of labels beside that.
                        items:
                          description: What must hold of one label.
                          properties:
                            key:
                              description: The label.
                              maxLength: 317
                              minLength: 1
                              type: string
                            operator:
                              description: How it is compared.
                              enum:
                              - In
                              - NotIn
                              - Exists
                              - DoesNotExist
                              type: string
                            values:
                              description: "With what: for In and NotIn."
                              items:
                                maxLength: 63
                                type: string
                              maxItems: 64
                              type: array
                          required:
                          - key
                          - operator
                          type: object
                          x-kubernetes-validations:
                          - message: >-
                              spec.allowedNamespaces.selector.matchExpressions[].values is for operators In
                              and NotIn, which need it
                            rule: >-
                              (self.operator in ['In', 'NotIn']) == (has(self.values) && size(self.values) >
                              0)
                        maxItems: 32
                        type: array
                      matchLabels:
                        additionalProperties:
                          type: string
                        description: Labels that must be there with these values.
                        type: object
                    type: object
                type: object
                x-kubernetes-validations:
                - message: spec.allowedNamespaces needs exactly one of list, selector, all
                  rule: "(has(self.list) ? 1 : 0) + (has(self.selector) ? 1 : 0) + (has(self.all) ? 1 : 0) == 1"
                - message: "spec.allowedNamespaces.all: false is refused: use list: [] to allow no namespace"
                  rule: "!has(self.all) || self.all"
              backend:
                description: Where the repository is. Exactly one.
                properties:
                  azure:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  b2:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  filesystem:
                    description: A directory on a volume.
                    nullable: true
                    properties:
                      path:
                        default: /
                        description: Directory of the repository on the volume, absolute.
                        maxLength: 1024
                        minLength: 1
                        pattern: ^/
                        type: string
                      volume:
                        description: The volume.
                        properties:
                          nfs:
                            description: A directory that an NFS server exports; the node mounts it.
                            nullable: true
                            properties:
                              path:
                                description: The exported directory, absolute.
                                maxLength: 1024
                                minLength: 1
                                pattern: ^/
                                type: string
                              server:
                                description: Host name or address of the server, as the nodes know it.
                                maxLength: 253
                                minLength: 1
                                type: string
                            required:
                            - path
                            - server
                            type: object
                          pvc:
                            description: A claim in the namespace where the mover runs.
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
                        type: object
                        x-kubernetes-validations:
                        - message: "spec.backend.filesystem.volume needs exactly one key: set volume.pvc.name or volume.nfs"
                          rule: has(self.pvc) != has(self.nfs)
                    required:
                    - volume
                    type: object
                  gcs:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  gdrive:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  rclone:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  s3:
                    description: A bucket on an S3 server.
                    nullable: true
                    properties:
                      auth:
                        description: What to sign in with.
                        properties:
                          secretRef:
                            description: >-
                              The Secret with `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and, with
                              temporary keys, `AWS_SESSION_TOKEN`.
                            nullable: true
                            properties:
                              name:
                                description: Its name.
                                maxLength: 253
                                minLength: 1
                                type: string
                              namespace:
                                description: "Its namespace: required (the operator's) for a ClusterRepository; otherwise the repository's own."
                                maxLength: 63
                                nullable: true
                                type: string
                            required:
                            - name
                            type: object
                            x-kubernetes-validations:
                            - message: "spec.backend.s3.auth.secretRef.namespace is required on a ClusterRepository: name the operator's namespace"
                              rule: has(self.__namespace__) && self.__namespace__ != ''
                          workloadIdentity:
                            type: object
                            x-kubernetes-preserve-unknown-fields: true
                        type: object
                        x-kubernetes-validations:
                        - message: "spec.backend.s3.auth.workloadIdentity is not supported by this release: use auth.secretRef, with a Secret that holds the keys"
                          rule: "!has(self.workloadIdentity)"
                        - message: "spec.backend.s3.auth.secretRef is required: name the Secret with the keys"
                          rule: has(self.secretRef) || has(self.workloadIdentity)
                      bucket:
                        description: Name of the bucket, which is there already.
                        maxLength: 255
                        minLength: 1
                        type: string
                      endpoint:
                        description: "`host` or `host:port` of the server, without a scheme. Absent: Amazon's."
                        maxLength: 512
                        minLength: 1
                        nullable: true
                        type: string
                      prefix:
                        description: |-
                          What the names of the repository's objects begin with. Kopia puts it before its names as it is, so there it ends
                          with a slash. Restic takes it as a folder either way. Empty: the whole bucket.
                        maxLength: 512
                        type: string
                      region:
                        description: "Region. Absent: the server's own idea of it."
                        maxLength: 64
                        minLength: 1
                        nullable: true
                        type: string
                      tls:
                        description: What of TLS is not as usual. At most one key.
                        nullable: true
                        properties:
                          caBundleRef:
                            description: The authorities to trust instead of the public ones.
                            nullable: true
                            properties:
                              configMapName:
                                description: The ConfigMap's name.
                                maxLength: 253
                                minLength: 1
                                type: string
                              key:
                                default: ca.crt
                                description: The key that holds PEM certificates.
                                maxLength: 253
                                minLength: 1
                                type: string
                            required:
                            - configMapName
                            type: object
                          disableTls:
                            description: Talk without TLS.
                            type: boolean
                          insecureSkipVerify:
                            description: Do not check the server's certificate.
                            type: boolean
                        type: object
                        x-kubernetes-validations:
                        - message: "spec.backend.s3.tls takes one of disableTls, insecureSkipVerify and caBundleRef: beside each the others have no effect"
                          rule: "(has(self.disableTls) && self.disableTls ? 1 : 0) + (has(self.insecureSkipVerify) && self.insecureSkipVerify ? 1 : 0) + (has(self.caBundleRef) ? 1 : 0) <= 1"
                    required:
                    - auth
                    - bucket
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        spec.backend.s3.endpoint is host or host:port, without a scheme and without a
                        path
                      rule: "!has(self.endpoint) || !self.endpoint.contains('/')"
                    - message: >-
                        spec.backend.s3.prefix does not begin with '/' and has no part that is empty,
                        '.' or '..'
                      rule: "!has(self.prefix) || !(self.prefix.startsWith('/') || self.prefix.contains('//') || self.prefix.split('/').exists(part, part == '.' || part == '..'))"
                  sftp:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  webDav:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                type: object
                x-kubernetes-validations:
                - message: "spec.backend.azure is not supported by this release: use spec.backend.filesystem or spec.backend.s3"
                  rule: "!has(self.azure)"
                - message: "spec.backend.gcs is not supported by this release: use spec.backend.filesystem or spec.backend.s3"
                  rule: "!has(self.gcs)"
                - message: "spec.backend.b2 is not supported by this release: use spec.backend.filesystem or spec.backend.s3"
                  rule: "!has(self.b2)"
                - message: "spec.backend.sftp is not supported by this release: use spec.backend.filesystem or spec.backend.s3"
                  rule: "!has(self.sftp)"
                - message: "spec.backend.webDav is not supported by this release: use spec.backend.filesystem or spec.backend.s3"
                  rule: "!has(self.webDav)"
                - message: "spec.backend.rclone is not supported by this release: use spec.backend.filesystem or spec.backend.s3"
                  rule: "!has(self.rclone)"
                - message: "spec.backend.gdrive is not supported by this release: use spec.backend.filesystem or spec.backend.s3"
                  rule: "!has(self.gdrive)"
                - message: "spec.backend needs exactly one key: set spec.backend.filesystem or spec.backend.s3"
                  rule: has(self.filesystem) != has(self.s3)
              bootstrap:
                type: object
                x-kubernetes-preserve-unknown-fields: true
              catalog:
                description: |-
                  When the repository is listed again, and how many of the snapshots that belong to no object are shown. Absent:
                  it is listed when something may have changed, and all are shown.
                nullable: true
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
                  fallbackNamespace:
                    type: string
                  foreignSnapshots:
                    type: string
                  periodicRefresh:
                    default: false
                    description: >-
                      Whether it is listed again and again, so that what another program wrote is
                      seen.
                    type: boolean
                  refreshInterval:
                    description: "How long after the last listing (`45m`, `6h`; at least 30s). Absent: 1h."
                    maxLength: 32
                    nullable: true
                    type: string
                  retain:
                    description: Bounds of what is shown. The snapshots themselves stay as they are.
                    nullable: true
                    properties:
                      maxAgeDays:
                        description: "Those that were begun in the last so many days. Absent: all."
                        maximum: 36500.0
                        minimum: 1.0
                        nullable: true
                        type: integer
                      perIdentity:
                        description: "The newest so many of each user, host and path; 0 shows none. Absent: all."
                        minimum: 0.0
                        nullable: true
                        type: integer
                    type: object
                type: object
                x-kubernetes-validations:
                - message: "spec.catalog.fallbackNamespace is not supported by this release: create the namespace that the hostname names, or add it to spec.allowedNamespaces"
                  rule: "!has(self.fallbackNamespace)"
                - message: "spec.catalog.foreignSnapshots is not supported by this release: remove the field"
                  rule: "!has(self.foreignSnapshots)"
                - message: spec.catalog.refreshInterval is a duration such as 45m or 6h, at least 30s
                  rule: "!has(self.refreshInterval) || (self.refreshInterval.matches('^([0-9]+(h|m|s))+$') && duration(self.refreshInterval) >= duration('30s'))"
                - message: "spec.catalog.refreshInterval has no effect without periodicRefresh: true: set it, or remove the interval"
                  rule: "!has(self.refreshInterval) || (has(self.periodicRefresh) && self.periodicRefresh)"
              concurrency:
                type: object
                x-kubernetes-preserve-unknown-fields: true
              create:
                description: "Whether an absent repository may be created. Absent: connect only."
                nullable: true
                properties:
                  ecc:
                    description: "Error correction of a new Kopia repository. Absent: none."
                    nullable: true
                    properties:
                      algorithm:
                        description: "`REED-SOLOMON-CRC32`, the only one."
                        maxLength: 63
                        type: string
                      overheadPercent:
                        description: How much larger what is stored may become by it, in percent.
                        maximum: 100.0
                        minimum: 1.0
                        type: integer
                    required:
                    - algorithm
                    - overheadPercent
                    type: object
                    x-kubernetes-validations:
                    - message: spec.create.ecc.algorithm is REED-SOLOMON-CRC32
                      rule: self.algorithm == 'REED-SOLOMON-CRC32'
                  enabled:
                    default: false
                    description: >-
                      Create the repository when there is none; never again once a unique id was
                      recorded.
                    type: boolean
                  encryption:
                    description: |-
                      Algorithm with which a new Kopia repository encrypts: `AES256-GCM-HMAC-SHA256` (the default) or
                      `CHACHA20-POLY1305-HMAC-SHA256`.
                    maxLength: 63
                    nullable: true
                    type: string
                  hash:
                    description: >-
                      Algorithm by which a new Kopia repository names its pieces, such as
                      `BLAKE2B-256-128` (the default).
                    maxLength: 63
                    nullable: true
                    type: string
                  splitter:
                    description: >-
                      How a new Kopia repository cuts files into pieces, such as `DYNAMIC-4M-BUZHASH`
                      (the default).
                    maxLength: 63
                    nullable: true
                    type: string
                type: object
                x-kubernetes-validations:
                - message: >-
                    spec.create.encryption is AES256-GCM-HMAC-SHA256 or
                    CHACHA20-POLY1305-HMAC-SHA256
                  rule: "!has(self.encryption) || self.encryption in ['AES256-GCM-HMAC-SHA256', 'CHACHA20-POLY1305-HMAC-SHA256']"
                - message: >-
                    spec.create.splitter is a splitter of Kopia, such as DYNAMIC-4M-BUZHASH or
                    FIXED-4M
                  rule: "!has(self.splitter) || self.splitter in ['DYNAMIC', 'DYNAMIC-128K-BUZHASH', 'DYNAMIC-128K-RABINKARP', 'DYNAMIC-1M-BUZHASH', 'DYNAMIC-1M-RABINKARP', 'DYNAMIC-256K-BUZHASH', 'DYNAMIC-256K-RABINKARP', 'DYNAMIC-2M-BUZHASH', 'DYNAMIC-2M-RABINKARP', 'DYNAMIC-4M-BUZHASH', 'DYNAMIC-4M-RABINKARP', 'DYNAMIC-512K-BUZHASH', 'DYNAMIC-512K-RABINKARP', 'DYNAMIC-8M-BUZHASH', 'DYNAMIC-8M-RABINKARP', 'FIXED', 'FIXED-128K', 'FIXED-1M', 'FIXED-256K', 'FIXED-2M', 'FIXED-4M', 'FIXED-512K', 'FIXED-8M']"
                - message: >-
                    spec.create.hash is a hash of Kopia, such as BLAKE2B-256-128, BLAKE3-256 or
                    HMAC-SHA256
                  rule: "!has(self.hash) || self.hash in ['BLAKE2B-256', 'BLAKE2B-256-128', 'BLAKE2S-128', 'BLAKE2S-256', 'BLAKE3-256', 'BLAKE3-256-128', 'HMAC-SHA224', 'HMAC-SHA256', 'HMAC-SHA256-128', 'HMAC-SHA3-224', 'HMAC-SHA3-256']"
                - message: "spec.create.encryption never changes: it is part of the repository. Make a new one"
                  rule: "!has(self.encryption) || !has(oldSelf.encryption) || self.encryption == oldSelf.encryption"
                - message: "spec.create.splitter never changes: it is part of the repository. Make a new one"
                  rule: "!has(self.splitter) || !has(oldSelf.splitter) || self.splitter == oldSelf.splitter"
                - message: "spec.create.hash never changes: it is part of the repository. Make a new one"
                  rule: "!has(self.hash) || !has(oldSelf.hash) || self.hash == oldSelf.hash"
                - message: "spec.create.ecc never changes: it is part of the repository. Make a new one"
                  rule: "!has(self.ecc) || !has(oldSelf.ecc) || self.ecc == oldSelf.ecc"
              credentialProjection:
                description: Whether its Secrets may be copied to where movers run, for those who ask for it.
                nullable: true
                properties:
                  allowed:
                    default: false
                    description: The owner of the repository consents.
                    type: boolean
                type: object
              deletionProtection:
                description: The breaker against mass deletion.
                nullable: true
                properties:
                  slidingWindow:
                    description: |-
                      Deletions that were carried out lately count too: a slow trickle is held like a wave. Absent: only pending ones
                      count.
                    nullable: true
                    properties:
                      duration:
                        description: How far back (`90m`, `12h`; at most 24h).
                        maxLength: 32
                        type: string
                      threshold:
                        description: Pending and carried out ones together at which what is pending is held.
                        minimum: 1.0
                        type: integer
                    required:
                    - duration
                    - threshold
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        spec.deletionProtection.slidingWindow.duration is a duration such as 90m or
                        12h, at most 24h
                      rule: >-
                        self.duration.matches('^([0-9]+(h|m|s))+$') && duration(self.duration) >
                        duration('0s') && duration(self.duration) <= duration('24h')
                  threshold:
                    description: "Pending external destructive deletions at which the wave is held. Absent: 10. 0: no breaker."
                    minimum: 0.0
                    nullable: true
                    type: integer
                type: object
                x-kubernetes-validations:
                - message: "spec.deletionProtection.slidingWindow has no effect with threshold: 0, which is no breaker: remove one of them"
                  rule: "!has(self.slidingWindow) || !has(self.threshold) || self.threshold != 0"
              encryption:
                description: How it is encrypted.
                properties:
                  passwordSecretRef:
                    description: >-
                      The Secret that holds the password. The reference may change, the password may
                      not.
                    properties:
                      key:
                        default: KOPIA_PASSWORD
                        description: The key that holds the password.
                        maxLength: 253
                        minLength: 1
                        type: string
                      name:
                        description: The Secret's name.
                        maxLength: 253
                        minLength: 1
                        type: string
                      namespace:
                        description: "Its namespace: required (the operator's) for a ClusterRepository; otherwise the repository's own."
                        maxLength: 63
                        nullable: true
                        type: string
                    required:
                    - name
                    type: object
                    x-kubernetes-validations:
                    - message: "spec.encryption.passwordSecretRef.namespace is required on a ClusterRepository: name the operator's namespace"
                      rule: has(self.__namespace__) && self.__namespace__ != ''
                required:
                - passwordSecretRef
                type: object
              engine:
                default: Kopia
                description: Which engine speaks to the repository.
                enum:
                - Kopia
                - Restic
                type: string
              health:
                description: How it is watched whether the repository can be reached.
                nullable: true
                properties:
                  indexBlobWarnThreshold:
                    type: integer
                  probe:
                    description: "Connecting again and again. Absent: the defaults of its fields."
                    nullable: true
                    properties:
                      enabled:
                        default: true
                        description: Whether it is made by itself.
                        type: boolean
                      failureThreshold:
                        description: "Failures in a row that make the repository degraded. Absent: 3."
                        maximum: 100.0
                        minimum: 1.0
                        nullable: true
                        type: integer
                      interval:
                        description: "How often (`90s`, `5m`, `2h`; at least 30s). Absent: 30m."
                        maxLength: 32
                        nullable: true
                        type: string
                      onFailure:
                        default: Degrade
                        description: What they do.
                        enum:
                        - Degrade
                        - Alert
                        type: string
                    type: object
                    x-kubernetes-validations:
                    - message: spec.health.probe.interval is a duration such as 90s, 5m or 2h, at least 30s
                      rule: "!has(self.interval) || (self.interval.matches('^([0-9]+(h|m|s))+$') && duration(self.interval) >= duration('30s'))"
                type: object
                x-kubernetes-validations:
                - message: "spec.health.indexBlobWarnThreshold is not supported by this release: remove the field"
                  rule: "!has(self.indexBlobWarnThreshold)"
              identityDefaults:
                description: >-
                  What policies inherit of the identity under which the repository records their
                  snapshots.
                nullable: true
                properties:
                  cluster:
                    description: "What tells this cluster from others that share the repository: a label of a host name."
                    maxLength: 32
                    minLength: 1
                    nullable: true
                    type: string
                  hostnameExpr:
                    description: |-
                      Says the host name. Absent: the namespace, with `.<cluster>` behind it where that is set. In a ClusterRepository
                      it says one of these two.
                    maxLength: 1024
                    minLength: 1
                    nullable: true
                    type: string
                  usernameExpr:
                    description: "Says the user name. Absent: the policy's name."
                    maxLength: 1024
                    minLength: 1
                    nullable: true
                    type: string
                type: object
                x-kubernetes-validations:
                - message: "spec.identityDefaults.cluster is a label of a host name: at most 32 of a-z, 0-9 and '-', which is neither first nor last"
                  rule: "!has(self.cluster) || self.cluster.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')"
              maintenance:
                description: |-
                  How it is maintained. Absent: as its defaults say with engine Kopia, and not at all with engine Restic, which has no
                  record of who maintains a repository.
                nullable: true
                properties:
                  enabled:
                    default: true
                    description: Whether the operator makes one. false takes away what it made.
                    type: boolean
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
                    - message: "spec.maintenance.failurePolicy.podStartupDeadlineSeconds is not supported by this release: remove the field"
                      rule: "!has(self.podStartupDeadlineSeconds)"
                  mover:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  namespace:
                    description: "Where the Maintenance is made: where the movers of the repository run, which is the default too."
                    maxLength: 63
                    minLength: 1
                    nullable: true
                    type: string
                  schedule:
                    description: "When. Absent: quick every six hours, full once a week, at times that differ from repository to repository."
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
                        - message: "spec.maintenance.schedule.full.timezone is not supported by this release: set timezone beside quick and full, for both"
                          rule: "!has(self.timezone)"
                        - message: "spec.maintenance.schedule.full.cron needs five fields: minute hour day month weekday"
                          rule: self.cron.matches('^\\S+( +\\S+){4}$')
                        - message: >-
                            spec.maintenance.schedule.full.jitter is a duration such as 90s, 5m or 1h30m,
                            at most 24h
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
                        - message: "spec.maintenance.schedule.quick.timezone is not supported by this release: set timezone beside quick and full, for both"
                          rule: "!has(self.timezone)"
                        - message: "spec.maintenance.schedule.quick.cron needs five fields: minute hour day month weekday"
                          rule: self.cron.matches('^\\S+( +\\S+){4}$')
                        - message: >-
                            spec.maintenance.schedule.quick.jitter is a duration such as 90s, 5m or 1h30m,
                            at most 24h
                          rule: "!has(self.jitter) || (self.jitter.matches('^([0-9]+(s|m|h))+$') && duration(self.jitter) <= duration('24h'))"
                      timezone:
                        description: IANA time zone of both. Default UTC.
                        maxLength: 64
                        minLength: 1
                        nullable: true
                        type: string
                    type: object
                  takeoverPolicy:
                    description: What is done where another maintains the repository.
                    enum:
                    - Never
                    - PromptCondition
                    - Force
                    nullable: true
                    type: string
                type: object
                x-kubernetes-validations:
                - message: "spec.maintenance.mover is not supported by this release: set spec.moverDefaults, or make a Maintenance with spec.mover"
                  rule: "!has(self.mover)"
              mode:
                default: ReadWrite
                description: ReadWrite, or ReadOnly (not supported yet).
                enum:
                - ReadWrite
                - ReadOnly
                type: string
              moverDefaults:
                description: What every mover inherits, whatever it does.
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
                    - message: spec.moverDefaults.cache.capacity is a size such as 5Gi
                      rule: "!has(self.capacity) || self.capacity.matches('^[1-9][0-9]*(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$')"
                    - message: "spec.moverDefaults.cache.mode: Persistent is not supported by this release: remove it; with storageClassName the cache is on a volume of that class, which goes with its pod"
                      rule: "!has(self.mode) || self.mode != 'Persistent'"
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
                    - message: "spec.moverDefaults.podSecurityContext.appArmorProfile is not supported by this release: remove the field"
                      rule: "!has(self.appArmorProfile)"
                    - message: "spec.moverDefaults.podSecurityContext.runAsGroup is not supported by this release: set it in securityContext"
                      rule: "!has(self.runAsGroup)"
                    - message: "spec.moverDefaults.podSecurityContext.runAsNonRoot is not supported by this release: remove the field: movers run without privilege escalation, with a read-only root, and as root only by spec.mover.privilegedMode"
                      rule: "!has(self.runAsNonRoot)"
                    - message: "spec.moverDefaults.podSecurityContext.runAsUser is not supported by this release: set it in securityContext"
                      rule: "!has(self.runAsUser)"
                    - message: "spec.moverDefaults.podSecurityContext.seLinuxChangePolicy is not supported by this release: remove the field"
                      rule: "!has(self.seLinuxChangePolicy)"
                    - message: "spec.moverDefaults.podSecurityContext.seLinuxOptions is not supported by this release: remove the field"
                      rule: "!has(self.seLinuxOptions)"
                    - message: "spec.moverDefaults.podSecurityContext.seccompProfile is not supported by this release: remove the field"
                      rule: "!has(self.seccompProfile)"
                    - message: "spec.moverDefaults.podSecurityContext.supplementalGroupsPolicy is not supported by this release: remove the field"
                      rule: "!has(self.supplementalGroupsPolicy)"
                    - message: "spec.moverDefaults.podSecurityContext.sysctls is not supported by this release: remove the field"
                      rule: "!has(self.sysctls)"
                    - message: "spec.moverDefaults.podSecurityContext.windowsOptions is not supported by this release: remove the field"
                      rule: "!has(self.windowsOptions)"
                    - message: "spec.moverDefaults.podSecurityContext: fsGroup and supplementalGroups are above 0, no mover is of root's group by them"
                      rule: >-
                        (!has(self.fsGroup) || self.fsGroup > 0) && (!has(self.supplementalGroups) ||
                        self.supplementalGroups.all(g, g > 0))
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
                    - message: "spec.moverDefaults.resources.claims is not supported by this release: remove the field"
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
                    - message: "spec.moverDefaults.securityContext.allowPrivilegeEscalation is not supported by this release: remove the field: movers run without privilege escalation, with a read-only root, and as root only by spec.mover.privilegedMode"
                      rule: "!has(self.allowPrivilegeEscalation)"
                    - message: "spec.moverDefaults.securityContext.appArmorProfile is not supported by this release: remove the field"
                      rule: "!has(self.appArmorProfile)"
                    - message: "spec.moverDefaults.securityContext.capabilities is not supported by this release: remove the field: movers run without privilege escalation, with a read-only root, and as root only by spec.mover.privilegedMode"
                      rule: "!has(self.capabilities)"
                    - message: "spec.moverDefaults.securityContext.privileged is not supported by this release: remove the field: movers run without privilege escalation, with a read-only root, and as root only by spec.mover.privilegedMode"
                      rule: "!has(self.privileged)"
                    - message: "spec.moverDefaults.securityContext.procMount is not supported by this release: remove the field"
                      rule: "!has(self.procMount)"
                    - message: "spec.moverDefaults.securityContext.readOnlyRootFilesystem is not supported by this release: remove the field: movers run without privilege escalation, with a read-only root, and as root only by spec.mover.privilegedMode"
                      rule: "!has(self.readOnlyRootFilesystem)"
                    - message: "spec.moverDefaults.securityContext.runAsNonRoot is not supported by this release: remove the field: movers run without privilege escalation, with a read-only root, and as root only by spec.mover.privilegedMode"
                      rule: "!has(self.runAsNonRoot)"
                    - message: "spec.moverDefaults.securityContext.seLinuxOptions is not supported by this release: remove the field"
                      rule: "!has(self.seLinuxOptions)"
                    - message: "spec.moverDefaults.securityContext.seccompProfile is not supported by this release: remove the field"
                      rule: "!has(self.seccompProfile)"
                    - message: "spec.moverDefaults.securityContext.windowsOptions is not supported by this release: remove the field"
                      rule: "!has(self.windowsOptions)"
                    - message: "spec.moverDefaults.securityContext: runAsUser and runAsGroup are above 0, a repository's own movers never run as root: for what only root may read or set, set spec.mover.privilegedMode of the SnapshotPolicy or Restore"
                      rule: >-
                        (!has(self.runAsUser) || self.runAsUser > 0) && (!has(self.runAsGroup) ||
                        self.runAsGroup > 0)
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
                - message: "spec.moverDefaults.scratch is not supported by this release: remove the field: movers have an emptyDir for what they write beside"
                  rule: "!has(self.scratch)"
                - message: "spec.moverDefaults.throttle is not supported by this release: remove the field"
                  rule: "!has(self.throttle)"
                - message: "spec.moverDefaults.podLabels has a key that the operator or the Job controller sets, or that takes from a pod's hardening: remove it"
                  rule: "!has(self.podLabels) || self.podLabels.all(k, !k.startsWith('kopiur.home-operations.com/') && !k.startsWith('batch.kubernetes.io/') && !k.startsWith('container.apparmor.security.') && !k.startsWith('container.seccomp.security.') && !k.startsWith('seccomp.security.') && k != 'app.kubernetes.io/managed-by' && k != 'job-name' && k != 'controller-uid')"
                - message: "spec.moverDefaults.podAnnotations has a key that the operator or the Job controller sets, or that takes from a pod's hardening: remove it"
                  rule: "!has(self.podAnnotations) || self.podAnnotations.all(k, !k.startsWith('kopiur.home-operations.com/') && !k.startsWith('batch.kubernetes.io/') && !k.startsWith('container.apparmor.security.') && !k.startsWith('container.seccomp.security.') && !k.startsWith('seccomp.security.') && k != 'app.kubernetes.io/managed-by' && k != 'job-name' && k != 'controller-uid')"
              onNamespaceDelete:
                default: Orphan
                description: What a namespace's teardown does to the data of its Snapshots.
                enum:
                - Orphan
                - Delete
                type: string
              parameters:
                description: "Parameters of a Kopia repository. Absent: they are left as they are."
                nullable: true
                properties:
                  blobRetention:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  epoch:
                    description: How fast indexes are closed and compacted.
                    nullable: true
                    properties:
                      advanceOnCount:
                        type: integer
                      advanceOnSizeMiB:
                        type: integer
                      checkpointFrequency:
                        type: integer
                      deleteParallelism:
                        type: integer
                      minDuration:
                        description: How old it has to be before it may end, such as `6h`. Kopia's default is 24h.
                        maxLength: 32
                        nullable: true
                        type: string
                      refreshFrequency:
                        type: string
                    type: object
                    x-kubernetes-validations:
                    - message: "spec.parameters.epoch.refreshFrequency is not supported by this release: remove the field, and set minDuration"
                      rule: "!has(self.refreshFrequency)"
                    - message: "spec.parameters.epoch.advanceOnCount is not supported by this release: remove the field, and set minDuration"
                      rule: "!has(self.advanceOnCount)"
                    - message: "spec.parameters.epoch.advanceOnSizeMiB is not supported by this release: remove the field, and set minDuration"
                      rule: "!has(self.advanceOnSizeMiB)"
                    - message: "spec.parameters.epoch.checkpointFrequency is not supported by this release: remove the field, and set minDuration"
                      rule: "!has(self.checkpointFrequency)"
                    - message: "spec.parameters.epoch.deleteParallelism is not supported by this release: remove the field, and set minDuration"
                      rule: "!has(self.deleteParallelism)"
                    - message: spec.parameters.epoch.minDuration is a duration such as 6h or 90m, at least 1h
                      rule: "!has(self.minDuration) || (self.minDuration.matches('^([0-9]+(h|m|s))+$') && duration(self.minDuration) >= duration('1h'))"
                type: object
                x-kubernetes-validations:
                - message: "spec.parameters.blobRetention is not supported by this release: remove the field"
                  rule: "!has(self.blobRetention)"
              scheduleDefaults:
                description: What schedules inherit where they say nothing themselves.
                nullable: true
                properties:
                  jitter:
                    description: A delay of at most this, fixed per slot (`90s`, `5m`, `2h`; at most 24h).
                    maxLength: 32
                    nullable: true
                    type: string
                  timezone:
                    description: IANA time zone.
                    maxLength: 64
                    nullable: true
                    type: string
                type: object
                x-kubernetes-validations:
                - message: spec.scheduleDefaults.jitter is a duration such as 90s, 5m or 1h30m, at most 24h
                  rule: "!has(self.jitter) || (self.jitter.matches('^([0-9]+(s|m|h))+$') && duration(self.jitter) <= duration('24h'))"
              seed:
                type: object
                x-kubernetes-preserve-unknown-fields: true
              server:
                type: object
                x-kubernetes-preserve-unknown-fields: true
              suspend:
                default: false
                description: Stops connecting and every deletion from this repository.
                type: boolean
            required:
            - allowedNamespaces
            - backend
            - encryption
            type: object
            x-kubernetes-validations:
            - message: "spec.server is not supported by this release: remove the field"
              rule: "!has(self.server)"
            - message: "spec.bootstrap is not supported by this release: remove the field"
              rule: "!has(self.bootstrap)"
            - message: "spec.concurrency is not supported by this release: remove the field"
              rule: "!has(self.concurrency)"
            - message: "spec.seed is not supported by this release: remove the field"
              rule: "!has(self.seed)"
            - message: "spec.moverDefaults.cache is for engine Kopia, movers of engine Restic keep nothing: remove it"
              rule: >-
                self.engine == 'Kopia' || !has(self.moverDefaults) ||
                !has(self.moverDefaults.cache)
            - message: "spec.maintenance.takeoverPolicy is for engine Kopia: repositories of engine Restic have no record of who maintains them; remove it"
              rule: >-
                self.engine == 'Kopia' || !has(self.maintenance) ||
                !has(self.maintenance.takeoverPolicy)
            - message: "spec.create: encryption, splitter, hash and ecc are for a Kopia repository: a Restic repository has no choice of them; remove the fields"
              rule: >-
                self.engine == 'Kopia' || !has(self.create) || (!has(self.create.encryption) &&
                !has(self.create.splitter) && !has(self.create.hash) && !has(self.create.ecc))
            - message: "spec.parameters is for a Kopia repository: a Restic repository has none of them; remove the field"
              rule: self.engine == 'Kopia' || !has(self.parameters)
            - message: "spec.mode: ReadOnly is not supported by this release: remove the field"
              rule: self.mode == 'ReadWrite'
            - message: "spec.backend.s3.prefix ends with '/' with engine Kopia, or is empty: without it every object whose name begins alike is taken for this repository's, and its maintenance can delete it; add the '/', and copy what is there already below the new prefix"
              rule: >-
                self.engine != 'Kopia' || !has(self.backend.s3) || !has(self.backend.s3.prefix)
                || self.backend.s3.prefix == '' || self.backend.s3.prefix.endsWith('/')
          status:
            description: State of a repository, for people and for the operator after a restart.
            nullable: true
            properties:
              allowedNamespaceCount:
                description: Namespaces that may use a ClusterRepository.
                minimum: 0.0
                nullable: true
                type: integer
              backend:
                description: Name of the backend in use.
                nullable: true
                type: string
              catalog:
                description: What the last scan of the repository saw.
                nullable: true
                properties:
                  discoveredBackupCount:
                    description: >-
                      Snapshot objects with origin `discovered` of this repository after the last
                      scan.
                    format: int64
                    nullable: true
                    type: integer
                  failures:
                    description: Void scans in a row.
                    minimum: 0.0
                    type: integer
                  keptMaps:
                    description: "The ConfigMaps in which what was let go of this repository is remembered: one that is missing was removed."
                    items:
                      type: string
                    type: array
                  lastError:
                    description: Why the last scan is void, or which of its rows could not be written.
                    nullable: true
                    type: string
                  lastRefreshAt:
                    description: When the repository was last listed whole.
                    format: date-time
                    nullable: true
                    type: string
                  lookedAt:
                    description: When the newest whole listing began.
                    format: date-time
                    nullable: true
                    type: string
                  notShownCount:
                    description: >-
                      Snapshots that belong to no object and are not shown, because of
                      `spec.catalog.retain`.
                    format: int64
                    nullable: true
                    type: integer
                  progress:
                    description: How far the scan under way is with its rows.
                    nullable: true
                    properties:
                      done:
                        description: Rows created, completed or removed so far.
                        format: int64
                        type: integer
                      of:
                        description: Of how many.
                        format: int64
                        type: integer
                    required:
                    - done
                    - of
                    type: object
                  scanDue:
                    description: A scan that is due, recorded before the data it is to find lost its objects.
                    nullable: true
                    properties:
                      at:
                        description: When to look for it.
                        format: date-time
                        type: string
                      since:
                        description: Since when there is something to find.
                        format: date-time
                        type: string
                    required:
                    - at
                    - since
                    type: object
                  scanRequestAttemptAt:
                    description: When the last scan ended, whole or void.
                    format: date-time
                    nullable: true
                    type: string
                  scanRequestHonored:
                    description: >-
                      The request (annotation `catalog-scan-requested-at`) that was answered last,
                      compared for equality.
                    nullable: true
                    type: string
                  secondLookAt:
                    description: >-
                      When the repository is listed for the second look after a delete Job
                      (`docs/design.md` 3.6).
                    format: date-time
                    nullable: true
                    type: string
                  unplacedCount:
                    description: |-
                      Snapshots that belong to no object and are not shown, because their namespace does not exist or may not use the
                      repository.
                    format: int64
                    nullable: true
                    type: integer
                type: object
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
              connection:
                description: Connection attempts in a row that failed, and when the next one is due.
                nullable: true
                properties:
                  deadlineSeconds:
                    description: "Seconds that the next attempt may take: more after each one that was cut off. Absent: 120."
                    format: int64
                    nullable: true
                    type: integer
                  failures:
                    default: 0
                    description: Failures in a row.
                    minimum: 0.0
                    type: integer
                  inputs:
                    description: >-
                      Hash of what the last connection was made with (engine, backend, password
                      Secret and its version).
                    nullable: true
                    type: string
                  nextAttemptAt:
                    description: When the next attempt is due.
                    format: date-time
                    nullable: true
                    type: string
                type: object
              deletionProtection:
                description: Latch and acknowledgement of the breaker.
                nullable: true
                properties:
                  acknowledgement:
                    description: The acknowledgement as it was first seen.
                    nullable: true
                    properties:
                      effective:
                        description: "What it covers: deletion times up to and including this one."
                        format: date-time
                        type: string
                      seenAt:
                        description: When it was first seen.
                        format: date-time
                        type: string
                      value:
                        description: The annotation's value, to the letter.
                        type: string
                    required:
                    - effective
                    - seenAt
                    - value
                    type: object
                  heldThrough:
                    description: Newest deletion time judged held; cleared when no such member is pending.
                    format: date-time
                    nullable: true
                    type: string
                  invalidAcknowledgement:
                    description: "The value of the annotation that was last refused, as unreadable or too far ahead: told once, and refused for good."
                    nullable: true
                    type: string
                  jobs:
                    description: "How the delete Jobs of this object went lately; absent: well."
                    nullable: true
                    properties:
                      counted:
                        description: UID of the Job whose failure was counted last, so that none is counted twice.
                        nullable: true
                        type: string
                      failures:
                        default: 0
                        description: Failures in a row.
                        minimum: 0.0
                        type: integer
                      mostMembers:
                        description: Most Snapshots of the next delete Job, where larger ones left no result.
                        minimum: 0.0
                        nullable: true
                        type: integer
                      nextAttemptAt:
                        description: No delete Job before this moment.
                        format: date-time
                        nullable: true
                        type: string
                      unanswered:
                        description: >-
                          Delete Jobs in a row whose mover ran and left no result, at the present size of
                          a batch.
                        minimum: 0.0
                        nullable: true
                        type: integer
                    type: object
                  reappeared:
                    description: "Snapshots that were confirmed deleted and are in the repository again; absent: none."
                    nullable: true
                    properties:
                      attempts:
                        description: Failed tries in a row to delete them again.
                        minimum: 0.0
                        nullable: true
                        type: integer
                      count:
                        description: How many.
                        minimum: 0.0
                        type: integer
                      foundAt:
                        description: When they were found.
                        format: date-time
                        type: string
                      held:
                        default: false
                        description: They are held until a person acknowledges their deletion.
                        type: boolean
                      nextAttemptAt:
                        description: When the next try is due.
                        format: date-time
                        nullable: true
                        type: string
                    required:
                    - count
                    - foundAt
                    type: object
                type: object
              health:
                description: How probes went lately.
                nullable: true
                properties:
                  consecutiveProbeFailures:
                    default: 0
                    description: Probes in a row that did not reach the repository.
                    minimum: 0.0
                    type: integer
                  firstFailureAt:
                    description: When the first of them failed.
                    format: date-time
                    nullable: true
                    type: string
                  lastProbeAt:
                    description: When the last answer came, good or bad.
                    format: date-time
                    nullable: true
                    type: string
                  reverifyHonored:
                    description: The value of the annotation `reverify-requested-at` that was answered last.
                    nullable: true
                    type: string
                type: object
              observedGeneration:
                description: Generation that this status describes.
                format: int64
                nullable: true
                type: integer
              phase:
                description: Phase of a repository.
                enum:
                - Pending
                - Initializing
                - Ready
                - Degraded
                - Failed
                nullable: true
                type: string
              resolvedCredentialVersion:
                description: resourceVersion of the password Secret that was last tried.
                nullable: true
                type: string
              storageStats:
                description: What the repository held when last looked at.
                nullable: true
                properties:
                  lastObservedAt:
                    description: When.
                    format: date-time
                    nullable: true
                    type: string
                  snapshotCount:
                    description: Snapshots in the repository.
                    format: int64
                    nullable: true
                    type: integer
                  totalSize:
                    description: Bytes as the sources count them.
                    format: int64
                    nullable: true
                    type: integer
                type: object
              uniqueId:
                description: >-
                  Unique id of the physical repository as read when connecting; once written it
                  never changes by itself.
                nullable: true
                type: string
            type: object
        required:
        - spec
        title: ClusterRepository
        type: object
    served: true
    storage: true
    subresources:
      status: {}
{{- end }}
