//! Decides everything that differs between the targets of a Restore. Other modules ask [`Target`] instead of reading
//! `spec.target`.
//!
//! | | New PVC | Existing PVC | Volume populator |
//! |---|---|---|---|
//! | The Job writes to | a prime PVC | the PVC | a prime PVC |
//! | The Job starts when | the PVC is admitted | no pod uses the PVC | a PVC names the Restore |
//! | Afterwards | the volume is rebound | nothing | the volume is rebound |
//! | The Restore runs | once | once | once for each PVC |
//!
//! A new PVC that is restored [`in_place`] follows the second column once the Restore has created it.

mod existing_pvc;
pub mod in_place;
pub mod new_pvc;
mod placement;
mod populator;
pub mod prime;
pub mod shared_directory;

use super::facts::RestoreFacts;
use super::job;
use super::pvcs::Pvc;
use super::stage::Stage;
use super::step::{POLL_INTERVAL, RestoreStep};
use crate::cache::views::JobView;
use crate::context::{Context, Error};
use crate::jobs::pod::colocation;
use crate::jobs::pod::selinux::share_selinux_level;
use crate::jobs::volumes::shared::{self, Purpose};
use crate::jobs::{Mover, StartError, Workloads, blocked};
use holdfast_api::restore::{NewPvc, PvcIdentity, PvcRef, RestoreTarget, TargetStatus};
use holdfast_api::terminating::TerminatingPvc;
use holdfast_api::{Restore, names};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use holdfast_core::restore::RestoreReason;
use holdfast_protocol::work::Operation;
use holdfast_runtime::read::find;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};

/// Where a Restore puts the files.
#[derive(Debug, Clone, Copy)]
pub enum Target<'a> {
    /// `spec.target.pvc`: the Restore creates the PVC.
    NewPvc(&'a NewPvc),
    /// `spec.target.pvc` with `status.target.inPlace`: the Restore creates the PVC, and the Job writes to it.
    NewPvcInPlace(&'a NewPvc),
    /// `spec.target.pvcRef`.
    ExistingPvc(&'a PvcRef),
    /// `spec.target.populator`: the Restore fills each PVC whose `dataSourceRef` names it.
    Populator,
    /// The Restore has no volume, and only looks up its snapshot.
    None,
}

/// Properties of the target.
impl<'a> Target<'a> {
    #[must_use]
    pub fn of(restore: &'a Restore) -> Self {
        let RestoreTarget {
            pvc,
            pvc_ref,
            populator,
            browse: _,      // Has no volume.
            stream_exec: _, // Unsupported.
        } = &restore.spec.target;
        match (pvc, pvc_ref, populator) {
            (Some(new), _, _) if existing_pvc::is_in_place(restore) => Self::NewPvcInPlace(new),
            (Some(new), _, _) => Self::NewPvc(new),
            (None, Some(existing), _) => Self::ExistingPvc(existing),
            (None, None, Some(_)) => Self::Populator,
            (None, None, None) => Self::None,
        }
    }

    #[must_use]
    pub fn has_volume(self) -> bool {
        !matches!(self, Self::None)
    }

    /// Whether the Restore serves one PVC after another, and may be edited and re-created.
    #[must_use]
    pub fn repeats(self) -> bool {
        matches!(self, Self::Populator)
    }

    /// Whether the files go to a new volume behind a prime PVC.
    #[must_use]
    pub fn uses_prime(self) -> bool {
        matches!(self, Self::NewPvc(_) | Self::Populator)
    }

    /// Whether the volume is provisioned for this Restore.
    #[must_use]
    pub fn is_new_volume(self) -> bool {
        matches!(self, Self::NewPvc(_) | Self::NewPvcInPlace(_) | Self::Populator)
    }

    /// Whether the Job must write nothing if the volume has files. A PVC that gets its volume with the Job's pod shows its
    /// directory only afterwards.
    #[must_use]
    pub fn expects_no_files(self, facts: &RestoreFacts) -> bool {
        self.is_new_volume() || shared_directory::checked_pvc(facts).is_some_and(|pvc| !pvc.bound)
    }

    /// Whether the target PVC takes its settings from the backup.
    #[must_use]
    pub fn copies_settings(self) -> bool {
        matches!(self, Self::NewPvc(_) | Self::NewPvcInPlace(_))
    }

    /// Whether nothing else writes to the volume until the Restore ends, so that another attempt destroys no data.
    #[must_use]
    pub fn is_exclusive(self, restore: &Restore) -> bool {
        match self {
            Self::NewPvc(_) | Self::Populator => !restore.spec.dry_run,
            Self::NewPvcInPlace(_) | Self::ExistingPvc(_) => existing_pvc::exclusive_pvc(restore).is_some(),
            Self::None => false,
        }
    }

    /// Whether the PVC is handed over with whatever can be read from a damaged snapshot.
    #[must_use]
    pub fn accepts_incomplete(self, restore: &Restore) -> bool {
        let mut options = restore.spec.options.iter();
        matches!(self, Self::NewPvc(_)) && options.any(|options| options.ignore_errors == Some(true))
    }

    /// The name of the PVC that ends up with the data. `None` for a populator that has no PVC.
    #[must_use]
    pub fn pvc_name(self, facts: &'a RestoreFacts) -> Option<&'a str> {
        match self {
            Self::NewPvc(new) | Self::NewPvcInPlace(new) => Some(&new.name),
            Self::ExistingPvc(existing) => Some(&existing.name),
            Self::Populator => Some(&facts.status().target.as_ref()?.pvc_ref.as_ref()?.name),
            Self::None => None,
        }
    }

    /// The name of the PVC that the restore Job mounts.
    #[must_use]
    pub fn pvc_to_write(self, facts: &RestoreFacts) -> Option<String> {
        match self {
            Self::NewPvc(_) | Self::Populator => Some(job::prime_name(facts)),
            Self::NewPvcInPlace(NewPvc { name, .. }) | Self::ExistingPvc(PvcRef { name, .. }) => {
                Some(name.clone())
            }
            Self::None => None,
        }
    }

    /// Records the PVC that the restore Job mounts, so that later attempts find the same one.
    pub fn record_volume(self, facts: &RestoreFacts, status: &mut TargetStatus) {
        match self {
            Self::NewPvc(_) | Self::Populator => status.pvc_prime = Some(job::prime_name(facts)),
            Self::NewPvcInPlace(NewPvc { name, .. }) | Self::ExistingPvc(PvcRef { name, .. }) => {
                status.pvc_ref = Some(PvcIdentity {
                    name: name.clone(),
                    uid: facts.target_pvc().map(|pvc| pvc.uid.clone()),
                });
            }
            Self::None => {}
        }
    }

    /// When the data was requested, which is the start of `waitTimeout`.
    #[must_use]
    pub fn requested_at(self, facts: &RestoreFacts) -> Timestamp {
        let created = facts.restore.metadata.creation_timestamp.as_ref();
        let created = created.map_or(Timestamp::UNIX_EPOCH, |time| time.0);
        if let Self::Populator = self
            && let Some(pvc) = facts.target_pvc()
        {
            return pvc.created.max(created);
        }
        created
    }

    /// Tells the user how to repeat a failed restore.
    #[must_use]
    pub fn how_to_retry(self) -> &'static str {
        match self {
            Self::Populator => "Re-create the target PVC.",
            Self::NewPvc(_) | Self::NewPvcInPlace(_) | Self::ExistingPvc(_) | Self::None => {
                "Create a new Restore."
            }
        }
    }

    /// Tells the user how to get the data without a PVC that Holdfast creates in the target's StorageClass.
    #[must_use]
    pub fn how_to_avoid_class(self, facts: &RestoreFacts) -> &'static str {
        let original = facts
            .resolved()
            .and_then(|backup| backup.volume.as_ref()?.name.as_deref());
        // Any other PVC that the user creates in that class could get the original's directory too.
        let is_original = original == self.pvc_name(facts) && facts.source_namespace() == facts.namespace();
        match self {
            Self::Populator if facts.restore.is_test() => {
                "Choose another class with `protect --test --test-storage-class`, or remove the test with `protect --no-test`."
            }
            Self::Populator if !is_original => "Re-create the PVC with another storageClassName.",
            _ if !is_original => {
                "Repeat the command with --storage-class and another class. In a Restore, set spec.target.pvc.storageClassName."
            }
            Self::Populator => {
                "Re-create the PVC with another storageClassName. Or re-create it without dataSourceRef and selector, and \
                 fill it with `kubectl holdfast rollback POLICY`."
            }
            Self::NewPvc(_) | Self::NewPvcInPlace(_) | Self::ExistingPvc(_) | Self::None => {
                "Repeat the command with --storage-class and another class. Or create the PVC from your own manifest, and \
                 repeat the command, which then says how to write into it. In a Restore, set spec.target.pvc.storageClassName or \
                 spec.target.pvcRef."
            }
        }
    }

    /// Whether a Job follows the selection of a snapshot. The dry run of a new PVC has no volume to check.
    #[must_use]
    pub fn runs_job(self, facts: &RestoreFacts) -> bool {
        let is_dry_run = facts.restore.spec.dry_run;
        match self {
            Self::NewPvc(_) | Self::Populator => !is_dry_run,
            Self::NewPvcInPlace(_) | Self::ExistingPvc(_) => true,
            Self::None => false,
        }
    }

    /// Whether `job` may keep a prime PVC, which it owns or its pod has mounted.
    #[must_use]
    pub fn may_hold_prime(self, facts: &RestoreFacts, job: &JobView) -> bool {
        // Only the pod's log lists all files that are missing from a volume that was handed over incomplete.
        let needs_log = self.accepts_incomplete(&facts.restore) && facts.recorded_volume().is_some();
        // An earlier attempt may have had a prime PVC.
        let has_switched = matches!(self, Self::NewPvcInPlace(_)) && facts.stage() != Stage::Finished;
        (self.uses_prime() || has_switched)
            && !needs_log
            && job.label(names::OP_LABEL) == Some(names::OP_RESTORE)
    }
}

/// Decisions, in the order of the stages. A result of `None` lets the stage continue.
impl Target<'_> {
    /// Chooses the PVC to fill.
    #[must_use]
    pub fn choose_pvc(self, facts: &RestoreFacts) -> Option<RestoreStep> {
        match self {
            Self::Populator => populator::choose_pvc(facts),
            Self::NewPvc(_) | Self::NewPvcInPlace(_) | Self::ExistingPvc(_) | Self::None => None,
        }
    }

    /// Fails a Restore whose target can never receive the data. A new PVC waits until a deleted one of its name is gone.
    #[must_use]
    pub fn reject(self, facts: &RestoreFacts) -> Option<RestoreStep> {
        if let Some(repository) = &facts.stored_repository {
            let message =
                format!("The target PVC stores the data of {repository}. Restore to a different PVC.");
            return Some(RestoreStep::Fail(RestoreReason::TargetIsRepository, message));
        }

        if let Some(message) = facts.terminating_pvc.clone() {
            // A Restore that waited for an existing PVC would overwrite the volume once a user has rescued it.
            return Some(if self.is_new_volume() {
                RestoreStep::Wait(Reason::PvcTerminating.into(), message, POLL_INTERVAL)
            } else {
                RestoreStep::Fail(RestoreReason::TargetTerminating, message)
            });
        }

        if facts.central.is_some() {
            return self.reject_for_central_mover(facts);
        }
        None
    }

    /// Applies the limits of central movers (`docs/design/central-movers.md#restores`).
    fn reject_for_central_mover(self, facts: &RestoreFacts) -> Option<RestoreStep> {
        if let Self::ExistingPvc(existing) = self {
            let message = format!(
                "spec.target.pvcRef is not available with central movers, which cannot mount the existing PVC {}. \
                 Restore into a new PVC with spec.target.pvc, or with `{}`.",
                existing.name,
                Command::new("restore snapshot/NAME")
                    .option("--to", "NEW-PVC")
                    .namespace(facts.namespace())
            );
            return Some(RestoreStep::Fail(RestoreReason::TargetUnsuitable, message));
        }

        let settings = facts.restore.spec.mover.as_ref();
        if let Some(message) = settings.and_then(|mover| mover.central_violation()) {
            return Some(RestoreStep::Fail(RestoreReason::InvalidSpec, message.to_owned()));
        }

        let message = "Central movers cannot restore block volumes (volumeMode: Block). Ask an \
            administrator to restore it through a repository without spec.execution.";
        (facts.reads_block_volume() || facts.targets_block_volume())
            .then(|| RestoreStep::Fail(RestoreReason::TargetUnsuitable, message.to_owned()))
    }

    /// Waits or fails if the target cannot receive the data now.
    #[must_use]
    pub fn check(self, facts: &RestoreFacts, now: Timestamp) -> Option<RestoreStep> {
        prime::check(facts, self.how_to_retry()).or_else(|| match self {
            Self::NewPvc(_) => new_pvc::check(facts),
            Self::NewPvcInPlace(_) => in_place::check(facts, now),
            Self::ExistingPvc(_) => {
                shared_directory::check(facts).or_else(|| existing_pvc::check(facts, now))
            }
            Self::Populator => populator::check(facts),
            Self::None => None,
        })
    }

    /// Creates the PVCs that an unfinished Job still lacks.
    #[must_use]
    pub fn provision(self, facts: &RestoreFacts) -> Option<RestoreStep> {
        match self {
            Self::NewPvc(_) | Self::Populator if facts.prime_pvc.is_none() => Some(RestoreStep::CreatePrime),
            Self::NewPvc(_) => new_pvc::reserve(facts),
            Self::Populator | Self::NewPvcInPlace(_) | Self::ExistingPvc(_) | Self::None => None,
        }
    }

    /// Moves the written volume to the target PVC. `None` once that PVC is bound to it.
    #[must_use]
    pub fn hand_over(self, facts: &RestoreFacts, now: Timestamp) -> Option<RestoreStep> {
        let remedy = self.how_to_retry();
        match self {
            Self::NewPvc(_) => self
                .check(facts, now)
                .or_else(|| new_pvc::reserve(facts))
                .or_else(|| prime::hand_over(facts, remedy)),
            Self::Populator => self.check(facts, now).or_else(|| prime::hand_over(facts, remedy)),
            Self::NewPvcInPlace(_) | Self::ExistingPvc(_) | Self::None => None,
        }
    }

    /// Creates or binds the target PVC without data, and then completes the Restore.
    #[must_use]
    pub fn leave_empty(self, facts: &RestoreFacts, now: Timestamp) -> RestoreStep {
        let is_dry_run = facts.restore.spec.dry_run;
        let step = match self {
            Self::NewPvc(_) if facts.named_pvc.is_none() && !is_dry_run => Some(RestoreStep::CreatePvc),
            Self::NewPvc(_) => self.check(facts, now),
            Self::Populator if facts.prime_pvc.is_none() && facts.recorded_volume().is_none() => {
                self.check(facts, now).or(Some(RestoreStep::CreatePrime))
            }
            Self::Populator => self.hand_over(facts, now),
            Self::NewPvcInPlace(_) | Self::ExistingPvc(_) | Self::None => None,
        };

        let result = if self.uses_prime() && !is_dry_run {
            "the volume is empty"
        } else {
            "the target is unchanged"
        };
        let message = format!("No backup was found and onMissingSnapshot is Continue, so {result}.");
        step.unwrap_or(RestoreStep::Finish(RestoreReason::NoSnapshot, message))
    }

    /// Gives a finished Restore more work.
    #[must_use]
    pub fn next_pvc(self, facts: &RestoreFacts) -> Option<RestoreStep> {
        match self {
            Self::Populator => populator::next_pvc(facts),
            Self::NewPvc(_) | Self::NewPvcInPlace(_) | Self::ExistingPvc(_) | Self::None => None,
        }
    }
}

/// Requests to the API server.
impl Target<'_> {
    /// Reads the PVCs that ask for the data.
    pub async fn observe_pvcs(self, ctx: &Context, facts: &mut RestoreFacts) -> Result<(), Error> {
        match self {
            Self::Populator => facts.claims = populator::claims(ctx, facts).await?,
            Self::NewPvc(NewPvc { name, .. })
            | Self::NewPvcInPlace(NewPvc { name, .. })
            | Self::ExistingPvc(PvcRef { name, .. }) => {
                if facts.stage() != Stage::Finished {
                    observe_named_pvc(ctx, facts, name).await?;
                }
            }
            Self::None => {}
        }
        Ok(())
    }

    /// Finds a pod that uses a volume which the Restore needs for itself. No pod can mount a prime PVC.
    pub async fn conflicting_pod(self, ctx: &Context, facts: &RestoreFacts) -> Result<Option<Pod>, Error> {
        match self {
            Self::NewPvcInPlace(_) | Self::ExistingPvc(_) => existing_pvc::conflicting_pod(ctx, facts).await,
            Self::NewPvc(_) | Self::Populator | Self::None => Ok(None),
        }
    }

    /// The target PVC, or else the PVC that the API server would create now.
    ///
    /// # Errors
    /// Blocks if the API server rejects the PVC, for example because of a ResourceQuota, or if a new volume of its class may
    /// get the directory of another PVC.
    pub async fn admitted_pvc(self, ctx: &Context, facts: &RestoreFacts) -> Result<Pvc, StartError> {
        let pvc = match (facts.target_pvc(), self) {
            (Some(pvc), _) => pvc.clone(),
            (None, Self::NewPvc(new) | Self::NewPvcInPlace(new)) => new_pvc::dry_run(ctx, facts, new).await?,
            (None, Self::ExistingPvc(_) | Self::Populator | Self::None) => {
                return Err(blocked(
                    Reason::PvcNotFound,
                    "The target PVC does not exist. Create it.",
                ));
            }
        };

        if self.is_new_volume() {
            let class = pvc.storage().storage_class_name;
            let remedy = self.how_to_avoid_class(facts);
            let purpose = if facts.restore.is_test() {
                Purpose::Scratch
            } else {
                Purpose::Restore
            };
            shared::check_class(ctx, facts.job_namespace(), class.as_deref(), purpose, remedy).await?;
        }
        Ok(pvc)
    }

    /// Creates the target PVC, if the Restore is the one that creates it.
    pub async fn create_pvc(self, ctx: &Context, facts: &RestoreFacts) -> Result<(), StartError> {
        match self {
            Self::NewPvc(new) | Self::NewPvcInPlace(new) => {
                // A reservation gets the volume of the prime PVC. Any other PVC is provisioned.
                if facts.prime_pvc.is_none() {
                    self.admitted_pvc(ctx, facts).await?;
                }
                new_pvc::create(ctx, facts, new).await
            }
            Self::ExistingPvc(_) | Self::Populator | Self::None => Ok(()),
        }
    }

    /// Gives the restore Job its node affinity, its tolerations and a new prime PVC.
    ///
    /// # Errors
    /// Blocks if another Job uses the volume first, or if the target PVC is not admitted.
    pub async fn schedule(
        self,
        ctx: &Context,
        facts: &RestoreFacts,
        workloads: &Workloads,
        mover: &mut Mover,
    ) -> Result<(), StartError> {
        let pvc = self.admitted_pvc(ctx, facts).await?;
        if facts.prime_pvc.is_none()
            && facts.recorded_prime() == Some(&job::prime_name(facts))
            && self.uses_prime()
        {
            mover.owned_pvc = Some(Box::new(prime::manifest(facts, &pvc)));
        }

        match self {
            Self::NewPvc(_) | Self::NewPvcInPlace(_) => {
                placement::apply(ctx, &facts.restore, workloads, mover, &pvc).await?
            }
            Self::ExistingPvc(_) => {
                existing_pvc::check_other_jobs(ctx, facts).await?;
                if facts.restore.spec.dry_run
                    && !existing_pvc::can_be_shared(facts)
                    && !workloads.using(&pvc.name).await?.is_empty()
                {
                    // The backup's data must still be checked before a rollback stops that pod.
                    skip_target(mover);
                }
                if facts.restore.spec.dry_run && mover.target.is_some() {
                    share_selinux_level(workloads, mover, &pvc.name).await?;
                }
                colocation::colocate(&ctx.client, workloads, mover, &pvc.name).await?;
            }
            Self::Populator => {
                colocation::inherit_tolerations(workloads, mover, pvc.source_pvc().unwrap_or(&pvc.name))
                    .await?;
            }
            Self::None => {}
        }
        Ok(())
    }
}

/// Sets `named_pvc`, or else `terminating_pvc`. A PVC that this Restore has created has no data that the backup lacks.
async fn observe_named_pvc(ctx: &Context, facts: &mut RestoreFacts, name: &str) -> Result<(), Error> {
    let found = find(&ctx.api::<PersistentVolumeClaim>(facts.namespace()), name).await?;
    let Some(pvc) = found.map(Pvc::from) else {
        return Ok(());
    };

    if pvc.object.metadata.deletion_timestamp.is_none() {
        facts.named_pvc = Some(pvc);
    } else if !facts.created(&pvc) {
        facts.terminating_pvc = TerminatingPvc::of(&pvc.object).map(|pvc| pvc.to_string());
    }
    Ok(())
}

/// Makes the Job of a dry run check only the snapshot, and mount no target.
fn skip_target(mover: &mut Mover) {
    mover.target = None;
    mover.block = false;
    if let Operation::Restore { item } = &mut mover.document.operation {
        item.skip_target = true;
    }
}
