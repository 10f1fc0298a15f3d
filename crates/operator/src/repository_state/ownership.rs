//! Decides under which name this cluster maintains a Kopia repository, and from which clients it takes over.

use crate::cache::views::RepositoryView;
use crate::context::Context;
use holdfast_api::maintenance::{self, TakeoverPolicy};
use holdfast_core::periodic::maintenance::lease::{cluster_owner, kopiur_owner};
use holdfast_protocol::work::Ownership;

/// Resolves the `spec.ownership` of a Maintenance.
#[must_use]
pub fn of(ctx: &Context, spec: Option<&maintenance::Ownership>, repository: &RepositoryView) -> Ownership {
    let maintenance::Ownership {
        owner,
        owner_aliases,
        takeover_policy,
    } = spec.cloned().unwrap_or_default();
    let aliases = owner.iter().cloned().chain(owner_aliases).collect();
    Ownership {
        owner: owner.unwrap_or_else(|| cluster_owner(&ctx.cluster)),
        predecessors: predecessors(aliases, repository),
        take_over: takeover_policy == TakeoverPolicy::Force,
    }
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
