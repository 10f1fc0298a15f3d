//! Gathers the source, PVCs, Jobs and pods of a Restore, reading only what its current stage needs.
//!
//! Later facts depend on earlier ones, so they are gathered in this order:
//!
//! | Step | Facts | Depends on |
//! |---|---|---|
//! | 1 | The target PVCs, and a repository that is stored there | The spec |
//! | 2 | The current Job | 1: a populator's Job is named after its PVC |
//! | 3 | The source, while no snapshot is selected | 1 |
//! | 4 | The repository and the PVCs in the target's directory, if a Job has to be created | 2 and 3 |
//! | 5 | The namespace of the Jobs, and the prime PVC there | The Job of 2, or else the repository of 4 |
//! | 6 | The pods that may still use the volume | 2 and 5 |
//! | 7 | The obsolete Jobs | 5: the owner of the prime PVC stays |
//!
//! A Restore that is finished or has no PVC to populate skips steps 2 to 6. An invalid one takes only step 7.

use super::destination::{Target, prime, shared_directory};
use super::facts::{RestoreFacts, SourceLookup};
use super::select::{access, source};
use super::stage::Stage;
use super::write::request;
use super::{job, pvcs};
use crate::cache::keys::RepositoryKey;
use crate::cache::views::{JobView, RepositoryView};
use crate::context::{Context, Error};
use crate::jobs::driver::completion::{as_unfinished, is_completing};
use crate::jobs::driver::interruption;
use crate::jobs::driver::limits::requeue::Requeue;
use crate::jobs::pod::privileged;
use crate::jobs::{self, Owner, StartError, blocked, central};
use crate::repository_state::{self, storage::Address};
use holdfast_api::{Restore, names};
use holdfast_core::identity::SourceIdentity;
use holdfast_core::reasons::Reason;
use kube::{Resource as _, ResourceExt as _};
use std::sync::Arc;

/// Reads the facts from the cache and the API server. Changes nothing.
pub async fn observe(ctx: &Context, restore: Arc<Restore>) -> Result<RestoreFacts, Error> {
    let mut facts = RestoreFacts::new(Arc::clone(&restore));
    let target = Target::of(&restore);
    if facts.stage() == Stage::Unknown {
        return Ok(facts);
    }

    if facts.spec_errors.is_empty() {
        target.observe_pvcs(ctx, &mut facts).await?;
        let awaits_pvc = target.repeats() && facts.populating_uid().is_none();
        if facts.stage() != Stage::Finished && !awaits_pvc {
            Box::pin(observe_progress(ctx, &mut facts, target)).await?;
        }
    }

    for job in Owner::of(&*restore).jobs(ctx) {
        if is_obsolete(ctx, &facts, &job).await? {
            facts.obsolete_jobs.push(job);
        }
    }
    Ok(facts)
}

/// Gathers the facts of an unfinished Restore whose PVCs are known.
async fn observe_progress(ctx: &Context, facts: &mut RestoreFacts, target: Target<'_>) -> Result<(), Error> {
    facts.stored_repository = repository_on_target(ctx, facts, target);

    observe_job(ctx, facts).await?;

    if facts.stage() == Stage::Selecting {
        facts.source = Some(source::observe(ctx, facts).await?);
    }

    let writes = facts.stage().snapshot_to_write().is_some();
    let needs_lookup = matches!(facts.source, Some(SourceLookup::Query(_)));
    if facts.job.is_none() && (writes || needs_lookup) {
        observe_repository(ctx, facts).await?;
        facts.quota_refusal = quota_refusal(ctx, facts);
        shared_directory::observe(ctx, facts).await?;
    }

    facts.central = central_namespace(ctx, facts);
    if let Some(prime) = facts.recorded_prime() {
        facts.prime_pvc = pvcs::get(ctx, facts.job_namespace(), prime).await?;
    }

    if writes {
        observe_volume_users(ctx, facts, target).await?;
    }
    Ok(())
}

fn repository_on_target(ctx: &Context, facts: &RestoreFacts, target: Target<'_>) -> Option<RepositoryKey> {
    let pvc = target.pvc_name(facts)?;
    let stored = ctx
        .cache
        .repositories_matching(|view| pvcs::stores_repository(view, facts.namespace(), pvc));
    stored.first().map(|view| view.key.clone())
}

/// Sets `job` and `requeue`.
async fn observe_job(ctx: &Context, facts: &mut RestoreFacts) -> Result<(), Error> {
    let owner = Owner::of(&*facts.restore);
    facts.job = owner.find(ctx, None, Some(&job::name(facts))).await?;
    if let Some(job) = &facts.job {
        facts.requeue = Box::pin(Requeue::of(ctx, job)).await?;
    }
    Ok(())
}

/// Why the backup quota would refuse the safety backups that a dry run checks.
fn quota_refusal(ctx: &Context, facts: &RestoreFacts) -> Option<String> {
    if !facts.restore.spec.dry_run {
        return None;
    }
    let policies = facts.restore.annotations().get(names::SAFETY_BACKUP)?;
    repository_state::usage::safety_backup_refusal(ctx, facts.namespace(), policies)
}

/// Sets `conflicting_pod`, and `interruption` or `previous_pod`. Marks `job` as unfinished while it holds the volume.
async fn observe_volume_users(
    ctx: &Context,
    facts: &mut RestoreFacts,
    target: Target<'_>,
) -> Result<(), Error> {
    if let Some(unfinished) = facts.job.as_ref().and_then(as_unfinished)
        && needs_complete_job(ctx, facts).await?
    {
        facts.job = Some(unfinished);
    }

    if let Some(pod) = target.conflicting_pod(ctx, facts).await? {
        facts.conflicting_pod = Some(pod.name_any());
        if facts.terminating_pvc.is_none() && !facts.has_had_job() {
            facts.terminating_pvc = pvcs::explain_terminating(&ctx.cache, &pod);
        }
    }

    if let Some(job) = &facts.job {
        facts.interruption = interruption::observe(ctx, job).await?;
    } else if facts.has_had_job() {
        let owner = Owner::of(&*facts.restore);
        let namespace = facts.job_namespace();
        facts.previous_pod = interruption::unfinished_pod(ctx, &owner, namespace, names::OP_RESTORE).await?;
    }
    Ok(())
}

/// Whether the volume is not free yet when the mover has exited (`docs/design/movers.md#early-results`).
async fn needs_complete_job(ctx: &Context, facts: &RestoreFacts) -> Result<bool, Error> {
    // Kubernetes would still replace the pod if it were evicted now, and the new pod would write again.
    if !request::has_one_pod(&facts.restore) && !facts.restore.spec.dry_run {
        return Ok(true);
    }
    // The kubelet does not apply the next pod's `fsGroup` to a `local` volume that this pod still mounts.
    match facts.prime_pvc.as_ref().or(facts.target_pvc()) {
        Some(pvc) => Ok(pvcs::volume_spec(ctx, pvc)
            .await?
            .is_none_or(|spec| spec.local.is_some())),
        None => Ok(true),
    }
}

/// Sets `repository`, `project_credentials` and `owning_namespace`.
async fn observe_repository(ctx: &Context, facts: &mut RestoreFacts) -> Result<(), Error> {
    let repository = match usable_repository(ctx, facts).await {
        Ok(view) => Ok(view),
        Err(StartError::Blocked(blocked)) => Err(blocked),
        Err(StartError::Failed(error)) => return Err(error),
    };

    if let Ok(view) = &repository
        && let Some(identity) = facts.resolved().and_then(|resolved| resolved.identity.clone())
    {
        let named = SourceIdentity {
            username: identity.username,
            hostname: identity.hostname,
        };
        let origin = access::identity_origin(&ctx.cache, facts, view, &named);
        facts.owning_namespace = Some(crate::identity::owning_namespace(
            &ctx.cache, view, &named, origin,
        ));
    }
    facts.repository = Some(repository);
    Ok(())
}

/// The object that reads the selected backup. The recorded one may have been renamed since the selection.
fn reader(ctx: &Context, facts: &RestoreFacts) -> Option<Arc<RepositoryView>> {
    let resolved = facts.resolved()?;
    let address = Address {
        namespace: facts.namespace(),
        repository: facts.repository_key()?,
        unique_id: resolved.unique_id.as_ref()?,
        storage: None,
        identity: resolved.identity.as_ref()?,
    };
    address.reader(&ctx.cache)
}

/// A degraded or suspended repository can still be restored from.
async fn usable_repository(
    ctx: &Context,
    facts: &mut RestoreFacts,
) -> Result<Arc<RepositoryView>, StartError> {
    let key = facts.key();
    if let Some(message) = access::missing_consent(ctx, facts).await? {
        return Err(blocked(Reason::RestoreNotAllowed, message));
    }

    let view = match reader(ctx, facts) {
        Some(view) => view,
        None => repository_state::access::find(&ctx.cache, facts.repository_key().as_ref())?,
    };
    repository_state::access::check_namespace(&ctx.cache, &view, &key.namespace)?;
    if !repository_state::access::is_initialized(&view) {
        let message = format!(
            "{} has never connected or has failed. Check its conditions.",
            view.key
        );
        return Err(blocked(Reason::RepositoryNotReady, message));
    }

    facts.project_credentials = jobs::check_with_projection(
        ctx,
        &view,
        &key.namespace,
        facts.restore.spec.credential_projection.as_ref(),
    )
    .await?;
    if job::is_privileged(&facts.restore) {
        privileged::check(
            ctx,
            &Restore::kind(&()),
            &key,
            Reason::PrivilegedMoverNotPermitted,
        )
        .await?;
    }
    Ok(view)
}

/// The operator's namespace, if the Restore's Jobs run there. A Job that was started keeps its placement when the
/// repository's mode changes.
fn central_namespace(ctx: &Context, facts: &RestoreFacts) -> Option<String> {
    match (facts.stage(), &facts.job) {
        // An empty volume needs no Job, so it is provisioned in the tenant's namespace.
        (Stage::LeavingEmpty, _) => None,
        (_, Some(job)) => central::is_central(ctx, &job.job).then(|| job.job.key().namespace),
        (Stage::HandingOver, None) => facts.status().job.as_ref()?.namespace.clone(),
        // The next Job is built from `facts.repository`, and its target must belong to the same placement.
        (_, None) => {
            let repository = match &facts.repository {
                Some(Ok(repository)) => repository.clone(),
                Some(Err(_)) | None => ctx.cache.repository(&facts.repository_key()?)?,
            };
            central::namespace(ctx, &repository).map(str::to_owned)
        }
    }
}

/// Whether a Job has to be deleted before the Restore continues. Any other Job stays for its log until its TTL expires.
async fn is_obsolete(ctx: &Context, facts: &RestoreFacts, job: &JobView) -> Result<bool, Error> {
    let is_finished = facts.stage() == Stage::Finished;
    let is_current = !is_finished && job.is_named(&job::name(facts));
    if is_current || (prime::is_owned_by(facts, job) && !facts.is_outdated()) {
        return Ok(false);
    }

    if job.metadata.deletion_timestamp.is_some() {
        // Its pod may still write, so the next Job has to wait.
        return Ok(!is_finished && !job.is_terminal());
    }

    let holds_slot = central::is_central(ctx, job) && job.spec.ttl_seconds_after_finished.is_none();
    let holds_volume = Target::of(&facts.restore).may_hold_prime(facts, job);
    Ok(holds_slot || holds_volume || (!job.is_terminal() && !is_completing(ctx, job).await?))
}
