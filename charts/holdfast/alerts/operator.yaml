# Only the leader reports gauge values, so expressions take the maximum over replicas.
- name: holdfast-operator
  rules:
  - alert: HoldfastNoLeader
    expr: (max(holdfast_leader) or vector(0)) == 0
    for: 5m
    labels:
      severity: critical
    annotations:
      summary: Holdfast has no leader
      description: No replica is the leader, or none is scraped. Without a leader, backups, deletions and quota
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
