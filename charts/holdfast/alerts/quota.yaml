# Only the leader reports gauge values, so expressions take the maximum over replicas.
- name: holdfast-quota
  rules:
  - alert: BackupStorageNearLimit
    expr: max by (namespace) (cozystack_backup_quota_used_bytes) >= 0.8 * max by (namespace) (cozystack_backup_quota_limit_bytes)
      and max by (namespace) (cozystack_backup_quota_used_bytes) < max by (namespace) (cozystack_backup_quota_limit_bytes)
    for: 15m
    labels:
      severity: info
      limit: size
    annotations:
      summary: Namespace {{ $labels.namespace }} uses at least 80% of its backup size quota
      description: Usage is at least 80% of backups.cozystack.io/size. If quota is enforced, BackupJobs are rejected
        at the limit (QuotaExceeded).
      runbook_url: docs/runbooks/storage-near-limit.md
  - alert: BackupStorageNearLimit
    expr: max by (namespace) (cozystack_backup_quota_used_artifacts) >= 0.8 * max by (namespace) (cozystack_backup_quota_limit_artifacts)
      and max by (namespace) (cozystack_backup_quota_used_artifacts) < max by (namespace) (cozystack_backup_quota_limit_artifacts)
    for: 15m
    labels:
      severity: info
      limit: count
    annotations:
      summary: Namespace {{ $labels.namespace }} uses at least 80% of its backup count quota
      description: Usage is at least 80% of backups.cozystack.io/count. If quota is enforced, BackupJobs are rejected
        at the limit (QuotaExceeded).
      runbook_url: docs/runbooks/storage-near-limit.md
  - alert: BackupStorageOverLimit
    expr: (max by (namespace) (cozystack_backup_quota_used_bytes) >= max by (namespace) (cozystack_backup_quota_limit_bytes))
      > 0
    for: 5m
    labels:
      severity: warning
      limit: size
    annotations:
      summary: Namespace {{ $labels.namespace }} has reached its backup size quota
      description: The backup size quota is used up. If quota is enforced, new BackupJobs are rejected (QuotaExceeded),
        including scheduled ones. Restores and deletions still work.
      runbook_url: docs/runbooks/storage-near-limit.md
  - alert: BackupStorageOverLimit
    expr: (max by (namespace) (cozystack_backup_quota_used_artifacts) >= max by (namespace) (cozystack_backup_quota_limit_artifacts))
      > 0
    for: 5m
    labels:
      severity: warning
      limit: count
    annotations:
      summary: Namespace {{ $labels.namespace }} has reached its backup count quota
      description: The backup count quota is used up. If quota is enforced, new BackupJobs are rejected (QuotaExceeded),
        including scheduled ones. Restores and deletions still work.
      runbook_url: docs/runbooks/storage-near-limit.md
  - alert: SnapshotQuotaExceeded
    expr: max by (namespace) (cozystack_backup_quota_waiting_snapshots) > 0
    for: 15m
    labels:
      severity: warning
    annotations:
      summary: Backups in namespace {{ $labels.namespace }} are waiting for quota
      description: Snapshots cannot start because the backup quota is used up (QuotaExceeded). Restores, deletions
        and pruning still work.
      runbook_url: docs/runbooks/storage-near-limit.md
  - alert: BackupLedgerRebuilt
    expr: sum(cozystack_backup_quota_ledger_rebuilt_total) > 0 or sum(cozystack_backup_quota_records_missing_total)
      > 0
    for: 0s
    labels:
      severity: critical
    annotations:
      summary: Backup quota accounting records were lost
      description: All or some Artifacts were deleted while the operator was down.
        Data left by deleted Backups is no longer counted, so usage is too low. The alert fires until the operator
        restarts.
      runbook_url: docs/runbooks/ledger-rebuilt.md
  - alert: BackupLedgerNotSynced
    expr: max(cozystack_backup_quota_ledger_complete) == 0
    for: 15m
    labels:
      severity: warning
    annotations:
      summary: Backup quota usage is not up to date
      description: The initial sync is incomplete or a watch has stalled. BackupJobs in namespaces with a backup
        quota are rejected (QuotaUnknown).
      runbook_url: docs/runbooks/quota-usage-unknown.md
  - alert: BackupLedgerBehind
    expr: min_over_time((max(cozystack_backup_quota_ledger_backlog))[10m:1m]) > 0
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: Backup quota accounting is falling behind
      description: Observed changes have been waiting to be recorded for ten minutes. BackupJobs in the affected
        namespaces may be rejected (QuotaUnknown).
      runbook_url: docs/runbooks/quota-usage-unknown.md
  - alert: BackupQuotaUsageUnknown
    expr: sum by (reason) (increase(cozystack_backup_quota_admissions_total{reason=~"QuotaUnknown|InvalidQuota"}[15m]))
      > 0
    for: 15m
    labels:
      severity: warning
    annotations:
      summary: 'Backups cannot start: {{ $labels.reason }}'
      description: BackupJobs are rejected and Snapshots wait because the operator cannot determine usage or limits.
      runbook_url: docs/runbooks/quota-usage-unknown.md
  - alert: BackupQuotaStatusUpdateDenied
    expr: max by (namespace, quota) (cozystack_backup_quota_write_denied) == 1
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: Cannot write backup usage to ResourceQuota {{ $labels.namespace }}/{{ $labels.quota }}
      description: A webhook, admission policy or RBAC denies the status update (ApiRequestRejected). Tenants see stale
        usage; enforcement is not affected.
      runbook_url: docs/runbooks/quota-status-update-denied.md
  - alert: BackupBytesUnaccounted
    expr: max by (store) (cozystack_backup_store_unaccounted_bytes) > 1073741824
    for: 1d
    labels:
      severity: info
    annotations:
      summary: '{{ $value | humanize1024 }}B in BackupStore {{ $labels.store }} are not charged to any namespace'
      description: More than 1Gi of stored data has no known owner and is not charged. The usual cause is a layout
        that does not match the bucket's keys.
      runbook_url: docs/runbooks/bytes-unaccounted.md
  - alert: BackupsMissingFromStore
    expr: max by (store) (cozystack_backup_store_bytes) < 0.5 * max by (store) (max_over_time(cozystack_backup_store_bytes[1d]))
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: BackupStore {{ $labels.store }} lost more than half of its data within a day
      description: The bucket listing shows much less data than before. Check that the data was deleted on purpose.
      runbook_url: docs/runbooks/backups-missing.md
  - alert: BackupUsageDropped
    expr: max by (namespace) (cozystack_backup_quota_used_bytes) < 0.5 * max by (namespace) (max_over_time(cozystack_backup_quota_used_bytes[1d]))
      and on () sum(increase(cozystack_backup_store_listings_total{reason="Succeeded"}[1d])) > 0
    for: 10m
    labels:
      severity: info
    annotations:
      summary: The backup usage of namespace {{ $labels.namespace }} fell by more than half within a day
      description: Bucket listings free the quota of missing backups. Check that the data was deleted on purpose.
      runbook_url: docs/runbooks/backups-missing.md
  - alert: BackupDataShared
    expr: max by (namespace) (cozystack_backup_quota_shared_artifacts) > 0
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: Backups of namespace {{ $labels.namespace }} use the same storage location as another namespace
      description: Both namespaces are charged for the data, and their backups can overwrite each other.
      runbook_url: docs/runbooks/backup-data-shared.md
  - alert: BackupStoreListingFailing
    expr: sum by (store) (increase(cozystack_backup_store_listings_total{reason!="Succeeded"}[2d]))
      > 0 unless sum by (store) (increase(cozystack_backup_store_listings_total{reason="Succeeded"}[2d]))
      > 0
    for: 6h
    labels:
      severity: warning
    annotations:
      summary: BackupStore {{ $labels.store }} cannot be listed
      description: Every listing in the last two days failed. Size changes
        and externally deleted backups go undetected.
      runbook_url: docs/runbooks/store-listing-failing.md
