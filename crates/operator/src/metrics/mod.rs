//! Prometheus metrics for backups, restores, deletions and repository health.
//!
//! Names match Kopiur's, so existing dashboards keep working. To bound cardinality, no label identifies a
//! single Snapshot.

mod labels;
mod objects;

use crate::cache::keys::{ObjectKey, RepositoryKey};
use holdfast_runtime::metrics::{Metrics, declare};
pub use labels::{
    BackupResult, BatchOutcome, DeletionOutcome, MaintenanceMode, MaintenanceResult, MemberOutcome,
    ProbeOutcome, RepositoryKind,
};
pub use objects::{LastBackup, PolicySummary, PvcProblem};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use std::sync::Arc;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByNamespace {
    namespace: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Deletion {
    namespace: String,
    outcome: DeletionOutcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByBatchOutcome {
    outcome: BatchOutcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByMemberOutcome {
    outcome: MemberOutcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByRepository {
    namespace: String,
    repo_kind: RepositoryKind,
    repo_name: String,
}

impl ByRepository {
    fn of(repository: &RepositoryKey) -> Self {
        Self {
            namespace: repository.namespace().unwrap_or_default().to_owned(),
            repo_kind: repository.into(),
            repo_name: repository.name().to_owned(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct BySchedule {
    namespace: String,
    schedule: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByPolicy {
    namespace: String,
    policy: String,
}

impl ByPolicy {
    fn of(namespace: &str, policy: &str) -> Self {
        let namespace = namespace.to_owned();
        let policy = policy.to_owned();
        Self { namespace, policy }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Completed {
    result: BackupResult,
    namespace: String,
    policy: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByResult {
    result: BackupResult,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByProbeOutcome {
    outcome: ProbeOutcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct MaintenanceRun {
    namespace: String,
    repo_kind: RepositoryKind,
    repo_name: String,
    mode: MaintenanceMode,
    result: MaintenanceResult,
}

impl MaintenanceRun {
    fn of(repository: &RepositoryKey, mode: MaintenanceMode, result: MaintenanceResult) -> Self {
        Self {
            namespace: repository.namespace().unwrap_or_default().to_owned(),
            repo_kind: repository.into(),
            repo_name: repository.name().to_owned(),
            mode,
            result,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByName {
    namespace: String,
    name: String,
}

/// Upper bounds of a restore's duration in seconds.
const RESTORE_SECONDS: [f64; 8] = [5.0, 15.0, 60.0, 300.0, 900.0, 3600.0, 14_400.0, 86_400.0];

fn restore_durations() -> Histogram {
    Histogram::new(RESTORE_SECONDS)
}

/// Sets a gauge, or removes its series if `value` is `None`.
fn set<L: Clone + Eq + std::hash::Hash>(family: &Family<L, Gauge>, labels: &L, value: Option<i64>) {
    match value {
        Some(value) => _ = family.get_or_create(labels).set(value),
        None => _ = family.remove(labels),
    }
}

/// Converts a count for a gauge, and saturates.
fn gauge_value(count: impl TryInto<i64>) -> i64 {
    count.try_into().unwrap_or(i64::MAX)
}

/// The S3 object locks of a repository.
#[derive(Debug, Clone, Copy)]
pub struct LockTimes {
    /// The Unix time until which all data is locked, or 0 if it is not locked yet.
    pub protected_until: i64,
    pub period_seconds: i64,
}

/// The metrics of the backup controllers.
pub struct BackupMetrics {
    /// The registry and the metrics common to all controllers.
    pub runtime: Arc<Metrics>,
    objects: objects::Families,
    deletions: Family<Deletion, Counter>,
    cascade_retained: Family<ByNamespace, Counter>,
    policy_cascade_retained: Family<ByNamespace, Counter>,
    deletion_failures: Family<ByNamespace, Counter>,
    orphaned: Family<ByNamespace, Counter>,
    batch_jobs: Family<ByBatchOutcome, Counter>,
    batch_members: Family<ByMemberOutcome, Counter>,
    reappeared: Family<ByRepository, Counter>,
    pending: Family<ByRepository, Gauge>,
    held: Family<ByRepository, Gauge>,
    completed: Family<Completed, Counter>,
    bin_entries: Family<ByRepository, Gauge>,
    bin_held: Family<ByRepository, Gauge>,
    bin_at_risk: Family<ByRepository, Gauge>,
    last_backup: Family<ByPolicy, Gauge>,
    restores: Family<ByResult, Histogram, fn() -> Histogram>,
    scheduled: Counter,
    last_verified: Family<ByPolicy, Gauge>,
    verification_failed: Family<ByPolicy, Gauge>,
    schedule_stalled: Family<BySchedule, Gauge>,
    probe_failures: Family<ByProbeOutcome, Counter>,
    backend_failures: Family<ByRepository, Gauge>,
    backend_unavailable: Family<ByRepository, Gauge>,
    maintenance_runs: Family<MaintenanceRun, Counter>,
    maintenance_reclaimed: Family<ByRepository, Gauge>,
    maintenance_configured: Family<ByRepository, Gauge>,
    last_replicated: Family<ByName, Gauge>,
    replication_failed: Family<ByName, Gauge>,
    locked_until: Family<ByRepository, Gauge>,
    lock_period: Family<ByRepository, Gauge>,
}

impl BackupMetrics {
    /// Registers the metrics.
    #[must_use]
    pub fn new(runtime: Arc<Metrics>) -> Self {
        let metrics = Self {
            objects: objects::Families::new(&runtime),
            deletions: runtime.metric(
                "kopiur_snapshot_deletions",
                "Deleted Snapshot objects, by what happened to their data",
            ),
            cascade_retained: runtime.metric(
                "kopiur_snapshots_cascade_retained",
                "Snapshots kept in the repository although their schedule was deleted",
            ),
            policy_cascade_retained: runtime.metric(
                "kopiur_snapshots_policy_cascade_retained",
                "Snapshots kept in the repository although their policy was deleted",
            ),
            deletion_failures: runtime.metric(
                "kopiur_snapshot_deletion_failures",
                "Attempts to delete a backup that were not confirmed",
            ),
            orphaned: runtime.metric(
                "kopiur_orphaned_snapshots",
                "Snapshot objects deleted without contacting the repository, leaving their data behind",
            ),
            batch_jobs: runtime.metric("kopiur_snapshot_delete_batch_jobs", "Finished batch delete Jobs"),
            batch_members: runtime.metric(
                "kopiur_snapshot_delete_batch_members",
                "Snapshots processed by batch delete Jobs",
            ),
            reappeared: runtime.metric(
                "kopiur_deleted_snapshots_reappeared",
                "Backups that reappeared in the repository after their deletion was confirmed",
            ),
            pending: runtime.leader_gauge(
                "kopiur_snapshot_deletions_pending_external",
                "Terminating Snapshots waiting for approval or for a delete Job",
            ),
            held: runtime.leader_gauge(
                "kopiur_snapshot_deletions_held",
                "Snapshot deletions held by mass-deletion protection",
            ),
            completed: runtime.metric("kopiur_snapshots_completed", "Finished backups, by result"),
            bin_entries: runtime
                .leader_gauge("kopiur_bin_snapshots", "Backups in a repository's recycle bin"),
            bin_held: runtime.leader_gauge(
                "kopiur_bin_snapshots_held",
                "Backups in the recycle bin that cannot expire without approval",
            ),
            bin_at_risk: runtime.leader_gauge(
                "kopiur_bin_sources_at_risk",
                "Sources that lose more than half of their days when the recycle bin is emptied",
            ),
            last_backup: runtime.leader_gauge(
                "kopiur_policy_last_backup_success_timestamp_seconds",
                "Unix time at which a policy's last successful backup finished",
            ),
            restores: runtime.register(
                "kopiur_restore_duration_seconds",
                "Duration of restores, by result",
                Family::new_with_constructor(restore_durations as fn() -> _),
            ),
            schedule_stalled: runtime.leader_gauge(
                "kopiur_schedule_stalled",
                "1 while a schedule that is not suspended produces no successful backups",
            ),
            last_verified: runtime.leader_gauge(
                "kopiur_snapshot_verified_timestamp_seconds",
                "Unix time of a policy's last successful verification",
            ),
            verification_failed: runtime.leader_gauge(
                "kopiur_policy_verification_failed",
                "1 while a policy's verification reports damage or cannot run",
            ),
            scheduled: runtime.metric(
                "kopiur_schedule_snapshots_created",
                "Snapshots created by schedules",
            ),
            probe_failures: runtime.metric(
                "kopiur_repository_health_probe_failures",
                "Failed repository health probes",
            ),
            backend_failures: runtime.leader_gauge(
                "kopiur_repository_consecutive_backend_failures",
                "Consecutive failed connections to the repository",
            ),
            backend_unavailable: runtime.leader_gauge(
                "kopiur_repository_breaker_open",
                "1 while a repository that was connected is degraded or failed",
            ),
            maintenance_runs: runtime.metric("kopiur_maintenance_runs", "Finished maintenance runs"),
            maintenance_reclaimed: runtime.leader_gauge(
                "kopiur_maintenance_last_reclaimed_bytes",
                "Bytes of storage that the last maintenance run freed",
            ),
            last_replicated: runtime.leader_gauge(
                "kopiur_replication_last_success_timestamp_seconds",
                "Unix time of a RepositoryReplication's last successful run",
            ),
            replication_failed: runtime.leader_gauge(
                "kopiur_replication_failed",
                "1 while a RepositoryReplication cannot run or its last run failed",
            ),
            locked_until: runtime.leader_gauge(
                "kopiur_repository_protected_until_timestamp_seconds",
                "Time until which S3 object locks protect all of the repository's data, or 0 if not \
                 locked yet",
            ),
            lock_period: runtime.leader_gauge(
                "kopiur_repository_lock_period_seconds",
                "Period of the repository's object locks",
            ),
            maintenance_configured: runtime.leader_gauge(
                "kopiur_repository_maintenance_configured",
                "1 if a Maintenance object covers the repository",
            ),
            runtime,
        };

        metrics.declare_fixed_series();
        metrics
    }

    /// Creates the series with fixed label values, so that they start at 0.
    fn declare_fixed_series(&self) {
        for &outcome in BatchOutcome::ALL {
            declare(&self.batch_jobs, &ByBatchOutcome { outcome });
        }
        for &outcome in MemberOutcome::ALL {
            declare(&self.batch_members, &ByMemberOutcome { outcome });
        }
        for &outcome in ProbeOutcome::ALL {
            declare(&self.probe_failures, &ByProbeOutcome { outcome });
        }
        for &result in BackupResult::ALL {
            drop(self.restores.get_or_create(&ByResult { result }));
        }
    }

    /// Initializes a policy's backup counters to 0.
    pub fn declare_policy(&self, namespace: &str, policy: &str) {
        for labels in Self::backup_series(namespace, policy) {
            declare(&self.completed, &labels);
        }
    }

    /// Removes the backup counters of a policy that no longer exists.
    pub fn remove_policy_counters(&self, namespace: &str, policy: &str) {
        for labels in Self::backup_series(namespace, policy) {
            self.completed.remove(&labels);
        }
    }

    fn backup_series(namespace: &str, policy: &str) -> impl Iterator<Item = Completed> {
        BackupResult::ALL.iter().map(move |&result| Completed {
            result,
            namespace: namespace.to_owned(),
            policy: policy.to_owned(),
        })
    }

    fn maintenance_series(repository: &RepositoryKey) -> impl Iterator<Item = MaintenanceRun> {
        MaintenanceMode::ALL.iter().flat_map(move |&mode| {
            MaintenanceResult::ALL
                .iter()
                .map(move |&result| MaintenanceRun::of(repository, mode, result))
        })
    }

    /// Counts a deleted Snapshot, in the general counter and in the one for its outcome.
    pub fn deletion(&self, namespace: &str, outcome: DeletionOutcome) {
        let labels = ByNamespace {
            namespace: namespace.to_owned(),
        };

        match outcome {
            DeletionOutcome::Deleted | DeletionOutcome::Retained | DeletionOutcome::Binned => {}
            DeletionOutcome::Orphaned => _ = self.orphaned.get_or_create(&labels).inc(),
            DeletionOutcome::CascadeRetained => _ = self.cascade_retained.get_or_create(&labels).inc(),
            DeletionOutcome::PolicyCascadeRetained => {
                _ = self.policy_cascade_retained.get_or_create(&labels).inc();
            }
        }

        self.deletions
            .get_or_create(&Deletion {
                namespace: labels.namespace,
                outcome,
            })
            .inc();
    }

    /// Counts a deletion attempt that was not confirmed.
    pub fn deletion_failed(&self, namespace: &str) {
        self.deletion_failures
            .get_or_create(&ByNamespace {
                namespace: namespace.to_owned(),
            })
            .inc();
    }

    /// Counts a finished delete Job.
    pub fn batch_job(&self, outcome: BatchOutcome) {
        self.batch_jobs.get_or_create(&ByBatchOutcome { outcome }).inc();
    }

    /// Counts snapshots processed by a delete Job.
    pub fn batch_members(&self, outcome: MemberOutcome, members: u64) {
        self.batch_members
            .get_or_create(&ByMemberOutcome { outcome })
            .inc_by(members);
    }

    /// Initializes a repository object's counter of reappeared snapshots to 0.
    pub fn declare_reappeared(&self, repository: &RepositoryKey) {
        declare(&self.reappeared, &ByRepository::of(repository));
    }

    /// Counts deleted snapshots that reappeared.
    pub fn reappeared(&self, repository: &RepositoryKey, snapshots: u64) {
        let labels = ByRepository::of(repository);
        self.reappeared.get_or_create(&labels).inc_by(snapshots);
    }

    /// Sets the numbers of pending and held deletions of a repository object, or of all unknown repositories.
    pub fn wave(&self, repository: Option<&RepositoryKey>, pending: usize, held: usize) {
        let labels = match repository {
            Some(repository) => ByRepository::of(repository),
            None => ByRepository {
                namespace: String::new(),
                repo_kind: RepositoryKind::Unknown,
                repo_name: "unknown".to_owned(),
            },
        };

        self.pending.get_or_create(&labels).set(gauge_value(pending));
        self.held.get_or_create(&labels).set(gauge_value(held));
    }

    /// Sets the numbers of entries and of held entries in a repository's recycle bin, and of sources at risk.
    pub fn bin(&self, repository: &RepositoryKey, entries: usize, held: usize, at_risk: usize) {
        let labels = ByRepository::of(repository);
        self.bin_entries.get_or_create(&labels).set(gauge_value(entries));
        self.bin_held.get_or_create(&labels).set(gauge_value(held));
        self.bin_at_risk.get_or_create(&labels).set(gauge_value(at_risk));
    }

    /// Removes the series of a deleted repository object.
    pub fn forget_repository(&self, repository: &RepositoryKey) {
        let labels = ByRepository::of(repository);
        self.bin_entries.remove(&labels);
        self.bin_held.remove(&labels);
        self.bin_at_risk.remove(&labels);
        self.pending.remove(&labels);
        self.held.remove(&labels);
        self.reappeared.remove(&labels);
        self.backend_failures.remove(&labels);
        self.backend_unavailable.remove(&labels);
        self.maintenance_reclaimed.remove(&labels);
        self.maintenance_configured.remove(&labels);
        for labels in Self::maintenance_series(repository) {
            self.maintenance_runs.remove(&labels);
        }
    }

    /// Counts a failed probe. `failures` is the consecutive count; `open` means the repository is degraded or
    /// failed.
    pub fn probe_failed(&self, repository: &RepositoryKey, outcome: ProbeOutcome, failures: u32, open: bool) {
        self.probe_failures
            .get_or_create(&ByProbeOutcome { outcome })
            .inc();

        let labels = ByRepository::of(repository);
        self.backend_failures
            .get_or_create(&labels)
            .set(i64::from(failures));
        self.backend_unavailable
            .get_or_create(&labels)
            .set(i64::from(open));
    }

    /// Resets the failure gauges.
    pub fn probe_succeeded(&self, repository: &RepositoryKey) {
        let labels = ByRepository::of(repository);
        self.backend_failures.get_or_create(&labels).set(0);
        self.backend_unavailable.get_or_create(&labels).set(0);
    }

    /// Counts a maintenance run. `freed` is in bytes.
    pub fn maintained(
        &self,
        repository: &RepositoryKey,
        mode: MaintenanceMode,
        result: MaintenanceResult,
        freed: Option<u64>,
    ) {
        let run = MaintenanceRun::of(repository, mode, result);
        self.maintenance_runs.get_or_create(&run).inc();
        if let Some(freed) = freed {
            let labels = ByRepository::of(repository);
            self.maintenance_reclaimed
                .get_or_create(&labels)
                .set(gauge_value(freed));
        }
    }

    /// Sets the Unix time until which data is locked and the lock period in seconds, or removes both gauges.
    pub fn object_lock(&self, repository: &RepositoryKey, lock: Option<LockTimes>) {
        let labels = ByRepository::of(repository);
        set(&self.locked_until, &labels, lock.map(|lock| lock.protected_until));
        set(&self.lock_period, &labels, lock.map(|lock| lock.period_seconds));
    }

    /// Sets whether a Maintenance covers the repository object, and initializes the run counters to 0.
    pub fn maintenance_configured(&self, repository: &RepositoryKey, configured: bool) {
        for labels in Self::maintenance_series(repository) {
            declare(&self.maintenance_runs, &labels);
        }
        let labels = ByRepository::of(repository);
        self.maintenance_configured
            .get_or_create(&labels)
            .set(i64::from(configured));
    }

    /// Counts a finished backup.
    pub fn backup(&self, result: BackupResult, namespace: &str, policy: &str) {
        self.completed
            .get_or_create(&Completed {
                result,
                namespace: namespace.to_owned(),
                policy: policy.to_owned(),
            })
            .inc();
    }

    /// Sets the time of a policy's last successful backup. `None` removes the series.
    pub fn last_backup(&self, namespace: &str, policy: &str, at: Option<jiff::Timestamp>) {
        let labels = ByPolicy::of(namespace, policy);
        set(&self.last_backup, &labels, at.map(|at| at.as_second()));
    }

    /// Records the duration of a finished restore.
    pub fn restored(&self, result: BackupResult, seconds: f64) {
        self.restores.get_or_create(&ByResult { result }).observe(seconds);
    }

    /// Sets whether a schedule has stopped producing backups. `None` removes the series.
    pub fn schedule_stalled(&self, key: &ObjectKey, stalled: Option<bool>) {
        let labels = BySchedule {
            namespace: key.namespace.clone(),
            schedule: key.name.clone(),
        };
        set(&self.schedule_stalled, &labels, stalled.map(i64::from));
    }

    /// Sets a policy's verification gauges. `None` and `false` remove the respective series.
    pub fn verification(&self, namespace: &str, policy: &str, at: Option<jiff::Timestamp>, failed: bool) {
        let labels = ByPolicy::of(namespace, policy);
        set(&self.last_verified, &labels, at.map(|at| at.as_second()));
        set(&self.verification_failed, &labels, failed.then_some(1));
    }

    /// Removes the verification gauges of a policy.
    pub fn remove_verification(&self, namespace: &str, policy: &str) {
        let labels = ByPolicy::of(namespace, policy);
        set(&self.last_verified, &labels, None);
        set(&self.verification_failed, &labels, None);
    }

    /// Sets a RepositoryReplication's gauges. `None` and `false` remove the respective series.
    pub fn replication(&self, namespace: &str, name: &str, at: Option<jiff::Timestamp>, failed: bool) {
        let labels = ByName {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        };
        set(&self.last_replicated, &labels, at.map(|at| at.as_second()));
        set(&self.replication_failed, &labels, failed.then_some(1));
    }

    /// Removes the gauges of a RepositoryReplication.
    pub fn remove_replication(&self, namespace: &str, name: &str) {
        let labels = ByName {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        };
        set(&self.last_replicated, &labels, None);
        set(&self.replication_failed, &labels, None);
    }

    /// Counts a Snapshot that a schedule created.
    pub fn scheduled(&self) {
        self.scheduled.inc();
    }
}

#[cfg(test)]
mod tests;
