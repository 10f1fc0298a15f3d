//! Collects the health that the operator publishes for each PVC, and puts it in plain words
//! (`docs/design/plugin.md#findings`). This module has no rule of its own for what is healthy.

mod lag;
mod published;
mod state;
mod stops;
mod unpublished;

use holdfast_api::SnapshotPolicy;
use holdfast_api::health::{Problem, ProblemSeverity, PvcHealth};
use holdfast_core::health::Kind;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;

pub use self::lag::{PUBLISHING_DELAY, may_lag, wait_for_policy_status};
pub use self::published::{missing_namespaces, of_repositories};
pub use self::state::{State, Tone};
use super::index::Index;
use super::{Related, Severity};
use crate::client::object_name::ObjectName;

/// Every PVC of a policy, and every other PVC that has a problem, sorted by namespace and name.
///
/// | Source | Has the health of |
/// |---|---|
/// | A policy's status | Its current and former PVCs |
/// | A repository's status | The PVCs that have only discovered backups |
/// | The PVC's Snapshots | The PVCs that those statuses omit, or whose status the user may not read |
/// | The PVC's annotation | A PVC whose backups stopped with its policy. This problem adds to any others |
pub fn volumes<'a>(index: &Index<'a>, now: Timestamp) -> Vec<Volume<'a>> {
    let inventory = index.inventory;

    let mut volumes = published::by_policies(inventory);
    volumes.extend(published::by_repositories(inventory));

    // Without the list of PVCs, every PVC would look deleted.
    if inventory.has_all_pvcs {
        let omitted = unpublished::volumes(index, &volumes, now);
        volumes.extend(omitted);
        stops::add(index, &mut volumes, now);
    }

    volumes.sort_by_cached_key(Volume::pvc);
    volumes
}

/// Like [`volumes`], without the last good backups that a scan may be about to supersede.
pub fn reported_volumes<'a>(index: &Index<'a>, now: Timestamp) -> Vec<Volume<'a>> {
    let mut all = volumes(index, now);
    for volume in all.iter_mut().filter(|volume| volume.is_being_listed(index)) {
        (volume.health.last_good_backup, volume.health.doubtful_backup) = (None, None);
    }
    all
}

/// The backups of one PVC in one repository.
#[derive(Debug)]
pub struct Volume<'a> {
    pub health: PvcHealth,
    /// The policy that backs up the PVC, or did so and still has its backups.
    pub policy: Option<&'a SnapshotPolicy>,
    pub repository: Option<ObjectName>,
    /// False if the operator has not evaluated the PVC for the policy's current spec.
    pub is_evaluated: bool,
}

impl Volume<'_> {
    fn without_policy(health: PvcHealth, repository: Option<ObjectName>) -> Self {
        Self {
            health,
            policy: None,
            repository,
            is_evaluated: true,
        }
    }

    /// The name of the PVC, which may not exist.
    pub fn pvc(&self) -> ObjectName {
        ObjectName::new::<PersistentVolumeClaim>(Some(&self.health.namespace), &self.health.pvc)
    }

    /// The objects that a finding about this volume concerns.
    pub fn related(&self) -> Related {
        Related {
            policy: self.policy.map(ObjectName::of),
            pvc: Some(self.pvc()),
            repository: self.repository.clone(),
        }
    }

    /// Whether the published health says that the PVC does not exist or is being deleted.
    pub fn is_absent(&self) -> bool {
        let mut problems = self.health.problems.iter();
        self.health.retired
            || self.health.is_terminating()
            || problems.any(|problem| {
                problem.reason == Reason::PvcMissing || cause(problem) == Some(Reason::SourcePvcMissing)
            })
    }
}

impl From<ProblemSeverity> for Severity {
    fn from(severity: ProblemSeverity) -> Self {
        match severity {
            ProblemSeverity::Error => Self::Error,
            ProblemSeverity::Warning => Self::Warning,
        }
    }
}

/// The kind of the problem. `None` if a later version of the operator has reported it.
pub fn kind(problem: &Problem) -> Option<Kind> {
    Kind::ALL
        .iter()
        .copied()
        .find(|kind| problem.reason == kind.reason())
}

/// The underlying failure or wait, if the problem has one that this version knows.
pub fn cause(problem: &Problem) -> Option<Reason> {
    Reason::parse(problem.cause.as_ref()?)
}

/// Whether the problem follows from the deletion of a PVC, whose volume may have been retained.
pub fn may_have_left_volume(problem: &Problem) -> bool {
    matches!(kind(problem), Some(Kind::Missing | Kind::Recreated))
        || cause(problem) == Some(Reason::SourcePvcMissing)
}
