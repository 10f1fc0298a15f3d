//! Metrics that describe the state of policies, repositories and Restores, with the names and labels that Kopiur's
//! dashboard and alerts query.

use super::{BackupMetrics, ByName, set};
use crate::cache::Dirty;
use crate::cache::keys::{ObjectKey, RepositoryKey};
use holdfast_api::Restore;
use holdfast_api::repository::RepositoryStatus;
use holdfast_core::reasons::Reason;
use holdfast_runtime::metrics::Metrics;
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use std::collections::{BTreeMap, HashMap, HashSet};

/// The state of a policy's backups.
#[derive(Debug, Clone, Default)]
pub struct PolicySummary {
    /// Failed Snapshots that started after the last successful one.
    pub consecutive_failures: usize,
    /// Snapshots that have not started.
    pub pending: usize,
    /// The last successful backup, if there is one.
    pub last: Option<LastBackup>,
    /// The end of each PVC's last successful backup in Unix seconds, or 0 if it has none. With several repositories, the
    /// earliest of these times.
    pub pvcs: BTreeMap<String, i64>,
}

/// Measurements of a successful backup.
#[derive(Debug, Clone, Copy, Default)]
pub struct LastBackup {
    /// Unix time in seconds.
    pub ended_at: i64,
    /// Duration.
    pub seconds: i64,
    /// Logical size.
    pub bytes: i64,
    /// Number of files.
    pub files: i64,
}

/// The labels of an open problem. A missing namespace has no `pvc`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct PvcProblem {
    pub namespace: String,
    pub pvc: String,
    /// Empty if the repository reports the problem.
    pub policy: String,
    pub repository: String,
    pub reason: String,
    /// `error` or `warning`. Alerts have a label `severity` of their own.
    pub level: &'static str,
}

/// A gauge whose value is derived from a `T`.
struct Definition<T> {
    name: &'static str,
    help: &'static str,
    /// `None` removes the series.
    value: fn(&T) -> Option<i64>,
}

const POLICY_GAUGES: [Definition<PolicySummary>; 9] = [
    Definition {
        name: "kopiur_snapshot_consecutive_failures",
        help: "Failed Snapshots of a policy since its last successful backup",
        value: |summary| summary.consecutive_failures.try_into().ok(),
    },
    Definition {
        name: "kopiur_snapshot_gated",
        help: "Snapshots of a policy that are waiting to start",
        value: |summary| summary.pending.try_into().ok(),
    },
    Definition {
        name: "kopiur_policy_last_backup_size_bytes",
        help: "Logical size of a policy's last successful backup",
        value: |summary| Some(summary.last?.bytes),
    },
    Definition {
        name: "kopiur_policy_last_backup_duration_seconds",
        help: "Duration of a policy's last successful backup",
        value: |summary| Some(summary.last?.seconds),
    },
    Definition {
        name: "kopiur_policy_last_backup_files",
        help: "Files in a policy's last successful backup",
        value: |summary| Some(summary.last?.files),
    },
    // Kopiur has one series of these for each Snapshot.
    Definition {
        name: "kopiur_snapshot_size_bytes",
        help: "Alias of kopiur_policy_last_backup_size_bytes",
        value: |summary| Some(summary.last?.bytes),
    },
    Definition {
        name: "kopiur_snapshot_duration_seconds",
        help: "Alias of kopiur_policy_last_backup_duration_seconds",
        value: |summary| Some(summary.last?.seconds),
    },
    Definition {
        name: "kopiur_snapshot_files",
        help: "Alias of kopiur_policy_last_backup_files",
        value: |summary| Some(summary.last?.files),
    },
    Definition {
        name: "kopiur_snapshot_last_success_timestamp_seconds",
        help: "Unix time at which a policy's newest successful Snapshot finished",
        value: |summary| Some(summary.last?.ended_at),
    },
];

const REPOSITORY_GAUGES: [Definition<RepositoryStatus>; 3] = [
    Definition {
        name: "kopiur_repo_size_bytes",
        help: "Total logical size of a repository's backups at the last scan",
        value: |status| status.storage_stats.as_ref()?.total_size,
    },
    Definition {
        name: "kopiur_repo_snapshot_count",
        help: "Backups in a repository at the last scan",
        value: |status| status.storage_stats.as_ref()?.snapshot_count,
    },
    Definition {
        name: "kopiur_repo_discovered_snapshots",
        help: "Discovered Snapshot objects of a repository after the last scan",
        value: |status| status.catalog.as_ref()?.discovered_backup_count,
    },
];

const REPOSITORY_PHASES: [&str; 5] = ["Pending", "Initializing", "Ready", "Degraded", "Failed"];
const RESTORE_PHASES: [&str; 5] = ["Pending", "Resolving", "Restoring", "Completed", "Failed"];

/// Kopiur's queries identify the policy by either `name` or `policy`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfPolicy {
    namespace: String,
    name: String,
    policy: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfPvc {
    namespace: String,
    policy: String,
    pvc: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Phase {
    kind: &'static str,
    namespace: String,
    name: String,
    phase: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Refusal {
    namespace: String,
    reason: &'static str,
}

pub(super) struct Families {
    policies: [Family<OfPolicy, Gauge>; POLICY_GAUGES.len()],
    repositories: [Family<ByName, Gauge>; REPOSITORY_GAUGES.len()],
    pvcs: Family<OfPvc, Gauge>,
    /// The PVCs of each policy that have a series in `pvcs`.
    exported_pvcs: Mutex<HashMap<ObjectKey, Vec<String>>>,
    problems: Family<PvcProblem, Gauge>,
    /// The series in `problems` of each policy and repository.
    exported_problems: Mutex<HashMap<Dirty, HashSet<PvcProblem>>>,
    phases: Family<Phase, Gauge>,
    refusals: Family<Refusal, Counter>,
}

impl Families {
    pub(super) fn new(runtime: &Metrics) -> Self {
        Self {
            policies: POLICY_GAUGES.map(|gauge| runtime.leader_gauge(gauge.name, gauge.help)),
            repositories: REPOSITORY_GAUGES.map(|gauge| runtime.leader_gauge(gauge.name, gauge.help)),
            pvcs: runtime.leader_gauge(
                "kopiur_pvc_last_backup_success_timestamp_seconds",
                "Unix time at which the last good backup of a policy's PVC finished, or 0 if it has none",
            ),
            exported_pvcs: Mutex::default(),
            problems: runtime.leader_gauge(
                "kopiur_pvc_problem",
                "1 for each open problem of a PVC, and for each deleted namespace that has backups",
            ),
            exported_problems: Mutex::default(),
            phases: runtime.leader_gauge(
                "kopiur_resource_phase",
                "1 for the current phase of a Repository, ClusterRepository or Restore",
            ),
            refusals: runtime.metric(
                "kopiur_snapshot_refusals",
                "Backups blocked by a read-only repository, a missing permission or a quota",
            ),
        }
    }

    /// Replaces the series of a policy's PVCs.
    fn set_pvcs(&self, policy: &ObjectKey, times: BTreeMap<String, i64>) {
        let mut exported = self.exported_pvcs.lock();
        let previous = exported.remove(policy).unwrap_or_default();

        for pvc in previous.iter().chain(times.keys()) {
            let labels = OfPvc {
                namespace: policy.namespace.clone(),
                policy: policy.name.clone(),
                pvc: pvc.clone(),
            };
            set(&self.pvcs, &labels, times.get(pvc).copied());
        }

        if !times.is_empty() {
            exported.insert(policy.clone(), times.into_keys().collect());
        }
    }

    fn set_phase(&self, kind: &'static str, object: &ByName, all: [&'static str; 5], current: Option<&str>) {
        for phase in all {
            let ByName { namespace, name } = object.clone();
            let labels = Phase {
                kind,
                namespace,
                name,
                phase,
            };
            set(&self.phases, &labels, (current == Some(phase)).then_some(1));
        }
    }
}

impl BackupMetrics {
    /// Sets a policy's gauges. `None` removes the series.
    pub fn policy(&self, key: &ObjectKey, summary: Option<PolicySummary>) {
        let labels = OfPolicy {
            namespace: key.namespace.clone(),
            name: key.name.clone(),
            policy: key.name.clone(),
        };

        for (family, gauge) in self.objects.policies.iter().zip(POLICY_GAUGES) {
            set(family, &labels, summary.as_ref().and_then(gauge.value));
        }
        self.objects.set_pvcs(key, summary.unwrap_or_default().pvcs);
    }

    /// Replaces the problems that one policy or repository reports.
    pub fn pvc_problems(&self, reporter: Dirty, problems: HashSet<PvcProblem>) {
        let mut exported = self.objects.exported_problems.lock();
        for labels in exported.remove(&reporter).unwrap_or_default().union(&problems) {
            set(
                &self.objects.problems,
                labels,
                problems.contains(labels).then_some(1),
            );
        }

        if !problems.is_empty() {
            exported.insert(reporter, problems);
        }
    }

    /// Sets the phase and size of a repository object. `None` removes the series.
    pub fn repository(&self, key: &RepositoryKey, status: Option<&RepositoryStatus>) {
        let labels = ByName {
            namespace: key.namespace().unwrap_or_default().to_owned(),
            name: key.name().to_owned(),
        };

        for (family, gauge) in self.objects.repositories.iter().zip(REPOSITORY_GAUGES) {
            set(family, &labels, status.and_then(gauge.value));
        }

        let phase = status
            .and_then(|status| status.phase)
            .map(|phase| format!("{phase:?}"));
        self.objects
            .set_phase(key.kind(), &labels, REPOSITORY_PHASES, phase.as_deref());
    }

    /// Sets the phase of a Restore. `None` removes the series, and a Restore that only browses files has none.
    pub fn restore_phase(&self, key: &ObjectKey, restore: Option<&Restore>) {
        let labels = ByName {
            namespace: key.namespace.clone(),
            name: key.name.clone(),
        };

        let restore = restore.filter(|restore| restore.spec.target.browse.is_none() && !restore.spec.dry_run);
        let phase = restore.and_then(|restore| restore.status.as_ref()?.phase);
        let phase = phase.map(|phase| format!("{phase:?}"));
        self.objects
            .set_phase("Restore", &labels, RESTORE_PHASES, phase.as_deref());
    }

    /// Counts a backup that a restriction keeps from starting.
    pub fn refused(&self, namespace: &str, reason: Reason) {
        let labels = Refusal {
            namespace: namespace.to_owned(),
            reason: reason.as_str(),
        };
        self.objects.refusals.get_or_create(&labels).inc();
    }
}
