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
  name: backups.backups.cozystack.io
spec:
  group: backups.cozystack.io
  names:
    kind: Backup
    plural: backups
    singular: backup
  scope: Namespaced
  versions:
  - name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Auto-generated derived type for BackupSpec via `CustomResource`
        properties:
          spec:
            description: |-
              The result of one run.

              **It has no status subresource**: a plain create or update stores the status, whoever may write Backups may write
              sizes, and a patch of `/status` is answered 404.
            properties:
              applicationRef:
                description: What was backed up.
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
              driverMetadata:
                additionalProperties:
                  type: string
                description: What the driver notes for its own restores.
                type: object
              planRef:
                description: The Plan behind the job.
                nullable: true
                properties:
                  name:
                    default: ""
                    description: Name; the platform allows an empty one.
                    type: string
                type: object
              strategyRef:
                description: What ran.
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
              takenAt:
                description: When. Required by the platform; a decision does not need it.
                format: date-time
                nullable: true
                type: string
            required:
            - applicationRef
            - strategyRef
            type: object
          status:
            description: State of a Backup, written by whoever created it.
            nullable: true
            properties:
              artifact:
                description: What lies in storage.
                nullable: true
                properties:
                  checksum:
                    description: Checksum.
                    nullable: true
                    type: string
                  sizeBytes:
                    description: "A claim: anyone who may write Backups may write it. Zero and absent both mean unknown."
                    format: int64
                    nullable: true
                    type: integer
                  uri:
                    description: Where; some drivers make one up.
                    type: string
                required:
                - uri
                type: object
              conditions:
                description: Conditions.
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
              phase:
                description: In practice `Ready` from the start. Whatever it says, bytes may exist.
                nullable: true
                type: string
              underlyingResources:
                description: What the driver needs for a restore.
                nullable: true
                type: object
                x-kubernetes-preserve-unknown-fields: true
            type: object
        required:
        - spec
        title: Backup
        type: object
    served: true
    storage: true
{{- end }}
