//! Gathers the state needed to reconcile a Snapshot. Only pending and running backups cause API reads.

use super::{decide, hooks, order, overlap, safety, split};
use crate::cache::keys::{self, ObjectKey, TargetKey};
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::{Context, Error};
use crate::identity;
use crate::jobs::credentials::projection::ProjectionScope;
use crate::jobs::driver::live_mount;
use crate::jobs::pod::privileged;
use crate::jobs::{self, BackupVolume, Blocked, MoverJob, StartError, Workloads, backup, blocked};
use crate::repository_state::access;
use crate::targets::{self, child_name, scheduled_name};
use holdfast_api::mover::MoverSpec;
use holdfast_api::repository::RepositoryPhase;
use holdfast_api::shared::Origin;
use holdfast_api::snapshot::{Snapshot, SnapshotPhase};
use holdfast_api::terminating::TerminatingPvc;
use holdfast_api::validate;
use holdfast_api::{SnapshotPolicy, conditions, names};
use holdfast_core::identity::SourceIdentity;
use holdfast_core::reasons::Reason;
use holdfast_core::retention::recreated::{self, Pruned};
use jiff::{SignedDuration, Timestamp};
use std::sync::Arc;

/// How long a Snapshot waits for a selector to match its PVC, because the PVC watch can lag.
const SELECTION_GRACE: SignedDuration = SignedDuration::from_mins(1);

/// What one reconcile knows about a Snapshot.
#[derive(Debug, Clone)]
pub struct BackupFacts {
    pub view: Arc<SnapshotView>,
    /// From the origin label; `Manual` if there is none.
    pub origin: Origin,
    /// The owning schedule has recorded this Snapshot's name and is about to write its status.
    pub schedule_will_complete: bool,
    /// When retention pruned an earlier Snapshot of this name.
    pub pruned_at: Option<Timestamp>,
    /// Set only when the backup Job has yet to be created.
    pub run: Option<Result<Box<BackupInputs>, Blocked>>,
    pub job: Option<MoverJob>,
}

/// The validated inputs of a backup that can start.
#[derive(Debug, Clone)]
pub struct BackupInputs {
    /// The full object, read uncached.
    pub snapshot: Snapshot,
    /// The policy, reduced to this backup's source and repository.
    pub policy: Arc<SnapshotPolicy>,
    pub repository: Arc<RepositoryView>,
    pub source: BackupVolume,
    pub target: TargetKey,
    pub identity: SourceIdentity,
    pub project_credentials: Option<ProjectionScope>,
    /// The policy's pod settings, including inherited ones.
    pub mover: MoverSpec,
    pub workloads: Workloads,
}

/// Finds the Snapshot's Job, or else checks whether one can start.
pub async fn facts(ctx: &Context, view: Arc<SnapshotView>, now: Timestamp) -> Result<BackupFacts, Error> {
    let mut job = None;
    let mut run = None;
    if let Some(SnapshotPhase::Pending | SnapshotPhase::Running) = view.phase() {
        job = backup::find(ctx, &view).await?;
        // A backup that is backing off reserves no quota.
        if job.is_none() && view.has_finalizer() && decide::before_retry(&view, now).is_none() {
            run = Some(match Box::pin(admitted_inputs(ctx, &view)).await {
                Ok(inputs) => Ok(Box::new(inputs)),
                Err(StartError::Blocked(blocked)) => Err(blocked),
                Err(StartError::Failed(error)) => return Err(error),
            });
        }
    }

    let origin = view.label(names::ORIGIN_LABEL);
    Ok(BackupFacts {
        origin: origin.map_or(Origin::Manual, Origin::parse),
        schedule_will_complete: view.phase().is_none() && schedule_will_complete(ctx, &view),
        pruned_at: pruned_at(ctx, &view),
        view,
        run,
        job,
    })
}

/// Quota is checked last, so that a backup that cannot start anyway reserves none.
async fn admitted_inputs(ctx: &Context, view: &SnapshotView) -> Result<BackupInputs, StartError> {
    let inputs = inputs(ctx, view).await?;
    super::quota::admit(ctx, view, &inputs).await?;
    Ok(inputs)
}

fn pruned_at(ctx: &Context, view: &SnapshotView) -> Option<Timestamp> {
    let policy = ctx.cache.policy(&view.policy()?)?;
    let retention = policy.status.as_ref()?.retention.as_ref()?;
    let pruned: Vec<Pruned> = retention
        .recently_pruned_manual_snapshots
        .iter()
        .map(|entry| Pruned {
            name: entry.name.clone(),
            at: entry.at,
        })
        .collect();

    let created_at = view.metadata.creation_timestamp.as_ref()?.0;
    recreated::pruned_at(&pruned, view.metadata.name.as_deref()?, created_at)
}

fn schedule_will_complete(ctx: &Context, view: &SnapshotView) -> bool {
    let Some(owner) = view.schedule_owner() else {
        return false;
    };
    let key = view.key();
    let Some(schedule) = ctx.cache.schedule(&ObjectKey::new(&key.namespace, &owner.name)) else {
        return false;
    };

    let slot = schedule.status.as_ref().and_then(|s| s.next_schedule.as_ref());
    let policy_name = view.spec.policy_ref.as_ref().map_or("", |p| p.name.as_str());
    let policy = view.policy().and_then(|key| ctx.cache.policy(&key));
    let targets = policy
        .map(|policy| targets::of(&ctx.cache, &policy))
        .unwrap_or_default();

    schedule.metadata.uid.as_ref() == Some(&owner.uid)
        && slot.is_some_and(|slot| {
            child_name(&schedule, policy_name, slot.at) == key.name
                || targets
                    .iter()
                    .any(|target| scheduled_name(&schedule, target, slot.at) == key.name)
        })
}

/// Reads the whole Snapshot, uncached. Returns a conflict if `view` is too stale to start a backup.
async fn read_current(ctx: &Context, view: &SnapshotView) -> Result<Snapshot, Error> {
    let ObjectKey { namespace, name } = view.key();
    let found = holdfast_runtime::read::find(&ctx.api::<Snapshot>(&namespace), &name).await?;
    let snapshot = found.ok_or(Error::Conflict)?;

    // The finalizer of a terminating Snapshot can be removed at any moment, so its backup must not start.
    if snapshot.metadata.uid != view.metadata.uid || snapshot.metadata.deletion_timestamp.is_some() {
        return Err(Error::Conflict);
    }
    // The cache may lag behind a recorded result whose Job has already expired.
    if snapshot.status.as_ref().and_then(|status| status.phase) != view.phase() {
        return Err(Error::Conflict);
    }
    // The cache may also lag behind hooks that have already resumed the application.
    if snapshot.status.as_ref().and_then(|status| status.hooks.as_ref()) != hooks::status(view) {
        return Err(Error::Conflict);
    }

    Ok(snapshot)
}

/// Checks the Snapshot, its policy, its repository and its source, and blocks at the first obstacle.
async fn inputs(ctx: &Context, view: &SnapshotView) -> Result<BackupInputs, StartError> {
    let namespace = view.key().namespace;
    let snapshot = read_current(ctx, view).await?;
    let errors = validate::snapshot(&snapshot.spec, Some(&namespace));
    require_valid(Reason::InvalidSpec, "", &errors)?;

    let workloads = Workloads::of(&ctx.client, &namespace);
    let (key, whole_policy) = active_policy(ctx, view, &workloads).await?;
    let policy = select_target(ctx, view, &key, &whole_policy)?;
    hooks::configured(ctx, view, &policy.spec)?;

    let repository = policy_repository(ctx, &key, &policy)?;
    repository
        .check_writable()
        .map_err(|error| blocked(Reason::RepositoryReadOnly, error.to_string()))?;

    // This wait can last for days, so it precedes the checks that send requests.
    let source = safety::volume(view, &policy.spec, &repository);
    let target = TargetKey {
        policy: key.clone(),
        pvc: source.pvc().to_owned(),
        repository: repository.key.clone(),
    };
    overlap::check(ctx, view, &target)?;

    let mover = jobs::pod::security::backup_settings(&workloads, view, &policy, &repository).await?;
    if mover.needs_consent() {
        privileged::check(ctx, names::POLICY_KIND, &key, Reason::PrivilegedMoverNotPermitted).await?;
    }

    require_ready(view, &repository)?;
    Box::pin(order::check(
        ctx,
        view,
        &whole_policy,
        source.pvc(),
        &repository,
        &workloads,
    ))
    .await?;
    let identity = identity::of(&ctx.cache, &key, &policy).map_err(|error| {
        blocked(
            error.reason(),
            format!("SnapshotPolicy {key}: {}", error.message()),
        )
    })?;

    let project_credentials = jobs::check_with_projection(
        ctx,
        &repository,
        &namespace,
        policy.spec.credential_projection.as_ref(),
    )
    .await?;

    source.check(ctx, &view.key()).await?;
    live_mount::check_retry(view, &source, &workloads).await?;
    if repository.central {
        Box::pin(jobs::central::source::check(ctx, &namespace, source.pvc())).await?;
    }

    Ok(BackupInputs {
        snapshot,
        policy,
        repository,
        source,
        target,
        identity: identity.in_force.named().clone(),
        project_credentials,
        mover,
        workloads,
    })
}

fn require_valid(reason: Reason, prefix: &str, errors: &[impl ToString]) -> Result<(), StartError> {
    if errors.is_empty() {
        return Ok(());
    }
    let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
    Err(blocked(reason, format!("{prefix}{}", errors.join("; "))))
}

async fn active_policy(
    ctx: &Context,
    view: &SnapshotView,
    workloads: &Workloads,
) -> Result<(ObjectKey, Arc<SnapshotPolicy>), StartError> {
    let Some(key) = view.policy() else {
        let message = "spec.policyRef is not set. Name the SnapshotPolicy that defines the backup.";
        return Err(blocked(Reason::InvalidSpec, message));
    };

    let policy = match ctx.cache.policy(&key) {
        None => Box::pin(safety::default_policy(ctx, view, &key, workloads)).await?,
        stored => stored,
    };
    let Some(policy) = policy else {
        let message = format!("SnapshotPolicy {key} does not exist. Create it.");
        return Err(blocked(Reason::PolicyNotReady, message));
    };
    if policy.metadata.deletion_timestamp.is_some() {
        let message = format!("SnapshotPolicy {key} is being deleted. Re-create it to run this backup.");
        return Err(blocked(Reason::PolicyNotReady, message));
    }

    let prefix = format!("SnapshotPolicy {key} is invalid: ");
    require_valid(Reason::PolicyNotReady, &prefix, &validate::policy(&policy.spec))?;
    if policy.spec.suspend {
        let message =
            format!("SnapshotPolicy {key} is suspended. Unset its spec.suspend to run this backup.");
        return Err(blocked(Reason::Suspended, message));
    }
    Ok((key, policy))
}

/// Reduces the policy to the source and repository of this Snapshot.
fn select_target(
    ctx: &Context,
    view: &SnapshotView,
    key: &ObjectKey,
    policy: &Arc<SnapshotPolicy>,
) -> Result<Arc<SnapshotPolicy>, StartError> {
    let all = targets::requested(&ctx.cache, policy, view);
    if all.len() > 1 && split::applies_to(view) {
        // The policy changed during this reconcile.
        return Err(Error::Conflict.into());
    }

    let Some(target) = all.iter().find(|target| target.covers(view)).or(all.first()) else {
        return Err(explain_missing_target(ctx, view, key, policy));
    };

    if target.is_retired(&ctx.cache) {
        let message = format!(
            "PVC {} is retired: it is missing, and a user has accepted its loss.",
            target.pvc_name()
        );
        return Err(blocked(Reason::SourceNotInPolicy, message));
    }
    Ok(target.reduced())
}

/// Why the policy has no source and repository that match the Snapshot.
fn explain_missing_target(
    ctx: &Context,
    view: &SnapshotView,
    key: &ObjectKey,
    policy: &Arc<SnapshotPolicy>,
) -> StartError {
    // A selector does not match a PVC that is being deleted.
    let requested = view.spec.pvc.as_ref().map(|pvc| vec![pvc.name.as_str()]);
    for name in requested.unwrap_or_else(|| policy.reported_pvcs()) {
        if let Some(volume) = &ctx
            .cache
            .terminating_volume(&ObjectKey::new(&key.namespace, name))
        {
            return blocked(
                Reason::PvcTerminating,
                TerminatingPvc { name, volume }.to_string(),
            );
        }
    }

    if let Some((reason, message)) = targets::selection_problem(&ctx.cache, policy)
        && (view.spec.pvc.is_none() || reason != Reason::SourcePvcMissing)
    {
        // InvalidSpec would blame this Snapshot.
        let reason = if reason == Reason::InvalidSpec {
            Reason::PolicyNotReady
        } else {
            reason
        };
        return blocked(reason, format!("SnapshotPolicy {key}: {message}"));
    }

    let created = view.metadata.creation_timestamp.as_ref();
    let is_new = created.is_some_and(|at| ctx.clock.now().duration_since(at.0) < SELECTION_GRACE);
    if is_new && view.spec.pvc.is_some() && policy.spec.has_selector() {
        let message =
            format!("Waiting for SnapshotPolicy {key} to select the PVC in spec.pvc. Check its labels.");
        return blocked(Reason::SourcePvcMissing, message);
    }

    let message = format!(
        "SnapshotPolicy {key} does not list this Snapshot's spec.pvc or spec.repository. Create a Snapshot that matches the policy."
    );
    blocked(Reason::SourceNotInPolicy, message)
}

fn policy_repository(
    ctx: &Context,
    key: &ObjectKey,
    policy: &SnapshotPolicy,
) -> Result<Arc<RepositoryView>, StartError> {
    let reference = policy.spec.repository.as_ref();
    let repository = access::find(
        &ctx.cache,
        reference.and_then(|r| keys::resolve(r, &key.namespace)).as_ref(),
    )?;

    let prefix = format!("SnapshotPolicy {key} is invalid: ");
    require_valid(
        Reason::PolicyNotReady,
        &prefix,
        &repository.unsupported_options(&policy.spec),
    )?;
    access::check_namespace(&ctx.cache, &repository, &key.namespace)?;
    Ok(repository)
}

fn require_ready(view: &SnapshotView, repository: &RepositoryView) -> Result<(), StartError> {
    let key = &repository.key;
    if repository.status.phase != Some(RepositoryPhase::Ready) || repository.unique_id().is_none() {
        let message = format!("Waiting for {key} to become ready. Check its conditions.");
        return Err(blocked(Reason::RepositoryNotReady, message));
    }

    let is_retry = view.interrupted().is_some();
    let reachable = conditions::get(&repository.status.conditions, conditions::BACKEND_REACHABLE);
    // With `onFailure: Alert`, failed probes do not delay backups.
    if is_retry && access::probe(repository).degrades && reachable.is_some_and(|c| c.status == "False") {
        let message = format!(
            "{key} is unreachable; see its BackendReachable condition. The backup will be retried \
             after a successful health probe."
        );
        return Err(blocked(Reason::BackendUnreachable, message));
    }
    Ok(())
}
