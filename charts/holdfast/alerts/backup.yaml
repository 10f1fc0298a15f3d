# Only the leader reports gauge values, so expressions take the maximum over replicas.
- name: holdfast-backup
  rules:
  - alert: SnapshotDeletionsHeld
    expr: max by (namespace, repo_kind, repo_name) (kopiur_snapshot_deletions_held) > 0
    for: 1m
    labels:
      severity: warning
    annotations:
      summary: '{{ $value }} deletions are held in {{ $labels.repo_kind }} {{ $labels.repo_name }}'
      description: Pending backup deletions reached the repository's threshold (MassDeletionBreaker). Their data
        is kept until a user approves the deletions or undeletes the Snapshots.
      runbook_url: docs/runbooks/deletions-held.md
  - alert: SnapshotExpiryHeld
    expr: max by (namespace, repo_kind, repo_name) (kopiur_bin_snapshots_held) > 0
    for: 1m
    labels:
      severity: warning
    annotations:
      summary: '{{ $value }} backups are held in the recycle bin of {{ $labels.repo_kind }} {{ $labels.repo_name }}'
      description: Emptying the recycle bin would lose too many days of history, or a backup that nothing replaces
        (ExpiryHeld). The data is kept until a user approves its expiry or undeletes it.
      runbook_url: docs/runbooks/expiry-held.md
  - alert: BackupHistoryAtRisk
    expr: max by (namespace, repo_kind, repo_name) (kopiur_bin_sources_at_risk) > 0
    for: 1m
    labels:
      severity: warning
    annotations:
      summary: '{{ $value }} sources are about to lose history in {{ $labels.repo_kind }} {{ $labels.repo_name }}'
      description: More than half of a source's days of history are in the recycle bin (HistoryAtRisk). Undelete the
        backups before they expire if their deletion was a mistake.
      runbook_url: docs/runbooks/expiry-held.md
  - alert: SnapshotDeletionsStuck
    expr: max by (namespace, repo_kind, repo_name) (kopiur_snapshot_deletions_pending_external) - max by (namespace, repo_kind, repo_name)
      (kopiur_snapshot_deletions_held) > 0
    for: 6h
    labels:
      severity: warning
    annotations:
      summary: '{{ $value }} deletions are stuck in {{ $labels.repo_kind }} {{ $labels.repo_name }}'
      description: Snapshot deletions are pending although they need no approval. See the DeletionBlocked condition
        of each Snapshot.
      runbook_url: docs/runbooks/deletions-stuck.md
  - alert: SnapshotDeletionBatchesFailing
    expr: sum(increase(kopiur_snapshot_delete_batch_jobs_total{outcome="failed"}[1h])) >= 3
    for: 0s
    labels:
      severity: warning
    annotations:
      summary: Snapshot delete Jobs are failing
      description: At least three delete Jobs failed within an hour. Deletions are retried with backoff, and each
        Snapshot keeps its finalizer until its data is confirmed deleted.
      runbook_url: docs/runbooks/deletions-stuck.md
  - alert: SnapshotReappeared
    expr: sum by (namespace, repo_kind, repo_name) (increase(kopiur_deleted_snapshots_reappeared_total[1h])) > 0
    for: 0s
    labels:
      severity: warning
    annotations:
      summary: Deleted backups are back in {{ $labels.repo_kind }} {{ $labels.repo_name }}
      description: Snapshots reappeared after their deletion was confirmed, and Holdfast keeps them. The storage may
        have been replaced with a copy or may be serving stale data.
      runbook_url: docs/runbooks/snapshot-reappeared.md
  - alert: ObjectLockExpiring
    expr: max by (namespace, repo_kind, repo_name) (kopiur_repository_protected_until_timestamp_seconds) - time()
      < max by (namespace, repo_kind, repo_name) (kopiur_repository_lock_period_seconds) / 2
    for: 3h
    labels:
      severity: warning
    annotations:
      summary: Object locks of {{ $labels.repo_kind }} {{ $labels.repo_name }} are not being extended
      description: Less than half of the lock period remains, or the data was never locked. Anyone with the S3
        credentials can delete unlocked backups.
      runbook_url: docs/runbooks/object-lock.md
  - alert: ScheduleStalled
    expr: max by (namespace, schedule) (kopiur_schedule_stalled) > 0
    for: 1h
    labels:
      severity: warning
    annotations:
      summary: SnapshotSchedule {{ $labels.namespace }}/{{ $labels.schedule }} produces no backups
      description: The schedule is not suspended, but its backups fail, are overdue or cannot start.
      runbook_url: docs/runbooks/snapshots-failing.md
  - alert: ReplicationFailing
    expr: max by (namespace, name) (kopiur_replication_failed) > 0
    for: 1h
    labels:
      severity: warning
    annotations:
      summary: RepositoryReplication {{ $labels.namespace }}/{{ $labels.name }} is failing
      description: The off-site copy of a repository is not being updated.
      runbook_url: docs/runbooks/replication-failing.md
  - alert: VerificationFailing
    expr: max by (namespace, policy) (kopiur_policy_verification_failed) > 0
    for: 15m
    labels:
      severity: warning
    annotations:
      summary: Verification of SnapshotPolicy {{ $labels.namespace }}/{{ $labels.policy }} is failing
      description: Verification found damaged backups or could not run.
      runbook_url: docs/runbooks/verification-failing.md
  - alert: PvcDataPossiblyLost
    expr: max by (namespace, pvc, reason) (kopiur_pvc_problem{reason=~"PvcMissing|PvcRecreated|SourceShrank", level="error"})
    for: 5m
    labels:
      severity: critical
    annotations:
      summary: PVC {{ $labels.namespace }}/{{ $labels.pvc }} may lack the data of its backups ({{ $labels.reason }})
      description: A PVC that has backups was deleted, was re-created without a restore, or shrank to less than a tenth of its size.
      runbook_url: docs/runbooks/data-lost.md
  - alert: BackedUpNamespaceMissing
    expr: max by (namespace) (kopiur_pvc_problem{reason="NamespaceMissing", level="error"})
    for: 5m
    labels:
      severity: critical
    annotations:
      summary: Namespace {{ $labels.namespace }} was deleted
      description: A namespace whose PVCs have backups in a ClusterRepository no longer exists.
      runbook_url: docs/runbooks/data-lost.md
  - alert: BackupsStopped
    expr: max by (namespace, pvc) (kopiur_pvc_problem{reason=~"BackupsStopped|PvcNotProtected", level="error"})
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: Scheduled backups of PVC {{ $labels.namespace }}/{{ $labels.pvc }} have stopped
      description: A PVC that is in use has had no valid schedule or no policy for 15 minutes, or suspended backups for a week, or a workload has moved to an unprotected PVC.
      runbook_url: docs/runbooks/backups-stopped.md
  - alert: RestoreIncomplete
    expr: max by (namespace, pvc) (kopiur_pvc_problem{reason="RestoreIncomplete"})
    for: 15m
    labels:
      severity: critical
    annotations:
      summary: PVC {{ $labels.namespace }}/{{ $labels.pvc }} is partly restored
      description: A restore failed or was deleted after it began to write, or is being retried without progress.
      runbook_url: docs/runbooks/restore-failed.md
  - alert: RestoreTestFailed
    expr: max by (namespace, policy) (kopiur_pvc_problem{reason="RestoreTestFailed"})
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: The restore test of SnapshotPolicy {{ $labels.namespace }}/{{ $labels.policy }} failed
      description: The application may not work with its newest backup.
      runbook_url: docs/runbooks/restore-failed.md
  - alert: HooksMissing
    expr: max by (namespace, policy) (kopiur_pvc_problem{reason="HooksMissing"})
    for: 30m
    labels:
      severity: warning
    annotations:
      summary: SnapshotPolicy {{ $labels.namespace }}/{{ $labels.policy }} was recovered without its hooks
      description: New backups can be inconsistent or have an old dump.
      runbook_url: docs/runbooks/snapshots-failing.md
  # The following alerts have Kopiur's names, so that existing routes and silences apply.
  - alert: KopiurSnapshotFailed
    expr: max by (namespace, policy) (kopiur_snapshot_consecutive_failures) > 0
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: The last backup of SnapshotPolicy {{ $labels.namespace }}/{{ $labels.policy }} failed
      description: A backup failed, and no later backup of the same source has succeeded.
      runbook_url: docs/runbooks/snapshots-failing.md
  - alert: KopiurBackupConsecutiveFailures
    expr: max by (namespace, policy) (kopiur_snapshot_consecutive_failures) >= 3
    for: 15m
    labels:
      severity: warning
    annotations:
      summary: SnapshotPolicy {{ $labels.namespace }}/{{ $labels.policy }} keeps failing
      description: At least three backups of the same source failed in a row.
      runbook_url: docs/runbooks/snapshots-failing.md
  # templates/monitoring/prometheusrule.yaml extends this expression if backupStaleAfterSeconds is set.
  # The second term keeps the alert from starting over while a policy is being re-created and has no metrics.
  - alert: KopiurBackupStale
    expr: max by (namespace, policy, pvc) (kopiur_pvc_problem{policy!="", reason=~"BackupsOverdue|NoBackup"})
      or (max by (namespace, policy, pvc) (max_over_time(kopiur_pvc_problem{policy!="", reason="BackupsOverdue"}[15m]))
      unless on (namespace, policy) kopiur_snapshot_consecutive_failures)
    for: 30m
    labels:
      severity: warning
    annotations:
      summary: PVC {{ $labels.namespace }}/{{ $labels.pvc }} has no recent backup
      description: A PVC of a policy has had no successful backup for two scheduled runs, or has no backup.
      runbook_url: docs/runbooks/snapshots-failing.md
  - alert: KopiurSnapshotsGated
    expr: max by (namespace, policy) (kopiur_pvc_problem{reason="BackupBlocked", level="error"})
    for: 30m
    labels:
      severity: warning
    annotations:
      summary: Backups of SnapshotPolicy {{ $labels.namespace }}/{{ $labels.policy }} cannot start
      description: Quota or another obstacle keeps backups from starting. The policy's status.health names the cause.
      runbook_url: docs/runbooks/snapshots-failing.md
  - alert: KopiurRestoreFailed
    expr: max by (namespace, name) (kopiur_resource_phase{kind="Restore", phase="Failed"}) > 0
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: Restore {{ $labels.namespace }}/{{ $labels.name }} failed
      description: The data was not restored. The alert resolves when the Restore is deleted.
      runbook_url: docs/runbooks/restore-failed.md
  - alert: KopiurRepositoryNotReady
    expr: max by (kind, namespace, name) (kopiur_resource_phase{kind=~"Repository|ClusterRepository", phase=~"Degraded|Failed"}) > 0
    for: 15m
    labels:
      severity: critical
    annotations:
      summary: '{{ $labels.kind }} {{ $labels.name }} is not ready'
      description: The repository is degraded or has failed, so no backups to it start.
      runbook_url: docs/runbooks/repository-unavailable.md
  - alert: KopiurRepositoryBreakerOpen
    expr: max by (namespace, repo_kind, repo_name) (kopiur_repository_breaker_open) > 0
    for: 15m
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.repo_kind }} {{ $labels.repo_name }} fails its health probes'
      description: A repository that was connected can no longer be reached or opened.
      runbook_url: docs/runbooks/repository-unavailable.md
  - alert: KopiurRepositoryConnectSlow
    expr: sum(increase(kopiur_repository_health_probe_failures_total{outcome="slow"}[2h])) >= 3
    for: 0s
    labels:
      severity: warning
    annotations:
      summary: Connections to a repository time out
      description: At least three health probes exceeded their deadline within two hours.
      runbook_url: docs/runbooks/repository-unavailable.md
