//! The published health of PVCs, and the annotations that record acceptances (`docs/design/health.md`).

use crate::names;
use holdfast_core::health::{self, Health, overdue};
use holdfast_core::reasons::{Reason, Severity};
use jiff::Timestamp;
use kube::core::ObjectMeta;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use std::collections::BTreeMap;

/// Health of the PVCs that a policy backs up.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PolicyHealth {
    /// `Healthy`, or the reason of the most urgent problem and the number of others. For display only.
    pub summary: String,
    /// One entry for each PVC and repository, followed by at most 100 former PVCs of the policy that have a problem.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pvcs: Vec<PvcHealth>,
    /// Number of former PVCs with a problem that `pvcs` has no room for.
    pub omitted_pvcs: Option<u32>,
    /// Settings of at most 8 schedules that run the policy or, if none does, that last ran it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schedules: Vec<crate::protection::RecordedSchedule>,
    /// Where a workload first used each current or former PVC, by its name. An entry outlasts its PVC.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub mounts: BTreeMap<String, RecordedMount>,
    /// Generation of the policy that was evaluated.
    pub observed_generation: Option<i64>,
}

/// Problems of the PVCs that have backups in a repository, but no policy.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RepositoryHealth {
    /// `None`, or the reason of the most urgent problem and the number of others. For display only.
    pub summary: String,
    /// At most 100 PVCs that have a problem, errors first. Namespaces share the entries equally.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pvcs: Vec<PvcHealth>,
    /// Number of PVCs with a problem that `pvcs` has no room for.
    pub omitted_pvcs: Option<u32>,
    /// At most 1,000 deleted namespaces that this cluster has backed up, latest backup first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_namespaces: Vec<MissingNamespace>,
    /// Number of namespaces that `missingNamespaces` has no room for.
    pub omitted_namespaces: Option<u32>,
    /// Copies of at most 1,000 `loss-accepted` annotations, by `NAMESPACE/PVC`, which outlast the annotated objects.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub accepted_losses: BTreeMap<String, Timestamp>,
}

/// Health of one PVC's backups in one repository.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PvcHealth {
    /// Namespace of the PVC.
    pub namespace: String,
    /// Name of the PVC.
    pub pvc: String,
    /// Name of the Repository or ClusterRepository.
    pub repository: String,
    /// Newest good backup that has the PVC's data. Neither a safety backup nor one that was taken after an open loss.
    pub last_good_backup: Option<GoodBackup>,
    /// Newest backup that has the PVC's data, if it is doubtful and the week before it has no good one.
    pub doubtful_backup: Option<GoodBackup>,
    /// The PVC does not exist, and a user has accepted that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retired: bool,
    /// Since when the policy has been suspended or without its schedule. Also set if a user has accepted that.
    pub stopped_since: Option<Timestamp>,
    /// When backups become overdue, for each of at most 8 timetables.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overdue_clocks: Vec<OverdueClock>,
    /// Open problems, most urgent first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<Problem>,
}

/// How long a PVC has waited for a backup from one timetable. Re-creating a schedule or policy does not reset it.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OverdueClock {
    /// Cron expression, time zone and jitter in the schedule's spec.
    pub times: String,
    /// End of the last successful backup, or else the time from which backups were expected.
    pub since: Timestamp,
    /// When backups become overdue.
    pub overdue_at: Timestamp,
    /// Since when no schedule has had these times.
    pub absent_since: Option<Timestamp>,
}

impl OverdueClock {
    /// Maximum length of `times` in bytes, which follows from the limits of a schedule's fields.
    const TIMES_LIMIT: usize = 256;

    fn new(times: &str, clock: &overdue::Clock) -> Self {
        Self {
            times: times.to_owned(),
            since: clock.since,
            overdue_at: clock.overdue_at,
            absent_since: clock.absent_since,
        }
    }

    /// Whether a status can hold the clock.
    fn is_valid(&self) -> bool {
        let mut times = [self.since, self.overdue_at].into_iter().chain(self.absent_since);
        self.times.len() <= Self::TIMES_LIMIT && times.all(|time| time >= Timestamp::UNIX_EPOCH)
    }
}

impl From<&OverdueClock> for overdue::Clock {
    fn from(clock: &OverdueClock) -> Self {
        Self {
            since: clock.since,
            overdue_at: clock.overdue_at,
            absent_since: clock.absent_since,
        }
    }
}

/// A PVC's copy of the clocks in its policies' statuses. Its JSON is the value of [`names::OVERDUE_CLOCKS`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RecordedClocks {
    /// At most [`Self::LIMIT`], with those of absent policies first.
    pub entries: Vec<RecordedClock>,
}

/// The clock of one policy, repository and timetable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedClock {
    /// Name of the SnapshotPolicy.
    pub policy: String,
    /// Name of the Repository or ClusterRepository.
    pub repository: String,
    /// The clock as the policy last published it.
    #[serde(flatten)]
    pub clock: OverdueClock,
}

impl RecordedClocks {
    /// The most clocks that a PVC records. A tenant can write the annotation, and the operator caches it.
    pub const LIMIT: usize = 32;

    /// Reads the clocks of this PVC, without those that are malformed or older than the PVC.
    #[must_use]
    pub fn of(pvc: &ObjectMeta) -> Self {
        let text = pvc
            .annotations
            .as_ref()
            .and_then(|all| all.get(names::OVERDUE_CLOCKS));
        let entries: Vec<serde_json::Value> = text
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default();
        let entries = entries.iter().flat_map(RecordedClock::deserialize).collect();
        let mut recorded = Self { entries };

        let created_at = pvc
            .creation_timestamp
            .as_ref()
            .map(|time| time.0)
            .unwrap_or_default();
        recorded.entries.retain(|entry| {
            let has_valid_names =
                crate::reference::is_name(&entry.policy) && crate::reference::is_name(&entry.repository);
            has_valid_names && entry.clock.is_valid() && entry.clock.since >= created_at
        });
        recorded.entries.truncate(Self::LIMIT);
        recorded.entries.shrink_to_fit();
        recorded
    }

    /// The clocks of the policy with this name.
    pub fn of_policy<'a>(&'a self, policy: &'a str) -> impl Iterator<Item = &'a RecordedClock> {
        self.entries.iter().filter(move |entry| entry.policy == policy)
    }

    /// Evaluates whether backups are overdue for a PVC without a policy. `record` is that of the same PVC.
    #[must_use]
    pub fn without_policy(&self, record: &ScheduledBackups, now: Timestamp) -> Health {
        let (Some(policy), Some(stop)) = (&record.policy, record.stop) else {
            return Health::default();
        };

        let clocks: Vec<_> = self
            .of_policy(policy)
            .map(|entry| overdue::Clock::from(&entry.clock))
            .collect();
        overdue::without_policy(&clocks, stop.since, now)
    }
}

/// A backup that has a PVC's data.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GoodBackup {
    /// Name of the Snapshot.
    pub snapshot: String,
    /// Start of the backup.
    pub start_time: Timestamp,
    /// When the VolumeSnapshot that the backup read was taken. If unset, the data is from `startTime`.
    pub data_time: Option<Timestamp>,
    /// Logical size in bytes.
    pub size_bytes: Option<i64>,
}

impl GoodBackup {
    /// The time that the backup's data is from.
    #[must_use]
    pub fn data_time(&self) -> Timestamp {
        self.data_time.unwrap_or(self.start_time)
    }
}

/// An open problem of a PVC.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    /// PvcMissing, RestoreIncomplete, PvcRecreated, SourceShrank, SnapshotDeletionHeld, SnapshotsDamaged, BackupBlocked,
    /// BackupFailed, BackupsOverdue, NoBackup, RestoreTestFailed, HooksMissing, BackupsStopped, BackupsEmpty or
    /// DatabaseChanged.
    /// Later versions can add reasons.
    pub reason: String,
    /// Error or Warning.
    pub severity: ProblemSeverity,
    /// When the problem began, or else when the operator first saw it.
    pub since: Timestamp,
    /// One sentence that describes the problem.
    pub message: String,
    /// Reason of the underlying failure or wait, such as QuotaExceeded.
    pub cause: Option<String>,
    /// Snapshot that has the details. It may have been deleted.
    pub snapshot: Option<String>,
    /// Restore that has the details. It may have been deleted.
    pub restore: Option<String>,
    /// Value of the annotation `loss-accepted` that ends this problem and no later one. Unset if a user cannot accept it.
    pub accept_with: Option<Timestamp>,
}

/// Urgency of a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum ProblemSeverity {
    /// The state may be intended.
    Warning,
    /// Data or protection is missing.
    #[serde(other)]
    Error,
}

impl From<Severity> for ProblemSeverity {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Warning => Self::Warning,
            Severity::Normal | Severity::Transient | Severity::Error => Self::Error,
        }
    }
}

/// A deleted namespace whose PVCs have backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MissingNamespace {
    /// Name of the namespace.
    pub name: String,
    /// Number of its PVCs that have backups and were not retired.
    pub pvc_count: u32,
    /// Start of the newest of those backups.
    pub last_backup_time: Timestamp,
    /// When the operator first missed the namespace.
    pub since: Timestamp,
    /// Error, and Warning after a week.
    pub severity: ProblemSeverity,
}

impl MissingNamespace {
    /// The key and value of the ClusterRepository's annotation that accepts this loss and no later one.
    #[must_use]
    pub fn acceptance(&self) -> (String, Timestamp) {
        (namespace_key(&self.name), health::covering(self.last_backup_time))
    }
}

/// The key of the ClusterRepository's annotation that accepts the loss of a namespace.
#[must_use]
pub fn namespace_key(namespace: &str) -> String {
    format!("{}{namespace}", names::NAMESPACE_LOSS_ACCEPTED_PREFIX)
}

/// The value of [`names::LOSS_ACCEPTED`] on a PVC or Snapshot, if it is a valid time since 1970.
#[must_use]
pub fn accepted_before(metadata: &ObjectMeta) -> Option<Timestamp> {
    let text = metadata.annotations.as_ref()?.get(names::LOSS_ACCEPTED)?;
    text.parse().ok().filter(|time| *time >= Timestamp::UNIX_EPOCH)
}

/// A restore that began to overwrite a whole PVC. Its JSON is the value of [`names::RESTORE_UNFINISHED`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UnfinishedRestore {
    /// UID of the PVC.
    pub pvc_uid: String,
    /// Name of the Restore.
    pub restore: String,
    /// Name of its first Job that may have written.
    pub job: String,
    /// When that Job was created.
    pub time: Timestamp,
}

impl UnfinishedRestore {
    /// Reads the record of this PVC.
    #[must_use]
    pub fn of(pvc: &ObjectMeta) -> Option<Self> {
        let record: Self =
            serde_json::from_str(pvc.annotations.as_ref()?.get(names::RESTORE_UNFINISHED)?).ok()?;
        (pvc.uid.as_ref() == Some(&record.pvc_uid) && crate::reference::is_name(&record.restore))
            .then_some(record)
    }
}

/// The fact that a PVC has or had scheduled backups. Its JSON is the value of [`names::SCHEDULED_BACKUPS`].
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ScheduledBackups {
    /// UID of the PVC. A copy of the annotation on another PVC is ignored.
    pub pvc_uid: String,
    /// Name of the last policy, if it is known.
    pub policy: Option<String>,
    /// A repository that has the backups.
    pub repository: crate::shared::RepositoryRef,
    /// Set while the lack of a schedule or policy is a problem.
    pub stop: Option<RecordedStop>,
    /// The first known use of the PVC. It stays when the workload moves to another PVC.
    pub mount: Option<RecordedMount>,
}

/// Where a workload used a PVC.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecordedMount {
    /// Name of the Deployment or StatefulSet.
    pub workload: String,
    /// Name of the container's image, without its registry, path or version.
    pub image: String,
    /// Path in the container.
    pub path: String,
}

/// The state of a PVC's problem `BackupsStopped`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedStop {
    /// When the operator first missed the schedule or policy.
    pub since: Timestamp,
    /// Error or Warning.
    pub severity: ProblemSeverity,
}

impl ScheduledBackups {
    /// Reads the record of this PVC. `None` if it is missing or malformed.
    #[must_use]
    pub fn of(pvc: &ObjectMeta) -> Option<Self> {
        let text = pvc.annotations.as_ref()?.get(names::SCHEDULED_BACKUPS)?;
        let (record, _) = holdfast_core::lenient::read::<Self>(text, &["pvcUid", "repository"], |_| true)?;
        let has_valid_names = std::iter::once(&record.repository.name)
            .chain(&record.repository.namespace)
            .chain(&record.policy)
            .all(|name| crate::reference::is_name(name));

        (pvc.uid.as_ref() == Some(&record.pvc_uid) && has_valid_names).then_some(record)
    }
}

impl Problem {
    /// Converts a problem of the PVC named `pvc`.
    #[must_use]
    pub fn new(pvc: &str, problem: &health::Problem) -> Self {
        Self {
            reason: problem.kind.reason().to_string(),
            severity: problem.severity.into(),
            since: problem.evidence.since,
            message: problem.message(pvc),
            cause: problem.evidence.cause.map(|cause| cause.to_string()),
            snapshot: problem.evidence.snapshot.clone(),
            restore: problem.evidence.restore.clone(),
            accept_with: problem.accept_with,
        }
    }
}

impl PvcHealth {
    /// Whether a problem says that the PVC is being deleted, and still has its volume.
    #[must_use]
    pub fn is_terminating(&self) -> bool {
        let mut causes = self
            .problems
            .iter()
            .filter_map(|problem| problem.cause.as_deref());
        causes.any(|cause| cause == Reason::PvcTerminating.as_str())
    }

    /// The backup that gives the PVC its data back.
    #[must_use]
    pub fn best_backup(&self) -> Option<&GoodBackup> {
        self.doubtful_backup.as_ref().or(self.last_good_backup.as_ref())
    }

    /// Converts the result of [`health::evaluate`].
    #[must_use]
    pub fn new(namespace: &str, pvc: &str, repository: &str, health: &Health) -> Self {
        let problems = health.problems.iter().map(|problem| Problem::new(pvc, problem));
        let clocks = health.clocks.iter().take(crate::protection::SCHEDULES_LIMIT);
        let convert = |backup: &health::Backup| GoodBackup {
            snapshot: backup.name.clone(),
            start_time: backup.started_at,
            data_time: backup.data_time,
            size_bytes: backup.bytes.and_then(|bytes| bytes.try_into().ok()),
        };
        Self {
            namespace: namespace.to_owned(),
            pvc: pvc.to_owned(),
            repository: repository.to_owned(),
            last_good_backup: health.last_good.as_ref().map(convert),
            doubtful_backup: health.doubtful.as_ref().map(convert),
            retired: health.is_retired,
            stopped_since: None,
            overdue_clocks: clocks
                .map(|(times, clock)| OverdueClock::new(times, clock))
                .collect(),
            problems: problems.collect(),
        }
    }

    /// Adds problems at their place in the order of urgency.
    pub fn add_problems<'a>(&mut self, problems: impl IntoIterator<Item = &'a health::Problem>) {
        let added = problems
            .into_iter()
            .map(|problem| Problem::new(&self.pvc, problem));
        self.problems.extend(added);
        self.problems.sort_by_key(|problem| {
            health::Kind::ALL
                .iter()
                .position(|kind| problem.reason == kind.reason())
        });
    }

    /// The open problem with this reason.
    #[must_use]
    pub fn problem(&self, reason: Reason) -> Option<&Problem> {
        self.problems.iter().find(|problem| problem.reason == reason)
    }
}
