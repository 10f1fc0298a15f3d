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
  name: backupclasses.backups.cozystack.io
spec:
  group: backups.cozystack.io
  names:
    kind: BackupClass
    plural: backupclasses
    singular: backupclass
  scope: Cluster
  versions:
  - name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Auto-generated derived type for BackupClassSpec via `CustomResource`
        properties:
          spec:
            description: Maps kinds of applications to strategies. Cluster-scoped.
            properties:
              strategies:
                default: []
                description: The first entry that matches an application counts.
                items:
                  description: One entry of a BackupClass.
                  properties:
                    application:
                      description: For which applications.
                      properties:
                        apiGroup:
                          description: API group; absent means `apps.cozystack.io`.
                          nullable: true
                          type: string
                        kind:
                          description: Kind.
                          type: string
                      required:
                      - kind
                      type: object
                    parameters:
                      additionalProperties:
                        type: string
                      description: What the strategy's templates read.
                      type: object
                    strategyRef:
                      description: The strategy. A foreign group is left to whoever serves it.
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
                  required:
                  - application
                  - strategyRef
                  type: object
                type: array
            type: object
          status:
            description: State of a BackupClass.
            nullable: true
            properties:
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
            type: object
        required:
        - spec
        title: BackupClass
        type: object
    served: true
    storage: true
    subresources:
      status: {}
{{- end }}
