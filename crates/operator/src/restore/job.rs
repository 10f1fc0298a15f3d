//! Names and describes the Jobs of a Restore. A lookup Job finds the snapshot in the repository, and a restore Job
//! writes its files.

use super::facts::RestoreFacts;
use super::stage::Stage;
use crate::cache::keys::{self, ObjectKey};
use crate::cache::views::RepositoryView;
use crate::context::Context;
use crate::jobs::admission::PodLabels;
use crate::jobs::driver::limits::Class;
use crate::jobs::{Mover, MoverJob, Owner, job_name, short_hash};
use holdfast_api::mover::MoverSpec;
use holdfast_api::restore::RestoreSpec;
use holdfast_api::{Restore, names};
use holdfast_protocol::outcome::OperationResult;
use holdfast_protocol::restore::RestoreResult;
use holdfast_protocol::work::Operation;
use kube::ResourceExt as _;

/// The name of the current Job, which is unique per PVC, stage, generation and attempt. Once the files are written, spec
/// changes no longer affect it.
#[must_use]
pub fn name(facts: &RestoreFacts) -> String {
    if facts.stage() == Stage::HandingOver
        && let Some(job) = &facts.status().job
    {
        return job.name.clone();
    }

    let mut name = format!("{}-restore", facts.key().name);
    if let Some(uid) = facts.populating_uid() {
        name.push_str(&format!("-{}", short_hash(uid)));
    }
    if matches!(facts.stage(), Stage::Selecting | Stage::LeavingEmpty) {
        name.push_str("-find");
        // A lookup that began before a user's choice has searched for another backup.
        name.extend(facts.restore.chosen_snapshot().map(short_hash));
    }
    name.push_str(&generation_suffix(&facts.restore));
    if let Some(attempts @ 1..) = facts.status().attempts {
        name.push_str(&format!("-{attempts}"));
    }
    job_name(&name)
}

/// The name of the temporary ("prime") PVC, which all attempts share. In the operator's namespace, the name also differs
/// between Restores that populate the same PVC.
#[must_use]
pub fn prime_name(facts: &RestoreFacts) -> String {
    let own_uid = facts.restore.metadata.uid.as_deref().unwrap_or_default();
    let uid = facts.populating_uid().unwrap_or(own_uid);
    let name = format!(
        "{}{uid}{}",
        names::PRIME_PREFIX,
        generation_suffix(&facts.restore)
    );
    match facts.central {
        Some(_) => format!("{name}-{}", short_hash(own_uid)),
        None => name,
    }
}

fn generation_suffix(restore: &Restore) -> String {
    match restore.metadata.generation.unwrap_or(1) {
        ..=1 => String::new(),
        generation => format!("-g{generation}"),
    }
}

/// The ID under which the current Job reports progress.
#[must_use]
pub fn progress_id(facts: &RestoreFacts) -> String {
    let uid = facts.restore.metadata.uid.as_deref().unwrap_or_default();
    format!("{uid}-{}", short_hash(&name(facts)))
}

/// Describes an unprivileged Job without a target volume.
#[must_use]
pub fn mover(
    ctx: &Context,
    facts: &RestoreFacts,
    repository: &RepositoryView,
    operation: Operation,
) -> Mover {
    let RestoreSpec {
        mover: settings,
        failure_policy,
        // Read by `observe`.
        credential_projection: _,
        // Read by `select`.
        source: _,
        repository: _,
        policy: _,
        // Read by `destination` and `write`.
        target: _,
        selection: _,
        options: _,
        dry_run: _,
    } = &facts.restore.spec;

    let mut mover = Mover::new(
        ctx,
        repository,
        Owner::of(&*facts.restore),
        name(facts),
        operation,
    );
    mover.project_credentials = facts.project_credentials;
    mover.configure(settings.as_ref(), failure_policy.as_ref(), None);
    mover.is_rollback = facts.restore.labels().contains_key(names::ROLLBACK);
    if facts.restore.is_test() {
        mover.profile.class = Some(Class::Verification);
        mover.settings.priority_class_name = None;
    }
    mover.report_to_operator(ctx, &progress_id(facts));
    mover
}

/// The `podLabels` for the Restore's PVCs. In the operator's namespace, only the repository's apply.
#[must_use]
pub fn pod_labels(ctx: &Context, facts: &RestoreFacts) -> PodLabels {
    let spec = &facts.restore.spec;
    // A Restore that has found no backup records no repository.
    let key = facts.repository_key().or_else(|| {
        let from = spec.source.from_policy.as_ref();
        let policy = from.and_then(|from| ctx.cache.policy(&ObjectKey::new(facts.namespace(), &from.name)));
        let of_policy = policy.iter().flat_map(|policy| policy.spec.repository_refs());
        keys::resolve(spec.repository.iter().chain(of_policy).next()?, facts.namespace())
    });

    let repository = key.and_then(|key| ctx.cache.repository(&key));
    let own = if facts.central.is_none() {
        spec.mover.as_ref()
    } else {
        None
    };
    PodLabels::of(own, repository.as_deref())
}

/// Whether the namespace must allow privileged movers.
#[must_use]
pub fn is_privileged(restore: &Restore) -> bool {
    restore.spec.mover.as_ref().is_some_and(MoverSpec::needs_consent)
}

/// The result that a Job has reported.
#[must_use]
pub fn result(job: &MoverJob) -> Option<RestoreResult> {
    let OperationResult::Restore(result) = &job.output.outcome().ok()?.result else {
        return None;
    };
    Some(result.clone())
}

/// The error message that accompanies a Job's [`result`].
#[must_use]
pub fn error_message(job: &MoverJob) -> Option<String> {
    let failure = job.output.outcome().ok()?.error.as_ref()?;
    Some(failure.message.clone())
}
