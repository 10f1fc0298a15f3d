# Only the leader reports gauge values, so expressions take the maximum over replicas.
- name: holdfast-operator
  rules:
  - alert: HoldfastNoLeader
    expr: (max(holdfast_leader) or vector(0)) == 0
    for: 5m
    labels:
      severity: critical
    annotations:
      summary: Holdfast has no working leader
      description: No replica is the leader, the leader is stalled, or no replica is scraped. Without a leader, backups, deletions and quota
        accounting stop, and with quota.failurePolicy Fail BackupJobs under a backup limit are rejected.
      runbook_url: docs/runbooks/no-leader.md
  - alert: HoldfastConflictingOperator
    expr: max(holdfast_foreign_manager) == 1
    for: 5m
    labels:
      severity: critical
    annotations:
      summary: Another operator manages Holdfast's resources
      description: Holdfast is paused because another operator for kopiur.home-operations.com is or may be running
        (ConflictingOperator).
      runbook_url: docs/runbooks/conflicting-operator.md
  - alert: KopiurReconcileErrorsHigh
    expr: sum by (kind) (rate(kopiur_controller_reconcile_errors_total[10m])) > 0.2
    for: 15m
    labels:
      severity: warning
    annotations:
      summary: Reconciles of {{ $labels.kind }} objects keep failing
      description: More than one reconcile in five seconds fails. The operator's log has the errors.
      runbook_url: docs/runbooks/reconcile-errors.md
