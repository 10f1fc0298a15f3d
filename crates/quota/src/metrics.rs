//! Prometheus metrics for backup storage usage, limits and admission.
//!
//! A namespace's gauges are removed when it has neither usage nor a limit. No label names an individual
//! Backup. Only the leader exports usage; a replica that loses leadership calls [`QuotaMetrics::clear`].

use holdfast_quota_core::Record;
use holdfast_quota_core::RemoveReason;
use holdfast_quota_core::admission::RejectReason;
use holdfast_quota_core::publish::{Published, WriteReason};
use holdfast_runtime::metrics::declare;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use std::hash::Hash;
use std::time::Duration;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByNamespace {
    namespace: String,
}

impl ByNamespace {
    fn new(namespace: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByQuota {
    namespace: String,
    quota: String,
}

impl ByQuota {
    fn new(namespace: &str, quota: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            quota: quota.to_owned(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByReason {
    reason: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByTransition {
    state: &'static str,
    reason: &'static str,
}

type PerNamespace = Family<ByNamespace, Gauge>;

/// The `cozystack_backup_quota_*` metrics.
#[derive(Debug, Default)]
pub struct QuotaMetrics {
    attributed: PerNamespace,
    retained: PerNamespace,
    pending_purge: PerNamespace,
    written_off: PerNamespace,
    unaccounted: PerNamespace,
    used_bytes: PerNamespace,
    used_count: PerNamespace,
    unreported: PerNamespace,
    shared: PerNamespace,
    in_flight: PerNamespace,
    limit_bytes: PerNamespace,
    limit_count: PerNamespace,
    stranded: PerNamespace,
    waiting_snapshots: PerNamespace,
    writes: Family<ByReason, Counter>,
    denied: Family<ByQuota, Gauge>,
    misconfigured: Family<ByQuota, Gauge>,
    transitions: Family<ByTransition, Counter>,
    removed: Family<ByReason, Counter>,
    records: Gauge,
    backlog: Gauge,
    complete: Gauge,
    rebuilt: Counter,
    missing: Counter,
    restored: Counter,
    invalid_capabilities: Gauge,
    admissions: Family<ByReason, Counter>,
    admission_seconds: AdmissionSeconds,
    reservations: Gauge,
}

/// The latency of the webhook handler.
#[derive(Debug)]
struct AdmissionSeconds(Histogram);

impl Default for AdmissionSeconds {
    fn default() -> Self {
        Self(Histogram::new([
            0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.0025, 0.01, 0.1, 1.0,
        ]))
    }
}

/// The smallest limits of a namespace's quotas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Limits {
    /// The size limit in bytes.
    pub size: Option<i64>,
    /// The limit on the number of artifacts.
    pub count: Option<i64>,
}

/// The values of the ledger's gauges.
#[derive(Debug, Clone, Copy)]
pub struct LedgerStatus {
    /// Number of Artifacts.
    pub records: usize,
    /// Number of changes that are not written yet.
    pub backlog: usize,
    /// Whether the initial sync is complete and all watches are healthy.
    pub complete: bool,
}

impl QuotaMetrics {
    /// Adds the metrics to the registry.
    pub fn register(&self, registry: &mut Registry) {
        self.register_usage(registry);
        self.register_publisher(registry);
        self.register_ledger(registry);
        self.register_admission(registry);
    }

    fn register_usage(&self, registry: &mut Registry) {
        let per_namespace = [
            (
                "attributed_bytes",
                "Stored bytes referenced by existing Backups",
                &self.attributed,
            ),
            (
                "retained_bytes",
                "Bytes counted against quota that no Backup references, including pending deletions",
                &self.retained,
            ),
            (
                "pending_purge_bytes",
                "Bytes whose deletion was requested but is not yet confirmed by the backup driver",
                &self.pending_purge,
            ),
            (
                "written_off_bytes",
                "Bytes that an administrator excluded from quota",
                &self.written_off,
            ),
            (
                "unaccounted_bytes",
                "Stored bytes that belong to no known backup and are not counted against quota",
                &self.unaccounted,
            ),
            (
                "used_bytes",
                "Bytes counted against the backup quota",
                &self.used_bytes,
            ),
            (
                "used_artifacts",
                "Stored backups counted against the backup quota",
                &self.used_count,
            ),
            (
                "unreported_artifacts",
                "Stored backups of unknown size counted against the backup quota",
                &self.unreported,
            ),
            (
                "shared_artifacts",
                "Stored backups whose data is also charged to another namespace",
                &self.shared,
            ),
            ("in_flight", "Backups in progress", &self.in_flight),
            (
                "limit_bytes",
                "Lowest backup size limit among the namespace's ResourceQuotas",
                &self.limit_bytes,
            ),
            (
                "limit_artifacts",
                "Lowest backup count limit among the namespace's ResourceQuotas",
                &self.limit_count,
            ),
            (
                "stranded_bytes",
                "Backup bytes of a deleted namespace that has no parent tenant to charge",
                &self.stranded,
            ),
            (
                "waiting_snapshots",
                "Snapshots whose backup is waiting because the quota is used up",
                &self.waiting_snapshots,
            ),
        ];

        for (name, help, family) in per_namespace {
            registry.register(format!("cozystack_backup_quota_{name}"), help, family.clone());
        }
    }

    fn register_publisher(&self, registry: &mut Registry) {
        registry.register(
            "cozystack_backup_quota_writes",
            "Updates of backup usage in ResourceQuota status, by reason",
            self.writes.clone(),
        );
        registry.register(
            "cozystack_backup_quota_write_denied",
            "1 while the API server denies updates of the ResourceQuota's status",
            self.denied.clone(),
        );
        registry.register(
            "cozystack_backup_quota_invalid_keys",
            "Misconfigured backup keys in the ResourceQuota",
            self.misconfigured.clone(),
        );
    }

    fn register_ledger(&self, registry: &mut Registry) {
        registry.register(
            "cozystack_backup_quota_transitions",
            "Artifact state transitions, by new state and reason",
            self.transitions.clone(),
        );
        registry.register(
            "cozystack_backup_quota_records",
            "Number of Artifact objects",
            self.records.clone(),
        );
        registry.register(
            "cozystack_backup_quota_ledger_backlog",
            "Observed changes not yet written to Artifact objects",
            self.backlog.clone(),
        );
        registry.register(
            "cozystack_backup_quota_ledger_complete",
            "1 when the initial quota sync is complete and all watches are healthy",
            self.complete.clone(),
        );
        registry.register(
            "cozystack_backup_quota_ledger_rebuilt",
            "Times all Artifact objects were lost and rebuilt from existing Backups",
            self.rebuilt.clone(),
        );
        registry.register(
            "cozystack_backup_quota_records_removed",
            "Artifact objects deleted by the operator, by reason",
            self.removed.clone(),
        );
        registry.register(
            "cozystack_backup_quota_records_missing",
            "Artifact objects found missing when a replica became leader",
            self.missing.clone(),
        );
        registry.register(
            "cozystack_backup_quota_records_restored",
            "Artifact objects recreated after another client deleted them",
            self.restored.clone(),
        );
        registry.register(
            "cozystack_backup_quota_invalid_capabilities",
            "Backup strategies with an invalid capabilities annotation",
            self.invalid_capabilities.clone(),
        );
    }

    fn register_admission(&self, registry: &mut Registry) {
        for cause in RejectReason::ALL {
            let reason = cause.reason().as_str();
            declare(&self.admissions, &ByReason { reason });
        }

        registry.register(
            "cozystack_backup_quota_admissions",
            "Decisions of the quota admission webhook, by reason",
            self.admissions.clone(),
        );
        registry.register(
            "cozystack_backup_quota_admission_seconds",
            "Time the quota admission webhook spent handling a request",
            self.admission_seconds.0.clone(),
        );
        registry.register(
            "cozystack_backup_quota_reservations",
            "Admitted BackupJobs that have no Artifact object yet",
            self.reservations.clone(),
        );
    }

    /// Counts an admission decision and records its latency.
    pub fn record_decision(&self, reason: &'static str, took: Duration) {
        self.admissions.get_or_create(&ByReason { reason }).inc();
        self.admission_seconds.0.observe(took.as_secs_f64());
    }

    /// Sets the current number of reservations.
    pub fn reserved(&self, reservations: usize) {
        self.reservations.set(gauge_value(reservations));
    }

    /// Sets a namespace's usage and limit gauges.
    pub fn usage(&self, namespace: &str, published: &Published, limits: Limits) {
        let labels = ByNamespace::new(namespace);
        let all = published.charged();

        for (family, value) in [
            (&self.attributed, all.attributed()),
            (&self.retained, all.retained()),
            (&self.pending_purge, all.pending_purge()),
            (&self.written_off, all.written_off()),
            (&self.used_bytes, all.published_size()),
            (&self.used_count, all.used_count()),
            (&self.unreported, all.unreported()),
            (&self.shared, all.shared()),
            (&self.in_flight, all.in_flight()),
        ] {
            family.get_or_create(&labels).set(value);
        }

        set_or_remove(&self.unaccounted, &labels, published.unaccounted);
        set_or_remove(&self.limit_bytes, &labels, limits.size);
        set_or_remove(&self.limit_count, &labels, limits.count);
    }

    /// Removes a namespace's gauges.
    pub fn forget(&self, namespace: &str) {
        let labels = ByNamespace::new(namespace);
        for family in self.per_namespace() {
            family.remove(&labels);
        }
    }

    fn per_namespace(&self) -> [&PerNamespace; 13] {
        [
            &self.attributed,
            &self.retained,
            &self.pending_purge,
            &self.written_off,
            &self.unaccounted,
            &self.used_bytes,
            &self.used_count,
            &self.unreported,
            &self.shared,
            &self.in_flight,
            &self.limit_bytes,
            &self.limit_count,
            &self.stranded,
        ]
    }

    /// Sets the uninherited bytes of a deleted namespace; `None` removes the series.
    pub fn stranded(&self, namespace: &str, bytes: Option<i64>) {
        set_or_remove(&self.stranded, &ByNamespace::new(namespace), bytes);
    }

    /// Sets the number of Snapshots that are waiting for quota; zero removes the series.
    pub fn waiting_snapshots(&self, namespace: &str, count: usize) {
        let value = (count > 0).then(|| gauge_value(count));
        set_or_remove(&self.waiting_snapshots, &ByNamespace::new(namespace), value);
    }

    /// Counts a ResourceQuota status update.
    pub fn written(&self, reason: WriteReason) {
        let reason = reason.as_str();
        self.writes.get_or_create(&ByReason { reason }).inc();
    }

    /// Reports that status updates of a quota are denied.
    pub fn denied(&self, namespace: &str, quota: &str) {
        self.denied.get_or_create(&ByQuota::new(namespace, quota)).set(1);
    }

    /// Reports that status updates of a quota succeed again.
    pub fn allowed(&self, namespace: &str, quota: &str) {
        self.denied.get_or_create(&ByQuota::new(namespace, quota)).set(0);
    }

    /// Removes the series of a deleted quota.
    pub fn forget_quota(&self, namespace: &str, quota: &str) {
        let labels = ByQuota::new(namespace, quota);
        self.denied.remove(&labels);
        self.misconfigured.remove(&labels);
    }

    /// Sets the number of misconfigured keys in a quota; zero removes the series.
    pub fn misconfigured(&self, namespace: &str, quota: &str, keys: usize) {
        let value = (keys > 0).then(|| gauge_value(keys));
        set_or_remove(&self.misconfigured, &ByQuota::new(namespace, quota), value);
    }

    /// Counts a record's state transition.
    pub fn transition(&self, record: &Record) {
        self.transitions
            .get_or_create(&ByTransition {
                state: record.state.as_str(),
                reason: record.reason.as_str(),
            })
            .inc();
    }

    /// Counts a deleted record.
    pub fn removed(&self, reason: RemoveReason) {
        let reason = reason.reason().as_str();
        self.removed.get_or_create(&ByReason { reason }).inc();
    }

    /// Sets the ledger's size, backlog and sync gauges.
    pub fn ledger(&self, status: LedgerStatus) {
        self.records.set(gauge_value(status.records));
        self.backlog.set(gauge_value(status.backlog));
        self.complete.set(i64::from(status.complete));
    }

    /// Counts a complete loss of the ledger.
    pub fn rebuilt(&self) {
        self.rebuilt.inc();
    }

    /// Counts records found missing at the start of a term.
    pub fn missing(&self, records: u64) {
        self.missing.inc_by(records);
    }

    /// Counts a record recreated after an external deletion.
    pub fn restored(&self) {
        self.restored.inc();
    }

    /// Strategies with an invalid capabilities annotation.
    pub fn invalid_capabilities(&self, strategies: usize) {
        self.invalid_capabilities.set(gauge_value(strategies));
    }

    /// Removes the leader-only series.
    pub fn clear(&self) {
        for family in self.per_namespace() {
            family.clear();
        }
        self.waiting_snapshots.clear();
        self.denied.clear();
        self.misconfigured.clear();
        self.complete.set(0);
    }
}

fn set_or_remove<L: Clone + Eq + Hash>(family: &Family<L, Gauge>, labels: &L, value: Option<i64>) {
    if let Some(value) = value {
        family.get_or_create(labels).set(value);
    } else {
        family.remove(labels);
    }
}

fn gauge_value(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_counters_start_at_zero() {
        let metrics = holdfast_runtime::metrics::Metrics::new();
        QuotaMetrics::default().register(&mut metrics.registry());
        let series = r#"admissions_total{reason="QuotaUnknown"} 0"#;
        assert!(metrics.text().contains(series));
    }
}
