# Run with `cargo xtask test --only unit promtool`. Each check lists all firing alerts. Time starts at the Unix epoch.
rule_files:
  - backup-rules.yaml # charts/holdfast/alerts/backup.yaml under the key `groups`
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
