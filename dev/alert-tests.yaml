# Run with `cargo xtask test --only unit promtool`. Each check lists all firing alerts. Time starts at the Unix epoch.
rule_files:
  - rules.yaml # backup.yaml and quota.yaml of charts/holdfast/alerts, under the key `groups`
tests:
  - name: ScheduleStalled fires after an hour, also across a leader change, and resolves
    interval: 1m
    input_series:
      - series: kopiur_schedule_stalled{namespace="a", schedule="stalled", pod="old"}
        values: 1x29 stale
      - series: kopiur_schedule_stalled{namespace="a", schedule="stalled", pod="new"}
        values: _x30 1x59 0x30
      - series: kopiur_schedule_stalled{namespace="a", schedule="recovers", pod="new"}
        values: 1x50 0x70
    promql_expr_test:
      - eval_time: 59m
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 61m
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="ScheduleStalled", namespace="a", schedule="stalled"}', value: 1 }
      - eval_time: 91m
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: ObjectLockExpiring fires before the shortest lock period of one day ends
    interval: 1m
    input_series:
      - series: kopiur_repository_protected_until_timestamp_seconds{namespace="a", repo_kind="Repository", repo_name="extended"}
        values: 86400x419 111600x419 136800x419
      - series: kopiur_repository_protected_until_timestamp_seconds{namespace="a", repo_kind="Repository", repo_name="lapsing"}
        values: 86400x959 144000x299
      - series: kopiur_repository_protected_until_timestamp_seconds{namespace="a", repo_kind="Repository", repo_name="never-locked"}
        values: 0x1259
      - series: kopiur_repository_lock_period_seconds{namespace="a", repo_kind="Repository", repo_name="extended"}
        values: 86400x1259
      - series: kopiur_repository_lock_period_seconds{namespace="a", repo_kind="Repository", repo_name="lapsing"}
        values: 86400x1259
      - series: kopiur_repository_lock_period_seconds{namespace="a", repo_kind="Repository", repo_name="never-locked"}
        values: 86400x1259
    promql_expr_test:
      - eval_time: 179m
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 15h
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="ObjectLockExpiring", namespace="a", repo_kind="Repository", repo_name="never-locked"}', value: 1 }
      - eval_time: 15h2m
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="ObjectLockExpiring", namespace="a", repo_kind="Repository", repo_name="lapsing"}', value: 1 }
          - { labels: '{alertname="ObjectLockExpiring", namespace="a", repo_kind="Repository", repo_name="never-locked"}', value: 1 }
      - eval_time: 16h1m
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="ObjectLockExpiring", namespace="a", repo_kind="Repository", repo_name="never-locked"}', value: 1 }
  - name: The alerts of the recycle bin fire while their cause lasts
    interval: 1m
    input_series:
      - series: kopiur_bin_sources_at_risk{namespace="a", repo_kind="Repository", repo_name="r"}
        values: 1x9 stale
      - series: kopiur_bin_snapshots_held{namespace="a", repo_kind="Repository", repo_name="r"}
        values: 1x9 stale
    promql_expr_test:
      - eval_time: 2m
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="BackupHistoryAtRisk", namespace="a", repo_kind="Repository", repo_name="r"}', value: 1 }
          - { labels: '{alertname="SnapshotExpiryHeld", namespace="a", repo_kind="Repository", repo_name="r"}', value: 1 }
      - eval_time: 11m
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: Failed backups, a failed Restore and an unavailable repository fire until they recover
    interval: 1m
    input_series:
      - series: kopiur_snapshot_consecutive_failures{namespace="a", name="p", policy="p"}
        values: 3x19 0x9
      - series: kopiur_resource_phase{kind="Restore", namespace="a", name="back", phase="Failed"}
        values: 1x19 stale
      - series: kopiur_resource_phase{kind="Repository", namespace="a", name="r", phase="Degraded"}
        values: 1x19 stale
      - series: kopiur_resource_phase{kind="Repository", namespace="a", name="fine", phase="Ready"}
        values: 1x29
    promql_expr_test:
      - eval_time: 16m
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="KopiurSnapshotFailed", namespace="a", policy="p"}', value: 1 }
          - { labels: '{alertname="KopiurBackupConsecutiveFailures", namespace="a", policy="p"}', value: 1 }
          - { labels: '{alertname="KopiurRestoreFailed", namespace="a", name="back"}', value: 1 }
          - { labels: '{alertname="KopiurRepositoryNotReady", kind="Repository", namespace="a", name="r"}', value: 1 }
      - eval_time: 22m
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: The problems of PVCs raise alerts until they end, unlike a warning or the age of a weekly backup
    interval: 5m
    input_series:
      - series: kopiur_pvc_last_backup_success_timestamp_seconds{namespace="a", policy="p", pvc="weekly"}
        values: 1x620
      - series: kopiur_pvc_problem{namespace="a", policy="p", pvc="late", reason="BackupsOverdue", level="error"}
        values: 1x12 stale
      - series: kopiur_pvc_problem{namespace="a", policy="p", pvc="full", reason="BackupBlocked", level="error"}
        values: 1x12 stale
      - series: kopiur_pvc_problem{namespace="a", policy="p", pvc="db", reason="RestoreTestFailed", level="error"}
        values: 1x12 stale
      - series: kopiur_pvc_problem{namespace="a", policy="p", pvc="db", reason="HooksMissing", level="error"}
        values: 1x12 stale
      - series: kopiur_pvc_problem{namespace="a", pvc="half", reason="RestoreIncomplete", level="error"}
        values: 1x12 stale
      - series: kopiur_pvc_problem{namespace="a", pvc="lost", repository="one", reason="PvcMissing", level="error"}
        values: 1x12 stale
      - series: kopiur_pvc_problem{namespace="a", pvc="lost", repository="two", reason="PvcMissing", level="error"}
        values: 1x12 stale
      - series: kopiur_pvc_problem{namespace="a", pvc="old", reason="PvcMissing", level="warning"}
        values: 1x12 stale
      - series: kopiur_pvc_problem{namespace="a", reason="NamespaceMissing", level="error"}
        values: 1x12 stale
    promql_expr_test:
      - eval_time: 40m
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="KopiurBackupStale", namespace="a", policy="p", pvc="late"}', value: 1 }
          - { labels: '{alertname="KopiurSnapshotsGated", namespace="a", policy="p"}', value: 1 }
          - { labels: '{alertname="RestoreTestFailed", namespace="a", policy="p"}', value: 1 }
          - { labels: '{alertname="HooksMissing", namespace="a", policy="p"}', value: 1 }
          - { labels: '{alertname="RestoreIncomplete", namespace="a", pvc="half"}', value: 1 }
          - { labels: '{alertname="PvcDataPossiblyLost", namespace="a", pvc="lost", reason="PvcMissing"}', value: 1 }
          - { labels: '{alertname="BackedUpNamespaceMissing", namespace="a"}', value: 1 }
      - eval_time: 51h
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: KopiurBackupStale fires on time although the policy is re-created, and resolves with the next backup
    interval: 1m
    input_series:
      - series: kopiur_pvc_problem{namespace="a", policy="p", pvc="late", reason="BackupsOverdue", level="error"}
        values: 1x9 stale _x9 1x14 stale
      - series: kopiur_snapshot_consecutive_failures{namespace="a", policy="p"}
        values: 0x9 stale _x9 0x30
    promql_expr_test:
      - eval_time: 31m
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="KopiurBackupStale", namespace="a", policy="p", pvc="late"}', value: 1 }
      - eval_time: 36m
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: A large release of quota and shared data raise alerts
    interval: 1m
    input_series:
      - series: cozystack_backup_store_bytes{store="s"}
        values: 100x9 40x20
      - series: cozystack_backup_store_listings_total{store="s", reason="Succeeded"}
        values: 1x9 2x20
      - series: cozystack_backup_quota_used_bytes{namespace="emptied"}
        values: 60x9 5x20
      - series: cozystack_backup_quota_used_bytes{namespace="pruned"}
        values: 40x9 35x20
      - series: cozystack_backup_quota_shared_artifacts{namespace="emptied"}
        values: 0x30
      - series: cozystack_backup_quota_shared_artifacts{namespace="pruned"}
        values: 0x9 1x20
    promql_expr_test:
      - eval_time: 19m
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 21m
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="BackupsMissingFromStore", store="s"}', value: 1 }
          - { labels: '{alertname="BackupUsageDropped", namespace="emptied"}', value: 1 }
          - { labels: '{alertname="BackupDataShared", namespace="pruned"}', value: 1 }
  - name: Without a BackupStore, falling usage raises no alert
    interval: 1m
    input_series:
      - series: cozystack_backup_quota_used_bytes{namespace="a"}
        values: 60x9 5x20
    promql_expr_test:
      - eval_time: 21m
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: BackupStoreListingFailing fires only if no listing succeeds
    interval: 1m
    input_series:
      - series: cozystack_backup_store_listings_total{store="down", reason="Failed"}
        values: 0+1x400
      - series: cozystack_backup_store_listings_total{store="flaky", reason="Failed"}
        values: 0+1x400
      - series: cozystack_backup_store_listings_total{store="flaky", reason="Succeeded"}
        values: 0+1x400
    promql_expr_test:
      - eval_time: 370m
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="BackupStoreListingFailing", store="down"}', value: 1 }
  - name: A namespace can approach and reach both limits at once
    interval: 1m
    input_series:
      - series: cozystack_backup_quota_used_bytes{namespace="a"}
        values: 90x19 100x20
      - series: cozystack_backup_quota_limit_bytes{namespace="a"}
        values: 100x40
      - series: cozystack_backup_quota_used_artifacts{namespace="a"}
        values: 9x19 10x20
      - series: cozystack_backup_quota_limit_artifacts{namespace="a"}
        values: 10x40
      - series: cozystack_backup_quota_waiting_snapshots{namespace="a"}
        values: 0x19 1x20
    promql_expr_test:
      - eval_time: 16m
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="BackupStorageNearLimit", namespace="a", limit="size"}', value: 1 }
          - { labels: '{alertname="BackupStorageNearLimit", namespace="a", limit="count"}', value: 1 }
      - eval_time: 36m
        expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="BackupStorageOverLimit", namespace="a", limit="size"}', value: 1 }
          - { labels: '{alertname="BackupStorageOverLimit", namespace="a", limit="count"}', value: 1 }
          - { labels: '{alertname="SnapshotQuotaExceeded", namespace="a"}', value: 1 }
