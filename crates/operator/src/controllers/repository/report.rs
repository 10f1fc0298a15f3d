//! What a repository says about itself.

use super::decide::{Reason, failed_reason, last_message, phase};
use super::observe::Facts;
use crate::cache::keys::RepositoryKey;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::controllers::maintenance::provided::Standing;
use crate::runtime::{diff, write};
use holdfast_api::repository::{RepositoryPhase, RepositoryStatus};
use holdfast_api::{ClusterRepository, Repository, conditions};
use holdfast_protocol::outcome::{Expiring, SOURCE_LIMIT};
use jiff::Timestamp;
use kube::api::Api;
use serde_json::Value;

/// One reason and one sentence, for every condition that carries them.
pub struct Said {
    /// The word.
    pub reason: Reason,
    /// The sentence.
    pub message: String,
}

impl Said {
    /// The refusal that goes on being said when a connection fails for `reason`: that a repository cannot be reached takes no
    /// refusal back, only a connection does.
    pub fn standing_refusal(view: &RepositoryView, reason: Reason) -> Option<Self> {
        let refused = failed_reason(view);
        let stands = view.unique_id().is_some() && reason.is_unreachable() && !refused.is_unreachable();
        stands.then(|| Self {
            reason: refused,
            message: last_message(view),
        })
    }
}

/// Writes the status if it changes.
pub async fn write(
    ctx: &Context,
    facts: &Facts,
    said: &Said,
    now: Timestamp,
    change: impl FnOnce(&mut RepositoryStatus),
) -> Result<(), Error> {
    let view = &facts.view;
    let mut status = view.status.clone();
    change(&mut status);
    fill(&mut status, facts, said, now);
    let Some(patch) = diff::merge_patch(&view.status, &status) else {
        return Ok(());
    };
    let failed_before = view.status.phase == Some(RepositoryPhase::Failed);
    let version = view.metadata.resource_version.clone().unwrap_or_default();
    ctx.leadership.guard()?;
    patch_status(ctx, &view.key, &version, patch).await?;
    let degraded = |status: &RepositoryStatus| status.phase == Some(RepositoryPhase::Degraded);
    if degraded(&status) && !degraded(&view.status) {
        ctx.warn_repository(view, said.reason.as_str(), &said.message, "CheckBackend")
            .await;
    }
    if status.phase == Some(RepositoryPhase::Failed) && !failed_before {
        ctx.warn_repository(view, said.reason.as_str(), &said.message, "FixSpec")
            .await;
    }
    Ok(())
}

/// Says whether the repository's own policies expire snapshots of this cluster. What could not be read changes nothing.
pub fn expiring(
    status: &mut RepositoryStatus,
    found: Option<&Expiring>,
    generation: Option<i64>,
    now: Timestamp,
) {
    let list = &mut status.conditions;
    let Some(Expiring { sources, first }) = found else {
        return;
    };
    if *sources == 0 {
        conditions::clear(list, conditions::OWN_RETENTION);
        return;
    }
    let mut message = format!(
        "Policies that the repository itself keeps expire snapshots of {sources} of our sources, the first is {first}: whatever other program takes a snapshot of one, or runs `kopia snapshot expire`, deletes older ones. Our backups switch that off for their source before they begin."
    );
    // A name that was cut is that of another source.
    if first.chars().count() < SOURCE_LIMIT {
        // Whoever took the snapshot chose it, and a shell reads this.
        let quoted = first.replace('\'', r"'\''");
        message.push_str(&format!(
            " To switch it off now: kopia policy set '{quoted}' --keep-latest=2147483647 --keep-hourly=0 --keep-daily=0 --keep-weekly=0 --keep-monthly=0 --keep-annual=0"
        ));
    }
    let (kind, word) = (conditions::OWN_RETENTION, "ExpiresSnapshots");
    conditions::set(list, kind, true, word, &message, generation, now);
}

/// Says why the repository has not the parameters that its object asks for.
pub fn parameters(
    status: &mut RepositoryStatus,
    refused: Option<&str>,
    generation: Option<i64>,
    now: Timestamp,
) {
    let (list, kind) = (&mut status.conditions, conditions::PARAMETERS_REFUSED);
    let Some(why) = refused else {
        conditions::clear(list, kind);
        return;
    };
    let message = format!(
        "spec.parameters could not be set or checked. It is tried again with each probe, and backups do not wait for it. {why}"
    );
    conditions::set(list, kind, true, "NotInForce", &message, generation, now);
}

/// Patches the status of either repository kind against the judged resourceVersion.
pub async fn patch_status(
    ctx: &Context,
    key: &RepositoryKey,
    version: &str,
    patch: Value,
) -> Result<(), Error> {
    match key {
        RepositoryKey::Repository { namespace, name } => {
            let api: Api<Repository> = Api::namespaced(ctx.client.clone(), namespace);
            write::patch_status(&api, name, version, patch).await?;
        }
        RepositoryKey::ClusterRepository { name } => {
            let api: Api<ClusterRepository> = Api::all(ctx.client.clone());
            write::patch_status(&api, name, version, patch).await?;
        }
    }
    Ok(())
}

fn fill(status: &mut RepositoryStatus, facts: &Facts, said: &Said, now: Timestamp) {
    let generation = facts.view.metadata.generation;
    let connected_before = status.unique_id.is_some();
    status.phase = Some(phase(said.reason, connected_before));
    status.observed_generation = generation;
    status.backend = Some(facts.view.backend_name().to_owned());
    status.allowed_namespace_count = facts.allowed_namespaces;
    let ready = status.phase == Some(RepositoryPhase::Ready);
    let stalled = said.reason.is_stalled();
    let word = said.reason.as_str();
    let list = &mut status.conditions;
    let reconciling = !ready && !stalled && said.reason != Reason::Suspended;
    conditions::Kstatus {
        ready,
        reconciling,
        stalled,
    }
    .set(list, word, &said.message, generation, now);
    match said.reason {
        Reason::Connected => {
            conditions::set(
                list,
                conditions::BOOTSTRAPPED,
                true,
                word,
                &said.message,
                generation,
                now,
            );
        }
        Reason::InvalidPassword
        | Reason::CredentialsRefused
        | Reason::RepositoryNotInitialized
        | Reason::RepositoryReplaced
        | Reason::BackendUnreachable
        | Reason::BootstrapDeadlineExceeded
        | Reason::ProbeDeadlineExceeded
        | Reason::BootstrapJobFailed => {
            conditions::set(
                list,
                conditions::BOOTSTRAPPED,
                false,
                word,
                &said.message,
                generation,
                now,
            );
        }
        Reason::InvalidSpec
        | Reason::Suspended
        | Reason::MissingCredentialsSecret
        | Reason::MissingCredentialsKey
        | Reason::MissingRepositoryClaim
        | Reason::MissingCaBundle
        | Reason::Connecting
        | Reason::NoPlaceToRun => {
            if !connected_before && conditions::get(list, conditions::BOOTSTRAPPED).is_none() {
                conditions::set(
                    list,
                    conditions::BOOTSTRAPPED,
                    false,
                    word,
                    &said.message,
                    generation,
                    now,
                );
            }
        }
    }
    if status.unique_id.is_some() {
        let Standing { reason, message } = &facts.maintenance;
        let is = facts.maintenance.is_configured();
        let kind = conditions::MAINTENANCE_CONFIGURED;
        conditions::set(list, kind, is, reason.as_str(), message, generation, now);
    }
    if !facts.overlaps.is_empty() {
        let message = format!(
            "The prefix overlaps with that of {}: Kopia takes the folder of the inner repository for an object of the outer one. It deletes nothing inside, and its maintenance can fail halfway. Move one of them to a prefix beside the other.",
            facts.overlaps.join(", ")
        );
        conditions::set(
            list,
            conditions::SHARED_REPOSITORY,
            true,
            "OverlappingPrefix",
            &message,
            generation,
            now,
        );
    } else if facts.shared_with.is_empty() {
        conditions::clear(list, conditions::SHARED_REPOSITORY);
    } else {
        let message = format!(
            "The same physical repository is also {}. Deletions of all share one lane and the strictest threshold.",
            facts.shared_with.join(", ")
        );
        conditions::set(
            list,
            conditions::SHARED_REPOSITORY,
            true,
            "SamePhysicalRepository",
            &message,
            generation,
            now,
        );
    }
}
