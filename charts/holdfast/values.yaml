# Default values. README.md describes each value; values.schema.json rejects unknown keys.

image:
  operator: ""
  mover: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

openshift: false

proxy:
  httpsProxy: ""
  httpProxy: ""
  noProxy: ""

replicaCount: 2
reconcileConcurrency: 0
streamingLists: false

leaderElection:
  leaseDurationSeconds: 15
  renewDeadlineSeconds: 10
  retryPeriodSeconds: 2

maxConcurrentJobs: 0
maxConcurrentDeleteJobs: 0

deletions:
  paused: false
  recoveryWindow: 168h
  audit: true

trustedLeaseNamespaces: [kopiur-system, holdfast-system]

admissionPolicies:
  enabled: true

logging:
  level: info
  format: text

crds:
  enabled: true
  keep: true

backup:
  enabled: true

quota:
  enabled: true
  accounting: true
  enforcement: false
  failurePolicy: Fail
  touchPlans: true
  floorDays: 7
  strategies: []

webhook:
  tls:
    mode: self
  certManager:
    issuerRef:
      name: ""
      kind: Issuer
      group: cert-manager.io

rbac:
  secrets: []
  pluginUsers:
    - apiGroup: rbac.authorization.k8s.io
      kind: Group
      name: system:authenticated

features:
  centralMovers:
    enabled: false
    maxJobsPerNamespace: 4
  kopiaUi:
    enabled: false
  credentialProjection:
    enabled: false
  hooks:
    enabled: false
    namespaces: []
  workloadIdentity:
    serviceAccountNames: []

autoProtect:
  repository: ""
  namespaceSelector: null
  schedule: H 2 * * *
  retention: {}
  gracePeriod: 1h

notifications:
  secretName: ""

monitoring:
  anonymousMetrics: false
  dashboards:
    enabled: false
    namespace: ""
    labels:
      grafana_dashboard: "1"
    label: ""
    labelValue: ""
    folder: ""
    folderAnnotation: grafana_folder
    grafanaOperator:
      enabled: false
      allowCrossNamespaceImport: true
      matchLabels: {}
      folder: ""
  prometheusRule:
    enabled: false
    labels: {}
    runbooks: ""
    backupStaleAfterSeconds: 0
  serviceMonitor:
    enabled: false
    labels: {}
    interval: 30s
    scrapeTimeout: ""
    relabelings: []
    metricRelabelings: []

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
topologySpreadConstraints: []
extraVolumes: []
extraVolumeMounts: []
