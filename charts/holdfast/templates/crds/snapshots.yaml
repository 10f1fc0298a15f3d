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
  name: snapshots.kopiur.home-operations.com
spec:
  group: kopiur.home-operations.com
  names:
    kind: Snapshot
    plural: snapshots
    shortNames:
    - kopiasnap
    singular: snapshot
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.origin
      name: Origin
      type: string
    - jsonPath: .status.snapshot.kopiaSnapshotID
      name: Snapshot
      type: string
    - jsonPath: .status.stats.sizeBytes
      name: Size
      priority: 1
      type: integer
    - jsonPath: .status.conditions[?(@.type=='DeletionHeld')].status
      name: Held
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Auto-generated derived type for SnapshotSpec via `CustomResource`
        properties:
          spec:
            description: One backup.
            properties:
              deletionPolicy:
                description: What happens to the data when the object that records it is deleted.
                enum:
                - Delete
                - Retain
                - Orphan
                nullable: true
                type: string
              description:
                description: What is recorded with it in the repository, for people.
                maxLength: 1024
                nullable: true
                type: string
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
              onScheduleDelete:
                description: >-
                  What happens to a schedule's Snapshots when the schedule goes (`docs/design.md`
                  3.3, rule 6).
                enum:
                - Retain
                - Delete
                nullable: true
                type: string
              pin:
                description: |-
                  Retention never prunes it, and its record in the repository says that it is to be kept. Deleting the object still
                  deletes its data.
                type: boolean
              policyRef:
                description: The policy that says what to back up; absent on discovered rows.
                nullable: true
                properties:
                  name:
                    description: Its name.
                    maxLength: 253
                    minLength: 1
                    type: string
                  namespace:
                    description: "Its namespace: the object's own, which is the default."
                    maxLength: 63
                    nullable: true
                    type: string
                required:
                - name
                type: object
              repository:
                type: object
                x-kubernetes-preserve-unknown-fields: true
              tags:
                additionalProperties:
                  maxLength: 256
                  type: string
                description: "Tags to write into the repository: at most 10."
                maxProperties: 10
                type: object
            type: object
            x-kubernetes-validations:
            - message: "spec.repository is not supported by this release: remove the field: the policy names the repository"
              rule: "!has(self.repository)"
            - message: "spec.tags: at most 10, keys of 1 to 63 bytes without ':' or '=' that do not begin with kopiur or holdfast, values of at most 256 bytes"
              rule: "!has(self.tags) || (size(self.tags) <= 10 && self.tags.all(k, size(k) > 0 && size(k) <= 63 && !k.contains(':') && !k.contains('=') && !k.startsWith('kopiur') && !k.startsWith('holdfast') && size(self.tags[k]) <= 256))"
          status:
            description: State of a backup.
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
              deletion:
                description: How its deletion goes.
                nullable: true
                properties:
                  attempts:
                    default: 0
                    description: Failed attempts.
                    minimum: 0.0
                    type: integer
                  job:
                    description: The batch Job that claimed this member.
                    nullable: true
                    type: string
                  lastError:
                    description: What the last one said.
                    nullable: true
                    type: string
                  nextAttemptAt:
                    description: When the next one may be.
                    format: date-time
                    nullable: true
                    type: string
                  outcome:
                    description: What that Job reported for this member.
                    nullable: true
                    type: string
                  restampedAt:
                    description: |-
                      The time of a stamp that was written to the already deleting Snapshot, after an upgrade: equal to the annotation
                      `pruned-at`, that stamp counts however old the deletion is.
                    format: date-time
                    nullable: true
                    type: string
                type: object
              failure:
                description: Why the run failed.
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
              interrupted:
                description: A run that could not reach the repository, until it is made again.
                nullable: true
                properties:
                  attempts:
                    description: Runs that ended so, in a row.
                    minimum: 0.0
                    type: integer
                  jobUid:
                    description: UID of its Job, which says nothing more.
                    type: string
                  nextAttemptAt:
                    description: When the next one may begin.
                    format: date-time
                    type: string
                required:
                - attempts
                - jobUid
                - nextAttemptAt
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
              observedGeneration:
                description: Generation that this status describes.
                format: int64
                nullable: true
                type: integer
              origin:
                description: Where a Snapshot comes from.
                enum:
                - scheduled
                - manual
                - discovered
                - adopted
                - replicated
                nullable: true
                type: string
              phase:
                description: Phase of a Snapshot.
                enum:
                - Pending
                - Running
                - Succeeded
                - Failed
                - Deleting
                - Discovered
                - Unchanged
                nullable: true
                type: string
              pin:
                description: How it is pinned.
                nullable: true
                properties:
                  attempts:
                    default: 0
                    description: Failed attempts.
                    minimum: 0.0
                    type: integer
                  job:
                    description: The Job that pins or unpins it, until its result is recorded.
                    nullable: true
                    type: string
                  lastError:
                    description: What the last one said.
                    nullable: true
                    type: string
                  nextAttemptAt:
                    description: When the next one may be.
                    format: date-time
                    nullable: true
                    type: string
                  ours:
                    default: false
                    description: >-
                      We pinned it, whoever else did. Only then is it unpinned when `spec.pin` is
                      taken back.
                    type: boolean
                  readAt:
                    description: When the repository's record was read.
                    format: date-time
                    nullable: true
                    type: string
                  resultLostAt:
                    description: |-
                      A Job that may have written failed then: its snapshot may have another id in the repository than is recorded, until
                      that is read again. Nothing is pruned in its favour until then.
                    format: date-time
                    nullable: true
                    type: string
                type: object
              pinned:
                description: >-
                  Its record in the repository says that it is to be kept, whoever said so there.
                  Retention never prunes it then.
                nullable: true
                type: boolean
              resolved:
                description: What the run was pinned to when it began.
                nullable: true
                properties:
                  description:
                    description: >-
                      What is recorded with it for people; once it is, `status.snapshot.description`
                      says so.
                    nullable: true
                    type: string
                  identity:
                    description: >-
                      Under which identity it is recorded; once it is, `status.snapshot.identity`
                      says so.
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
                  sources:
                    description: The sources.
                    items:
                      description: One source of a run.
                      properties:
                        pvc:
                          description: The claim.
                          type: string
                        sourcePath:
                          description: Its path in the repository.
                          type: string
                      required:
                      - pvc
                      - sourcePath
                      type: object
                    type: array
                  uniqueId:
                    description: Unique id of the physical repository.
                    nullable: true
                    type: string
                type: object
              snapshot:
                description: What the repository holds for it.
                nullable: true
                properties:
                  description:
                    description: What was recorded with it for people.
                    nullable: true
                    type: string
                  identity:
                    description: What it is of.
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
                    type: string
                required:
                - kopiaSnapshotID
                type: object
              stats:
                description: How much.
                nullable: true
                properties:
                  bytesNew:
                    description: Bytes the repository grew by, when the engine can tell.
                    format: int64
                    nullable: true
                    type: integer
                  filesFailed:
                    default: 0
                    description: >-
                      Files and directories that could not be read and are not in the snapshot, as
                      the policy's `errorHandling` allows.
                    format: int64
                    type: integer
                  filesModified:
                    default: 0
                    description: Files changed; with Kopia they count as not in the parent.
                    format: int64
                    type: integer
                  filesNew:
                    default: 0
                    description: Files not in the parent; with Kopia those changed too.
                    format: int64
                    type: integer
                  filesUnchanged:
                    default: 0
                    description: Files unchanged.
                    format: int64
                    type: integer
                  sizeBytes:
                    default: 0
                    description: Logical bytes of the source.
                    format: int64
                    type: integer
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
        title: Snapshot
        type: object
    served: true
    storage: true
    subresources:
      status: {}
{{- end }}
