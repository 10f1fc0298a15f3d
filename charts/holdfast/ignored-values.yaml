# Values of Kopiur's chart that are accepted but have no effect. NOTES.txt lists the ones a user sets.
# Must match the "No effect" entries of values.schema.json, which templates cannot read.
extraArgs: use extraEnv.
fullnameOverride: object names are fixed.
image.controller: use image.operator.
image.digest: use image.operator.
image.registry: use image.operator and image.mover.
image.repository: use image.operator.
image.tag: use image.operator.
image.webhook: Holdfast has no separate webhook pod.
installCRDs: use crds.enabled.
installScope: the operator always has cluster-wide permissions and manages every namespace.
leaderElection.enabled: leader election is always on.
leaderElection.flowSchema: the chart installs no FlowSchema.
leaderElection.timings: use leaseDurationSeconds, renewDeadlineSeconds and retryPeriodSeconds under leaderElection.
livenessProbe: the probes are fixed.
metrics.port: metrics are served on port 8081.
metrics.prometheusRule.enabled: use monitoring.prometheusRule.enabled.
metrics.serviceMonitor.enabled: use monitoring.serviceMonitor.enabled.
mover.image: use image.mover.
nameOverride: object names are fixed.
observability.otlp: Holdfast does not export OpenTelemetry data.
podDisruptionBudget.minAvailable: the budget always allows one unavailable pod.
rbac.browseRole: browsing backups needs no separate role.
readinessProbe: the probes are fixed.
secretProjection.enabled: use features.credentialProjection.enabled.
serviceAccount.automount: the operator always needs its token, and movers never get one for the Kubernetes API.
ui: the web console needs no server in the cluster; run kubectl holdfast ui.
webhook.affinity: Holdfast has no separate webhook pod.
webhook.certManager.enabled: use webhook.tls.mode.
webhook.enabled: the CRDs validate backup resources.
webhook.failurePolicy: the quota webhook uses quota.failurePolicy.
webhook.image: Holdfast has no separate webhook pod.
webhook.nodeSelector: Holdfast has no separate webhook pod.
webhook.podAnnotations: Holdfast has no separate webhook pod.
webhook.podDisruptionBudget: Holdfast has no separate webhook pod.
webhook.podLabels: Holdfast has no separate webhook pod.
webhook.podSecurityContext: Holdfast has no separate webhook pod.
webhook.priorityClassName: Holdfast has no separate webhook pod.
webhook.replicaCount: Holdfast has no separate webhook pod.
webhook.resources: Holdfast has no separate webhook pod.
webhook.securityContext: Holdfast has no separate webhook pod.
webhook.serviceMonitor: Holdfast has no separate webhook pod.
webhook.timeoutSeconds: the quota webhook has a fixed timeout.
webhook.tls.secretName: the serving certificate has a fixed Secret name.
webhook.tolerations: Holdfast has no separate webhook pod.
webhook.topologySpreadConstraints: Holdfast has no separate webhook pod.
workerThreads: the operator chooses its thread count.
