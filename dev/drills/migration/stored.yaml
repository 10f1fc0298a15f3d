# Objects as Kopiur leaves them in etcd: with the defaults of its CRDs, its finalizers and its status fields.
apiVersion: kopiur.home-operations.com/v1alpha1
kind: ClusterRepository
metadata: {name: nas}
spec:
  allowedNamespaces: {all: true}
  backend:
    s3:
      bucket: backups
      endpoint: s3.default.svc:9000
      tls: {disableTls: true}
      auth: {secretRef: {name: nas, namespace: kopiur-system}}
  encryption: {passwordSecretRef: {name: nas, namespace: kopiur-system, key: KOPIA_PASSWORD}}
  credentialProjection: {allowed: true}
  catalog: {refreshInterval: 1h, retain: {perIdentity: 50}}
  health: {indexBlobWarnThreshold: 1000, probe: {enabled: true, interval: 30m, failureThreshold: 3, onFailure: Degrade}}
  moverDefaults: {securityContext: {runAsUser: 1000, runAsGroup: 1000}, podSecurityContext: {fsGroup: 1000}}
  mode: ReadWrite
  onNamespaceDelete: Orphan
status:
  phase: Ready
  backend: S3
  uniqueId: "$UNIQUE_ID"
  resolvedCredentialVersion: "17"
  storageStats: {snapshotCount: 3, totalSize: 2.8 MiB, totalSizeBytes: 2932000, indexBlobCount: 5}
  catalog: {discoveredBackupCount: 0, foreignSnapshotCount: 0, lastRefreshAt: "2026-01-05T03:00:00+00:00"}
  health: {lastProbeAt: "2026-01-05T03:00:00+00:00", lastHealthyAt: "2026-01-05T03:00:00+00:00"}
  observedGeneration: 1
  conditions: [{type: Ready, status: "True", reason: Bootstrapped, message: "", lastTransitionTime: "2026-01-05T03:00:00+00:00"}]
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: Maintenance
metadata:
  name: nas
  namespace: kopiur-system
  labels: {app.kubernetes.io/managed-by: kopiur}
  ownerReferences: [{apiVersion: kopiur.home-operations.com/v1alpha1, kind: ClusterRepository, name: nas, controller: true}]
spec:
  repository: {kind: ClusterRepository, name: nas}
  schedule: {quick: {cron: "0 */6 * * *", jitter: 30m}, full: {cron: "0 3 * * *", jitter: 1h}}
  ownership: {owner: kopiur/clusterrepository/nas, takeoverPolicy: Never}
status:
  ownership: {owner: kopiur/clusterrepository/nas, claimedAt: "2026-01-05T03:00:00+00:00"}
  full: {lastRunAt: "2026-01-05T03:00:00+00:00", lastContentReclaimedBytes: 0}
  manualRun: {requestedAt: "2026-01-05T03:00:00+00:00", mode: full, phase: Succeeded, completedAt: "2026-01-05T03:00:00+00:00"}
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: SnapshotPolicy
metadata: {name: photos, namespace: media, finalizers: [kopiur.home-operations.com/policy-cleanup]}
spec:
  repository: {kind: ClusterRepository, name: nas}
  credentialProjection: {enabled: true}
  sources: [{pvc: {name: photos}, readOnly: true, sourcePathStrategy: PvcName}]
  copyMethod: Snapshot
  groupBy: VolumeGroupSnapshot
  defaultDeletionPolicy: Delete
  retention: {keepLatest: 4}
status:
  resolved:
    identity: {username: photos, hostname: media, sourcePath: /pvc/photos}
    sources: [{pvc: media/photos, sourcePath: /pvc/photos}]
  retention: {activeSnapshotCount: 3}
  adoption: {scanRequestedAt: "2026-01-05T03:00:00+00:00", totalAdopted: 0}
  lastSuccessfulSnapshot: "2026-01-05T03:00:00+00:00"
  observedGeneration: 1
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: SnapshotSchedule
metadata: {name: photos, namespace: media}
spec:
  policyRef: {name: photos}
  schedule: {cron: "H 3 29 2 *", runOnCreate: true, concurrencyPolicy: Forbid}
  failedJobsHistoryLimit: 10
status:
  lastSchedule: {at: "2026-01-05T03:00:00+00:00", snapshotRef: {name: photos-20260105030000}}
  nextSchedule: {at: "2096-02-29T03:17:00+00:00", timezone: UTC}
  observedGeneration: 1
---
apiVersion: kopiur.home-operations.com/v1alpha1
kind: Restore
metadata: {name: photos, namespace: media}
spec:
  source: {fromPolicy: {name: photos, offset: 0}}
  target: {populator: {}}
  credentialProjection: {enabled: true}
  policy: {onMissingSnapshot: Continue}
status:
  phase: Completed
  sourceKind: FromPolicy
  resolved: {resolution: NoSnapshot, identity: {username: photos, hostname: media}}
  target: {pvcRef: {name: photos, namespace: media}}
  observedGeneration: 1
  conditions: [{type: Ready, status: "True", reason: RestoreSucceeded, message: "", lastTransitionTime: "2026-01-05T03:00:00+00:00"}]
