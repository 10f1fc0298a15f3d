//! The state from which the next step of a Restore is chosen.

use super::pvcs::Pvc;
use super::stage::Stage;
use crate::cache::keys::{self, ObjectKey, RepositoryKey};
use crate::cache::views::{JobView, RepositoryView};
use crate::jobs::credentials::projection::ProjectionScope;
use crate::jobs::driver::interruption::Interruption;
use crate::jobs::driver::limits::requeue::Requeue;
use crate::jobs::{Blocked, MoverJob};
use holdfast_api::Restore;
use holdfast_api::restore::{ResolvedRestore, RestoreStatus, TargetStatus};
use holdfast_api::workload::is_block;
use holdfast_core::backoff;
use holdfast_core::history::Entry;
use holdfast_core::restore::RestoreReason;
use holdfast_protocol::ids::RepositoryId;
use holdfast_protocol::restore::SnapshotQuery;
use jiff::{SignedDuration, Timestamp};
use std::sync::{Arc, LazyLock};

/// A Restore and the objects around it. A field is empty if the current stage does not need it.
#[derive(Debug, Clone)]
pub struct RestoreFacts {
    pub restore: Arc<Restore>,
    pub spec_errors: Vec<String>,
    /// Set by a caller that reports the results itself. The Restore then stays Ready, so that it does not fail the
    /// health checks of GitOps tools.
    pub is_background: bool,
    /// What `spec.source` refers to, until a snapshot is recorded.
    pub source: Option<SourceLookup>,
    /// The repository for the next Job, or why it cannot be used.
    pub repository: Option<Result<Arc<RepositoryView>, Blocked>>,
    /// Which projected credentials the next Job gets, if any.
    pub project_credentials: Option<ProjectionScope>,
    /// Why the backup quota would refuse the safety backups that a dry run checks.
    pub quota_refusal: Option<String>,
    /// The namespace that owns the selected snapshot.
    pub owning_namespace: Option<String>,
    /// The operator's namespace, if the Jobs and the prime PVC are there.
    pub central: Option<String>,
    /// The PVC that `spec.target` names.
    pub named_pvc: Option<Pvc>,
    /// Explains a deleted PVC whose volume would be lost if a user stopped a pod for this Restore.
    pub terminating_pvc: Option<String>,
    /// The PVCs whose `dataSourceRef` names the Restore, oldest first.
    pub claims: Vec<Pvc>,
    /// The temporary PVC that receives the data of a new PVC.
    pub prime_pvc: Option<Pvc>,
    /// The repository that is stored on the target PVC.
    pub stored_repository: Option<RepositoryKey>,
    /// A pod that uses the target PVC although the Restore needs it exclusively.
    pub conflicting_pod: Option<String>,
    /// The other PVCs whose files are in the target's directory, if that has to be checked before the next Job.
    pub pvcs_within: Vec<ObjectKey>,
    /// The Job of the current stage and attempt.
    pub job: Option<MoverJob>,
    /// What stopped `job`, if it did not end by itself.
    pub interruption: Option<Interruption>,
    /// Set if `job` cannot start and keeps another object waiting.
    pub requeue: Option<Requeue>,
    /// A pod of an earlier attempt that may still write.
    pub previous_pod: Option<String>,
    /// Other Jobs that still run, or hold a volume or a slot that is no longer needed.
    pub obsolete_jobs: Vec<Arc<JobView>>,
}

/// What `spec.source` refers to.
#[derive(Debug, Clone)]
pub enum SourceLookup {
    /// A referenced object is missing or not ready.
    Pending(RestoreReason, String),
    /// The source can never be restored.
    Rejected(RestoreReason, String),
    /// There is no such snapshot. Holds the cause.
    Missing(String),
    Known(Box<ResolvedRestore>),
    /// A Job has to search the repository.
    Query(Box<Query>),
}

/// The input of a lookup Job.
#[derive(Debug, Clone, Default)]
pub struct Query {
    pub repository: Option<RepositoryKey>,
    pub wanted: SnapshotQuery,
    /// The snapshot, if it is already known and the Job only reads what the backup recorded about its source.
    pub known: Option<Box<ResolvedRestore>>,
    /// The start of the last backup with lost data. The Job does not see those of other identities and repositories.
    pub lost_at: Option<Timestamp>,
    /// The newest backup that the Restore passes over, unless the Job finds a still newer one.
    pub newer: Option<NewerBackup>,
    /// What a command would ask about the newest backup, as sentences that each end with a space.
    pub doubts: String,
    /// The sentence that names the last good backup, if the newest is doubtful.
    pub last_good: Option<String>,
    /// The PVC's backups that a user can choose instead, oldest first.
    pub available: Vec<Entry>,
    /// What passing over `newer` leads to, if a complete list of Snapshots shows that without a Job.
    pub expected: Option<Outcome>,
    /// Another namespace has a policy like this one on the same storage, so the application has not moved from there.
    pub is_copy: bool,
    /// The unique ID of the repository to search. A scan or an edit of the policy can change it while the Job runs.
    pub unique_id: Option<RepositoryId>,
    /// Why another repository may have the backup, if the Job finds none.
    pub unlisted_elsewhere: Option<String>,
}

/// A backup that is newer than the one which a Restore selects.
#[derive(Debug, Clone)]
pub struct NewerBackup {
    pub started_at: Timestamp,
    pub reason: RestoreReason,
    /// Sentences that name the backup and, unless it is available, say how to get it back.
    pub description: String,
    /// The name of its Snapshot, if the backup is available.
    pub snapshot: Option<String>,
}

/// What a Restore provides if a user approves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The newest backup, despite [`Query::doubts`]. Approving one of the others also approves this.
    InDoubt,
    OlderBackup,
    /// Approving this also approves an older backup.
    NoData,
}

impl RestoreFacts {
    /// The facts that follow from the object alone.
    #[must_use]
    pub fn new(restore: Arc<Restore>) -> Self {
        let errors = holdfast_api::validate::restore(&restore.spec, restore.metadata.namespace.as_deref());
        Self {
            spec_errors: errors.iter().map(ToString::to_string).collect(),
            restore,
            is_background: false,
            source: None,
            repository: None,
            project_credentials: None,
            quota_refusal: None,
            owning_namespace: None,
            central: None,
            named_pvc: None,
            terminating_pvc: None,
            claims: Vec::new(),
            prime_pvc: None,
            stored_repository: None,
            conflicting_pod: None,
            pvcs_within: Vec::new(),
            job: None,
            interruption: None,
            requeue: None,
            previous_pod: None,
            obsolete_jobs: Vec::new(),
        }
    }

    #[must_use]
    pub fn stage(&self) -> Stage<'_> {
        Stage::of(&self.restore)
    }

    /// The status, which is empty for a new Restore.
    #[must_use]
    pub fn status(&self) -> &RestoreStatus {
        static EMPTY: LazyLock<RestoreStatus> = LazyLock::new(RestoreStatus::default);
        self.restore.status.as_ref().unwrap_or(&EMPTY)
    }

    #[must_use]
    pub fn key(&self) -> ObjectKey {
        ObjectKey::of(&*self.restore)
    }

    #[must_use]
    pub fn namespace(&self) -> &str {
        self.restore.metadata.namespace.as_deref().unwrap_or_default()
    }

    /// The namespace whose backups the Restore reads.
    #[must_use]
    pub fn source_namespace(&self) -> &str {
        self.restore.source_namespace().unwrap_or(self.namespace())
    }

    /// The namespace of the Jobs and of the prime PVC.
    #[must_use]
    pub fn job_namespace(&self) -> &str {
        self.central.as_deref().unwrap_or(self.namespace())
    }

    #[must_use]
    pub fn resolved(&self) -> Option<&ResolvedRestore> {
        self.status().resolved.as_ref()
    }

    /// The repository of the selected snapshot, or else the repository to search.
    #[must_use]
    pub fn repository_key(&self) -> Option<RepositoryKey> {
        match (self.resolved(), &self.source) {
            (Some(resolved), _) => keys::resolve(resolved.repository.as_ref()?, self.namespace()),
            (None, Some(SourceLookup::Query(query))) => query.repository.clone(),
            (None, _) => None,
        }
    }

    fn recorded_target(&self) -> Option<&TargetStatus> {
        self.status().target.as_ref()
    }

    /// UID of the target PVC. It is recorded before the first write, unless the Restore creates the PVC.
    #[must_use]
    pub fn recorded_pvc_uid(&self) -> Option<&str> {
        self.recorded_target()?.pvc_ref.as_ref()?.uid.as_deref()
    }

    /// UID of the PVC that a volume populator is filling.
    #[must_use]
    pub fn populating_uid(&self) -> Option<&str> {
        self.restore.spec.target.populator.as_ref()?;
        self.recorded_pvc_uid()
    }

    /// The name of the application's PVC, if the Restore populates a copy of it under another name.
    #[must_use]
    pub fn source_pvc(&self) -> Option<&str> {
        self.recorded_target()?.source_pvc.as_deref()
    }

    /// The recorded name of the prime PVC.
    #[must_use]
    pub fn recorded_prime(&self) -> Option<&str> {
        self.recorded_target()?.pvc_prime.as_deref()
    }

    /// The recorded PersistentVolume that holds the restored data.
    #[must_use]
    pub fn recorded_volume(&self) -> Option<&str> {
        self.recorded_target()?.volume.as_deref()
    }

    /// The PVC that ends up with the data, if it exists.
    #[must_use]
    pub fn target_pvc(&self) -> Option<&Pvc> {
        self.named_pvc.as_ref().or_else(|| {
            let uid = self.populating_uid()?;
            self.claims.iter().find(|pvc| pvc.uid == uid)
        })
    }

    /// Whether `pvc` claims to have been created by this Restore.
    #[must_use]
    pub fn created(&self, pvc: &Pvc) -> bool {
        pvc.created_by == self.restore.metadata.uid
    }

    /// Whether the selected snapshot is of a PVC with `volumeMode: Block`.
    #[must_use]
    pub fn reads_block_volume(&self) -> bool {
        let volume = self.resolved().and_then(|resolved| resolved.volume.as_ref());
        volume.is_some_and(|volume| volume.volume_mode.as_deref() == Some("Block"))
    }

    /// Whether the target PVC has or will have `volumeMode: Block`.
    #[must_use]
    pub fn targets_block_volume(&self) -> bool {
        self.target_pvc()
            .map_or_else(|| self.reads_block_volume(), |pvc| is_block(&pvc.object))
    }

    /// When the first restore Job was recorded.
    #[must_use]
    pub fn started_at(&self) -> Option<Timestamp> {
        self.status().timing.as_ref()?.start_time
    }

    /// Whether `spec.options.skipExisting` is set.
    #[must_use]
    pub fn skips_existing(&self) -> bool {
        let options = self.restore.spec.options.as_ref();
        options.is_some_and(|options| options.skip_existing == Some(true))
    }

    /// Whether a Job of the current stage exists or has existed.
    #[must_use]
    pub fn has_had_job(&self) -> bool {
        self.job.is_some() || self.status().job_uid.is_some() || self.status().attempts.is_some()
    }

    /// The time until the next attempt may start, if that is still ahead.
    #[must_use]
    pub fn remaining_backoff(&self, now: Timestamp) -> Option<SignedDuration> {
        let next = self.status().next_attempt_at?;
        backoff::REPOSITORY
            .waits(next, now)
            .then(|| next.duration_since(now))
    }

    /// How long the Restore has waited for a concurrency limit. That time counts toward no deadline.
    #[must_use]
    pub fn queued_for(&self, now: Timestamp) -> SignedDuration {
        let status = self.status();
        let current = now.duration_since(status.queued_since.unwrap_or(now));
        current + SignedDuration::from_secs(status.queued_seconds.unwrap_or(0).into())
    }

    /// Whether the spec changed since the status was written.
    #[must_use]
    pub fn is_edited(&self) -> bool {
        let observed = self.status().observed_generation;
        observed.is_some() && observed != self.restore.metadata.generation
    }

    /// Whether the progress belongs to an earlier spec. A volume that is already complete is still handed over.
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        let has_begun =
            self.resolved().is_some() || self.status().job.is_some() || self.status().attempts.is_some();
        let is_complete = self.stage() == Stage::HandingOver || self.recorded_volume().is_some();
        has_begun && self.is_edited() && !is_complete
    }
}
