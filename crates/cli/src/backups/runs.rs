//! Creates objects, and reads the progress and outcome of those that run once.

use anyhow::{Result, bail};
use holdfast_api::restore::RestorePhase;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{Restore, Snapshot, conditions};
use holdfast_core::reasons::{Reason, Severity};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::ResourceExt as _;
use kube::api::PostParams;
use serde::Serialize;

use crate::backups::progress::Progress;
use crate::client::MANAGER;
use crate::client::connect::{Connection, scoped};
use crate::client::objects::{self, Object};
use crate::client::patch::RequestMode;
use crate::client::text::printable;

/// How a run has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Succeeded,
    Failed,
}

/// An object that runs once.
pub trait Run: Object + Serialize {
    /// Whether the Job's log is still available after the run has failed.
    fn keeps_log(&self) -> bool {
        true
    }

    /// The conditions in the status.
    fn conditions(&self) -> &[Condition];

    /// `None` until the run ends.
    fn outcome(&self) -> Option<Outcome>;

    /// The bytes processed so far; `None` until the run's mover reports them.
    fn progress(&self) -> Option<Progress> {
        None
    }
}

/// Implements [`Run::conditions`]. The status types have the same field, but no common trait.
macro_rules! conditions_from_status {
    () => {
        fn conditions(&self) -> &[Condition] {
            self.status
                .as_ref()
                .map_or(&[], |status| status.conditions.as_slice())
        }
    };
}
pub(crate) use conditions_from_status;

impl Run for Snapshot {
    conditions_from_status!();

    /// A backup can fail before its pod starts, for example in a hook.
    fn keeps_log(&self) -> bool {
        self.status.as_ref().is_some_and(|status| {
            status.job.is_some()
                && status
                    .failure
                    .iter()
                    .all(|failure| failure.class != Reason::PodNotStarted)
        })
    }

    fn outcome(&self) -> Option<Outcome> {
        match self.status.as_ref()?.phase? {
            SnapshotPhase::Succeeded | SnapshotPhase::Unchanged | SnapshotPhase::Discovered => {
                Some(Outcome::Succeeded)
            }
            SnapshotPhase::Failed | SnapshotPhase::Deleting | SnapshotPhase::Unknown => Some(Outcome::Failed),
            SnapshotPhase::Pending | SnapshotPhase::Running => {
                conditions::is_true(self.conditions(), conditions::STALLED).then_some(Outcome::Failed)
            }
        }
    }

    fn progress(&self) -> Option<Progress> {
        let progress = self.status.as_ref()?.progress.as_ref()?;
        Progress::new(progress.bytes_processed, progress.bytes_total)
    }
}

impl Run for Restore {
    conditions_from_status!();

    /// The operator deletes a failed Job to release its temporary PVC.
    fn keeps_log(&self) -> bool {
        let target = self.status.as_ref().and_then(|status| status.target.as_ref());
        target.is_none_or(|target| target.pvc_prime.is_none())
    }

    fn outcome(&self) -> Option<Outcome> {
        match self.status.as_ref()?.phase? {
            RestorePhase::Completed => Some(Outcome::Succeeded),
            RestorePhase::Failed | RestorePhase::Unknown => Some(Outcome::Failed),
            RestorePhase::Pending | RestorePhase::Resolving | RestorePhase::Restoring => None,
        }
    }

    fn progress(&self) -> Option<Progress> {
        let progress = self.status.as_ref()?.progress.as_ref()?;
        // The operator sets the number of files only at the end. The result reports those counts, not the progress.
        if progress.files_restored != 0 {
            return None;
        }
        Progress::new(progress.bytes_restored, progress.bytes_total)
    }
}

/// The `Ready` condition, if it reports an error that a user has to fix.
pub fn obstacle(list: &[Condition]) -> Option<&Condition> {
    let ready = conditions::get(list, conditions::READY)?;
    let is_error = Reason::parse(&ready.reason)?.severity() == Severity::Error;

    (ready.status == "False" && is_error).then_some(ready)
}

/// Whether a backup limit of the namespace blocks the object.
pub fn needs_quota(object: &impl Run) -> bool {
    has_reason(object, &[Reason::QuotaExceeded])
}

/// Whether the `Ready` condition has one of these reasons.
pub fn has_reason(object: &impl Run, reasons: &[Reason]) -> bool {
    conditions::get(object.conditions(), conditions::READY)
        .is_some_and(|ready| reasons.iter().any(|reason| ready.reason == *reason))
}

/// Fails if the operator would reject the object.
pub fn validate<K: kube::Resource<DynamicType = ()> + Serialize>(object: &K) -> Result<()> {
    match holdfast_api::manifest::violations(&serde_json::to_value(object)?)?.first() {
        Some(violation) => bail!("the {} would be invalid: {violation}", K::kind(&())),
        None => Ok(()),
    }
}

/// The object as `kind/name`.
pub fn title<K: Run>(object: &K) -> String {
    format!("{}/{}", K::kind(&()).to_lowercase(), object.name_any())
}

/// The message of the `Ready` condition.
pub fn message(object: &impl Run) -> String {
    let ready = conditions::get(object.conditions(), conditions::READY);
    printable(ready.map_or("Waiting for the operator.", |ready| ready.message.as_str()))
}

/// Creates the object in its namespace.
pub async fn create<K: Object + Serialize>(
    connection: &Connection,
    object: &K,
    mode: RequestMode,
) -> Result<K> {
    let namespace = object.meta().namespace.as_deref();
    let params = PostParams {
        dry_run: mode.is_dry_run(),
        field_manager: Some(MANAGER.to_owned()),
    };

    scoped::<K>(connection, namespace)
        .create(&params, object)
        .await
        .map_err(|error| objects::failed("create", &K::plural(&()), namespace, error))
}
