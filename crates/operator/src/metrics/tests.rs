use super::*;
use holdfast_runtime::metrics::{ErrorClass, Kind};
use std::time::Duration;

#[test]
fn the_exported_names_are_the_ones_dashboards_use() {
    let metrics = BackupMetrics::new(Arc::default());
    metrics.runtime.reconciled(
        Kind::Snapshot,
        Duration::from_millis(3),
        Some(ErrorClass::Transient),
    );
    metrics.deletion("a", DeletionOutcome::Deleted);
    metrics.deletion("a", DeletionOutcome::Retained);
    metrics.deletion("a", DeletionOutcome::Orphaned);
    metrics.deletion("a", DeletionOutcome::CascadeRetained);
    metrics.deletion("a", DeletionOutcome::PolicyCascadeRetained);
    metrics.deletion_failed("a");
    metrics.batch_job(BatchOutcome::Succeeded);
    metrics.batch_job(BatchOutcome::Failed);
    metrics.batch_members(MemberOutcome::Deleted, 200);
    metrics.batch_members(MemberOutcome::Failed, 2);
    metrics.wave(
        Some(&RepositoryKey::ClusterRepository { name: "main".into() }),
        700,
        690,
    );
    metrics.wave(None, 1, 0);
    metrics.backup(BackupResult::Succeeded, "a", "nightly");
    metrics.scheduled();
    metrics.restored(BackupResult::Failed, 7.0);
    metrics.runtime.set_leader(true);
    let text = metrics.runtime.text();
    for line in [
        "kopiur_controller_reconciliations_total{kind=\"Snapshot\"} 1",
        "kopiur_controller_reconcile_errors_total{kind=\"Snapshot\",class=\"transient\"} 1",
        "kopiur_controller_reconcile_duration_seconds_count{kind=\"Snapshot\"} 1",
        "kopiur_restore_duration_seconds_count{result=\"failed\"} 1",
        "kopiur_snapshot_deletions_total{namespace=\"a\",outcome=\"deleted\"} 1",
        "kopiur_snapshot_deletions_total{namespace=\"a\",outcome=\"retained\"} 1",
        "kopiur_snapshot_deletions_total{namespace=\"a\",outcome=\"orphaned\"} 1",
        "kopiur_snapshot_deletions_total{namespace=\"a\",outcome=\"cascade_retained\"} 1",
        "kopiur_snapshot_deletions_total{namespace=\"a\",outcome=\"policy_cascade_retained\"} 1",
        "kopiur_snapshots_cascade_retained_total{namespace=\"a\"} 1",
        "kopiur_snapshots_policy_cascade_retained_total{namespace=\"a\"} 1",
        "kopiur_orphaned_snapshots_total{namespace=\"a\"} 1",
        "kopiur_snapshot_deletion_failures_total{namespace=\"a\"} 1",
        "kopiur_snapshot_delete_batch_jobs_total{outcome=\"succeeded\"} 1",
        "kopiur_snapshot_delete_batch_jobs_total{outcome=\"failed\"} 1",
        "kopiur_snapshot_delete_batch_members_total{outcome=\"deleted\"} 200",
        "kopiur_snapshot_delete_batch_members_total{outcome=\"failed\"} 2",
        "kopiur_snapshot_deletions_pending_external{namespace=\"\",repo_kind=\"ClusterRepository\",repo_name=\"main\"} 700",
        "kopiur_snapshot_deletions_pending_external{namespace=\"\",repo_kind=\"unknown\",repo_name=\"unknown\"} 1",
        "kopiur_snapshot_deletions_held{namespace=\"\",repo_kind=\"ClusterRepository\",repo_name=\"main\"} 690",
        "kopiur_snapshots_completed_total{result=\"succeeded\",namespace=\"a\",policy=\"nightly\"} 1",
        "kopiur_schedule_snapshots_created_total 1",
        "holdfast_leader 1",
    ] {
        assert!(
            text.lines().any(|found| found == line),
            "{line} is missing from\n{text}"
        );
    }
}

#[test]
fn gauges_of_deleted_repository_are_removed() {
    let metrics = BackupMetrics::new(Arc::default());
    metrics.wave(Some(&repository("a", "main")), 3, 0);
    metrics.forget_repository(&repository("a", "main"));
    assert!(!metrics.runtime.text().contains("repo_name"));
}

#[test]
fn standby_exports_no_repository_gauges() {
    let metrics = BackupMetrics::new(Arc::default());
    metrics.wave(Some(&repository("a", "main")), 3, 3);
    metrics.runtime.set_leader(true);
    assert!(metrics.runtime.text().contains("repo_name"));
    metrics.runtime.set_leader(false);
    assert!(!metrics.runtime.text().contains("repo_name"));
}

#[test]
fn a_label_value_cannot_break_out_of_its_quotes() {
    let metrics = BackupMetrics::new(Arc::default());
    metrics.wave(Some(&repository("a", "a\"} 1\nb")), 3, 0);
    assert!(metrics.runtime.text().contains("repo_name=\"a\\\"} 1\\nb\"} 3"));
}

fn repository(namespace: &str, name: &str) -> RepositoryKey {
    RepositoryKey::Repository {
        namespace: namespace.into(),
        name: name.into(),
    }
}

#[test]
fn repository_of_the_same_name_does_not_hide_a_hold() {
    let metrics = BackupMetrics::new(Arc::default());
    metrics.wave(Some(&repository("a", "main")), 3, 3);
    metrics.wave(Some(&repository("b", "main")), 0, 0);
    metrics.forget_repository(&repository("b", "main"));
    let series = r#"deletions_held{namespace="a",repo_kind="Repository",repo_name="main"} 3"#;
    assert!(metrics.runtime.text().contains(series));
}

#[test]
fn counters_start_at_zero_and_are_removed_with_their_object() {
    let metrics = BackupMetrics::new(Arc::default());
    metrics.declare_policy("a", "nightly");
    metrics.backup(BackupResult::Succeeded, "a", "nightly");
    metrics.declare_policy("a", "nightly");
    metrics.maintenance_configured(&repository("a", "main"), true);
    let text = metrics.runtime.text();
    for series in [
        r#"completed_total{result="failed",namespace="a",policy="nightly"} 0"#,
        r#"completed_total{result="succeeded",namespace="a",policy="nightly"} 1"#,
        r#"batch_jobs_total{outcome="failed"} 0"#,
        r#"batch_members_total{outcome="failed"} 0"#,
        r#"probe_failures_total{outcome="slow"} 0"#,
        r#"restore_duration_seconds_count{result="failed"} 0"#,
        r#"repo_name="main",mode="full",result="failed"} 0"#,
    ] {
        assert!(text.contains(series), "{series} is missing from\n{text}");
    }
    metrics.remove_policy_counters("a", "nightly");
    metrics.forget_repository(&repository("a", "main"));
    assert!(!metrics.runtime.text().contains(r#"namespace="a""#));
}
