# Values of the chart. What each of them does is said in values.schema.json and, as a table, in README.md.
# A name that is not in the schema is refused.

image:
  operator: ""
  mover: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

replicaCount: 2

leaderElection:
  leaseDurationSeconds: 15
  renewDeadlineSeconds: 10
  retryPeriodSeconds: 2

maxConcurrentDeleteJobs: 0

deletions:
  paused: false

admissionPolicies:
  enabled: true

logging:
  level: info
  format: text

crds:
  enabled: true
  keep: true

quota:
  accounting: true
  enforcement: false
  failurePolicy: Fail
  touchPlans: true
  strategies: []
  platformCRDs:
    install: false

rbac:
  secrets: []

features:
  credentialProjection:
    enabled: false

monitoring:
  dashboards:
    enabled: false
    labels:
      grafana_dashboard: "1"
  prometheusRule:
    enabled: false
    labels: {}
    runbooks: ""
  serviceMonitor:
    enabled: false
    labels: {}
    interval: 30s

podDisruptionBudget:
  enabled: true

resources:
  requests:
    cpu: 50m
    memory: 96Mi
  limits:
    memory: 1Gi

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  seccompProfile:
    type: RuntimeDefault

securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop:
      - ALL

podAnnotations: {}
podLabels: {}
extraEnv: []
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}
