{{- /* Made by `cargo xtask generate`. Do not edit. */}}
{{- if .Values.quota.platformCRDs.install }}
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
  {{- if .Values.crds.keep }}
  annotations:
    helm.sh/resource-policy: keep
  {{- end }}
  name: backupjobs.backups.cozystack.io
spec:
  group: backups.cozystack.io
  names:
    kind: BackupJob
    plural: backupjobs
    singular: backupjob
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.phase
      name: Phase
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Auto-generated derived type for BackupJobSpec via `CustomResource`
        properties:
          spec:
            description: A request for one backup of one application.
            properties:
              applicationRef:
                description: "What is backed up. Mutable: the gate looks at changes too."
                properties:
                  apiGroup:
                    description: API group. Of an application, absent means `apps.cozystack.io`.
                    nullable: true
                    type: string
                  kind:
                    description: Kind.
                    type: string
                  name:
                    description: Name.
                    type: string
                required:
                - kind
                - name
                type: object
              backupClassName:
                description: Which BackupClass says how. Immutable.
                minLength: 1
                type: string
              planRef:
                description: The Plan that made it.
                nullable: true
                properties:
                  name:
                    default: ""
                    description: Name; the platform allows an empty one.
                    type: string
                type: object
            required:
            - applicationRef
            - backupClassName
            type: object
            x-kubernetes-validations:
            - message: backupClassName is immutable
              rule: self.backupClassName == oldSelf.backupClassName
          status:
            description: State of a BackupJob.
            nullable: true
            properties:
              backupRef:
                description: The Backup that records its result.
                nullable: true
                properties:
                  name:
                    default: ""
                    description: Name; the platform allows an empty one.
                    type: string
                type: object
              completedAt:
                description: When it ended.
                format: date-time
                nullable: true
                type: string
              conditions:
                description: "`Ready`, with reasons such as `BackupClassNotFound`."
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
              message:
                description: Why it failed.
                nullable: true
                type: string
              phase:
                description: "Absent and empty are the same: no controller has taken it up, and maybe none ever will."
                nullable: true
                type: string
              startedAt:
                description: When the run began.
                format: date-time
                nullable: true
                type: string
            type: object
        required:
        - spec
        title: BackupJob
        type: object
    selectableFields:
    - jsonPath: .spec.applicationRef.apiGroup
    - jsonPath: .spec.applicationRef.kind
    - jsonPath: .spec.applicationRef.name
    served: true
    storage: true
    subresources:
      status: {}
{{- end }}
