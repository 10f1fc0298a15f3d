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
  name: snapshotschedules.kopiur.home-operations.com
spec:
  group: kopiur.home-operations.com
  names:
    kind: SnapshotSchedule
    plural: snapshotschedules
    shortNames:
    - kopiasched
    singular: snapshotschedule
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.policyRef.name
      name: Config
      type: string
    - jsonPath: .spec.schedule.cron
      name: Schedule
      type: string
    - jsonPath: .status.conditions[?(@.type=='Ready')].status
      name: Ready
      type: string
    - jsonPath: .status.nextSchedule.at
      name: Next
      type: string
    - jsonPath: .spec.schedule.suspend
      name: Suspended
      type: boolean
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Auto-generated derived type for SnapshotScheduleSpec via `CustomResource`
        properties:
          spec:
            description: Takes snapshots of a policy, or of several, at times.
            properties:
              deletion:
                description: What deleting the schedule does to the data of its Snapshots.
                nullable: true
                properties:
                  onScheduleDelete:
                    default: Retain
                    description: "Retain: the data is kept. Delete: it may be deleted, through the breaker."
                    enum:
                    - Retain
                    - Delete
                    type: string
                type: object
              failedJobsHistoryLimit:
                description: "How many failed runs are kept; the oldest go first. Absent: 10. 0 keeps none."
                minimum: 0.0
                nullable: true
                type: integer
              policyRef:
                description: The policy. Exactly one of this and `policySelector`.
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
              policySelector:
                description: >-
                  Every policy of this namespace with these labels; suspended ones are left out.
                  At most 100.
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
                          spec.policySelector.matchExpressions[].values is for operators In and NotIn,
                          which need it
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
              schedule:
                description: When.
                properties:
                  concurrencyPolicy:
                    default: Forbid
                    description: What happens when a run is due while another is under way.
                    enum:
                    - Forbid
                    - Allow
                    - Replace
                    type: string
                  cron:
                    description: Five fields; `H` stands for a value derived from the schedule's UID.
                    maxLength: 128
                    minLength: 1
                    type: string
                  jitter:
                    description: |-
                      A delay of at most this, fixed per slot (`90s`, `5m`, `2h`; at most 24h). Default: the repository's
                      `scheduleDefaults.jitter`.
                    maxLength: 32
                    nullable: true
                    type: string
                  runOnCreate:
                    default: false
                    description: One run as soon as the schedule is created.
                    type: boolean
                  startingDeadlineSeconds:
                    description: "A slot older than this many seconds is skipped. Absent: a missed slot runs once, late."
                    format: int64
                    minimum: 0.0
                    nullable: true
                    type: integer
                  suspend:
                    default: false
                    description: No new runs.
                    type: boolean
                  timezone:
                    description: "IANA time zone. Default: the repository's `scheduleDefaults.timezone`, else UTC."
                    maxLength: 64
                    nullable: true
                    type: string
                required:
                - cron
                type: object
                x-kubernetes-validations:
                - message: "spec.schedule.cron needs five fields: minute hour day month weekday"
                  rule: self.cron.matches('^\\S+( +\\S+){4}$')
                - message: spec.schedule.jitter is a duration such as 90s, 5m or 1h30m, at most 24h
                  rule: "!has(self.jitter) || (self.jitter.matches('^([0-9]+(s|m|h))+$') && duration(self.jitter) <= duration('24h'))"
            required:
            - schedule
            type: object
            x-kubernetes-validations:
            - message: spec needs exactly one of policyRef and policySelector
              rule: has(self.policyRef) != has(self.policySelector)
          status:
            description: State of a schedule.
            nullable: true
            properties:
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
              consecutiveFailures:
                default: 0
                description: Failed runs in a row.
                minimum: 0.0
                type: integer
              lastSchedule:
                description: The slot that ran last.
                nullable: true
                properties:
                  at:
                    description: When, jitter included.
                    format: date-time
                    type: string
                  cron:
                    description: Cron pattern that was used.
                    nullable: true
                    type: string
                  jitter:
                    description: Jitter window that was used.
                    nullable: true
                    type: string
                  snapshotRef:
                    description: The Snapshot made for it.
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
                  timezone:
                    description: Time zone that was used.
                    nullable: true
                    type: string
                required:
                - at
                type: object
              lastSuccessfulSchedule:
                description: The slot that succeeded last.
                nullable: true
                properties:
                  at:
                    description: When, jitter included.
                    format: date-time
                    type: string
                  cron:
                    description: Cron pattern that was used.
                    nullable: true
                    type: string
                  jitter:
                    description: Jitter window that was used.
                    nullable: true
                    type: string
                  snapshotRef:
                    description: The Snapshot made for it.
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
                  timezone:
                    description: Time zone that was used.
                    nullable: true
                    type: string
                required:
                - at
                type: object
              nextSchedule:
                description: The slot that is due next.
                nullable: true
                properties:
                  at:
                    description: When, jitter included.
                    format: date-time
                    type: string
                  cron:
                    description: Cron pattern that was used.
                    nullable: true
                    type: string
                  jitter:
                    description: Jitter window that was used.
                    nullable: true
                    type: string
                  snapshotRef:
                    description: The Snapshot made for it.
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
                  timezone:
                    description: Time zone that was used.
                    nullable: true
                    type: string
                required:
                - at
                type: object
              observedGeneration:
                description: Generation that this status describes.
                format: int64
                nullable: true
                type: integer
            type: object
        required:
        - spec
        title: SnapshotSchedule
        type: object
    served: true
    storage: true
    subresources:
      status: {}
{{- end }}
