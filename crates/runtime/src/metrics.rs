//! The Prometheus registry behind `/metrics`, and the reconcile and leadership metrics common to all controllers.

use parking_lot::{Mutex, MutexGuard};
use prometheus_client::encoding::{EncodeLabelSet, text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Metric, Registry};
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Defines an enum whose variants are metric label values.
#[macro_export]
macro_rules! label {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident = $text:literal,)+ }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum $name { $($(#[$doc])* $variant,)+ }

        impl $name {
            /// Every value.
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// The value as exported.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $text,)+ }
            }
        }

        impl prometheus_client::encoding::EncodeLabelValue for $name {
            fn encode(&self, encoder: &mut prometheus_client::encoding::LabelValueEncoder) -> std::fmt::Result {
                std::fmt::Write::write_str(encoder, self.as_str())
            }
        }
    };
}

/// Creates a counter series at 0 if it is missing.
///
/// PromQL's `increase()` misses the first event of a series that first appears at 1.
pub fn declare<L: Clone + Eq + Hash>(family: &Family<L, Counter>, labels: &L) {
    family.get_or_create(labels).inc_by(0);
}

label! {
    /// The kind being reconciled.
    Kind {
        /// A Repository.
        Repository = "Repository",
        /// A ClusterRepository.
        ClusterRepository = "ClusterRepository",
        /// A SnapshotPolicy.
        SnapshotPolicy = "SnapshotPolicy",
        /// A SnapshotSchedule.
        SnapshotSchedule = "SnapshotSchedule",
        /// A Snapshot.
        Snapshot = "Snapshot",
        /// A Restore.
        Restore = "Restore",
        /// A Maintenance.
        Maintenance = "Maintenance",
        /// A RepositoryReplication.
        Replication = "RepositoryReplication",
        /// The pending deletions of a physical repository.
        DeletionQueue = "DeletionQueue",
        /// The health of the PVCs that a repository has backups of.
        Health = "Health",
        /// The ConfigMap that names the ClusterRepositories of a namespace.
        Namespace = "Namespace",
        /// An Artifact, which records a backup's storage usage.
        Artifact = "Artifact",
        /// The ResourceQuotas of a namespace.
        ResourceQuota = "ResourceQuota",
    }
}

label! {
    /// How a reconcile error is expected to clear.
    ErrorClass {
        /// By retrying, as after a timeout.
        Transient = "transient",
        /// When another object appears or changes.
        Structural = "structural",
        /// When the object's spec changes.
        Terminal = "terminal",
    }
}

/// Content type of [`Metrics::text`].
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByKind {
    kind: Kind,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByKindAndClass {
    kind: Kind,
    class: ErrorClass,
}

/// Upper bounds of a reconciliation's duration in seconds.
const DURATION_BUCKETS: [f64; 10] = [0.001, 0.005, 0.02, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0];

fn durations() -> Histogram {
    Histogram::new(DURATION_BUCKETS)
}

/// The registry and the common metrics.
pub struct Metrics {
    registry: Mutex<Registry>,
    on_standby: Mutex<Vec<Box<dyn Fn() + Send>>>,
    reconciliations: Family<ByKind, Counter>,
    reconcile_errors: Family<ByKindAndClass, Counter>,
    reconcile_seconds: Family<ByKind, Histogram, fn() -> Histogram>,
    leader: Gauge,
    is_stalled: AtomicBool,
    foreign: Gauge,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// Creates a registry with the common metrics.
    #[must_use]
    pub fn new() -> Self {
        let metrics = Self {
            registry: Mutex::default(),
            on_standby: Mutex::default(),
            reconciliations: Family::default(),
            reconcile_errors: Family::default(),
            reconcile_seconds: Family::new_with_constructor(durations),
            leader: Gauge::default(),
            is_stalled: AtomicBool::new(false),
            foreign: Gauge::default(),
        };

        metrics.register(
            "kopiur_controller_reconciliations",
            "Finished reconciles",
            metrics.reconciliations.clone(),
        );
        metrics.register(
            "kopiur_controller_reconcile_errors",
            "Failed reconciles, by error class",
            metrics.reconcile_errors.clone(),
        );
        metrics.register(
            "kopiur_controller_reconcile_duration_seconds",
            "Duration of reconciles",
            metrics.reconcile_seconds.clone(),
        );

        metrics.register(
            "holdfast_leader",
            "1 on the leader replica, unless its reconcilers are stalled",
            metrics.leader.clone(),
        );
        metrics.register(
            "holdfast_foreign_manager",
            "1 while backups and deletions are paused because another operator may manage the same CRDs",
            metrics.foreign.clone(),
        );

        metrics
    }

    /// Locks the registry.
    pub fn registry(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock()
    }

    /// Registers and returns a metric. The encoder appends `_total` to counter names and a full stop to `help`.
    pub fn register<M: Metric + Clone>(&self, name: &str, help: &str, metric: M) -> M {
        self.registry().register(name, help, metric.clone());
        metric
    }

    /// Registers and returns a metric with its default value.
    pub fn metric<M: Metric + Clone + Default>(&self, name: &str, help: &str) -> M {
        self.register(name, help, M::default())
    }

    /// Registers a gauge that is cleared on a standby replica, where its values would be stale.
    pub fn leader_gauge<L>(&self, name: &str, help: &str) -> Family<L, Gauge>
    where
        L: EncodeLabelSet + Clone + Eq + Hash + Debug + Send + Sync + 'static,
    {
        let family: Family<L, Gauge> = self.metric(name, help);
        let handle = family.clone();
        let mut hooks = self.on_standby.lock();
        hooks.push(Box::new(move || handle.clear()));
        family
    }

    /// Records a finished reconcile.
    pub fn reconciled(&self, kind: Kind, took: Duration, failure: Option<ErrorClass>) {
        self.reconciliations.get_or_create(&ByKind { kind }).inc();
        self.reconcile_seconds
            .get_or_create(&ByKind { kind })
            .observe(took.as_secs_f64());
        if let Some(class) = failure {
            self.reconcile_errors
                .get_or_create(&ByKindAndClass { kind, class })
                .inc();
        }
    }

    /// Sets whether another operator is active.
    pub fn set_other_operator_active(&self, active: bool) {
        self.foreign.set(i64::from(active));
    }

    /// Sets whether the reconcilers are stalled. Takes effect with the next [`Self::set_leader`].
    pub(crate) fn set_stalled(&self, is_stalled: bool) {
        self.is_stalled.store(is_stalled, Ordering::Relaxed);
    }

    /// Sets whether this replica is the leader. A stalled leader reports 0, but keeps its other gauges.
    pub fn set_leader(&self, is_leader: bool) {
        let is_stalled = self.is_stalled.load(Ordering::Relaxed);
        self.leader.set(i64::from(is_leader && !is_stalled));
        if !is_leader {
            let hooks = self.on_standby.lock();
            hooks.iter().for_each(|clear| clear());
        }
    }

    /// Encodes all metrics as OpenMetrics text.
    #[must_use]
    pub fn text(&self) -> String {
        let mut out = String::new();
        if text::encode(&mut out, &self.registry()).is_err() {
            tracing::error!("cannot encode the metrics");
        }
        out
    }
}
