//! Describes the Job that maintains a repository.

use crate::cache::views::RepositoryView;
use crate::context::Context;
use crate::jobs::{self, Mover, Owner};
use holdfast_api::maintenance::{MaintenanceSpec, TakeoverPolicy};
use holdfast_api::{Maintenance, names};
use holdfast_core::periodic::maintenance::Effort;
use holdfast_core::periodic::maintenance::lease::{cluster_owner, kopiur_owner};
use holdfast_core::purge::names::repository_label;
use holdfast_protocol::work::{self, Operation, Ownership};

/// Default Job deadlines, which also limit how long a delete Job waits for maintenance.
const QUICK_SECONDS: i64 = 3_600;
const FULL_SECONDS: i64 = 6 * 3_600;

pub fn mover(
    ctx: &Context,
    maintenance: &Maintenance,
    repository: &RepositoryView,
    mode: Effort,
    name: String,
) -> Mover {
    let (effort, deadline) = match mode {
        Effort::Quick => (work::Effort::Quick, QUICK_SECONDS),
        Effort::Full => (work::Effort::Full, FULL_SECONDS),
    };
    let MaintenanceSpec {
        ownership,
        failure_policy,
        mover: settings,
        repository: _,            // Read by `reconcile`.
        schedule: _,              // Read by `reconcile`.
        credential_projection: _, // Unsupported.
    } = &maintenance.spec;
    let holdfast_api::maintenance::Ownership {
        owner,
        owner_aliases,
        takeover_policy,
    } = ownership.clone().unwrap_or_default();
    let aliases = owner.iter().cloned().chain(owner_aliases).collect();
    let ownership = Ownership {
        owner: owner.unwrap_or_else(|| cluster_owner(&ctx.cluster)),
        predecessors: predecessors(aliases, repository),
        take_over: takeover_policy == TakeoverPolicy::Force,
    };
    let operation = Operation::Maintain {
        effort,
        ownership,
        abandoned: jobs::backup::abandoned(ctx, repository),
    };
    let mut mover = Mover::new(ctx, repository, Owner::of(maintenance), name, operation);
    mover.configure(settings.as_ref(), failure_policy.as_ref(), Some(deadline));
    mover.cache_owner = Some(Owner::of(maintenance));
    let label = repository_label(&repository.key);
    mover.labels.insert(names::MAINTENANCE_REPO_LABEL.into(), label);
    mover.annotate(
        names::MAINTENANCE_REPOSITORY_ID,
        repository.unique_id().unwrap_or_default(),
    );
    mover.annotate(names::RUN_MODE, mode.as_str());
    mover
}

/// The owners that need no forced takeover: replaced clusters, aliases, and the names under which Kopiur maintained
/// this repository object. Holdfast starts no maintenance while Kopiur is running in this cluster.
fn predecessors(aliases: Vec<String>, repository: &RepositoryView) -> Vec<String> {
    let defaults = repository.spec.identity_defaults.as_ref();
    let mut generated = vec!["kopiur"];
    generated.extend(defaults.and_then(|defaults| defaults.cluster.as_deref()));
    generated.extend([
        repository.key.namespace().unwrap_or("clusterrepository"),
        repository.key.name(),
    ]);
    let known = [generated.join("/")].into_iter().chain(aliases);
    let mut owners: Vec<String> = known.flat_map(|name| [kopiur_owner(&name), name]).collect();
    owners.extend(repository.replaced_clusters().iter().map(|id| cluster_owner(id)));
    owners
}
