//! Checks that a snapshot belongs to the Restore's namespace, or to one that allows the restore
//! (`docs/design/restores.md#access-to-backups`).

use crate::cache::Cache;
use crate::cache::keys::ObjectKey;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::identity::{self, IdentityOrigin};
use crate::restore::facts::RestoreFacts;
use holdfast_api::names;
use holdfast_api::reference::name_or_placeholder;
use holdfast_core::identity::SourceIdentity;
use holdfast_core::restore::may_restore;
use holdfast_runtime::read::find;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::Api;
use kube::core::PartialObjectMeta;

/// Explains why the Restore may not read the backups of its source's namespace. The annotation is read uncached, so
/// that a withdrawn consent stops the next Job.
pub async fn missing_consent(ctx: &Context, facts: &RestoreFacts) -> Result<Option<String>, Error> {
    let from = facts.source_namespace();
    let to = facts.namespace();
    if from == to {
        return Ok(None);
    }

    let api: Api<PartialObjectMeta<Namespace>> = Api::all(ctx.client.clone());
    // The name is untrusted and becomes part of a request path.
    let found = match ctx.cache.namespace_view(from) {
        Some(_) => find(&api, from).await?,
        None => None,
    };

    let annotation = names::ALLOW_RESTORES_TO;
    let allowed = found
        .and_then(|found| found.metadata.annotations?.remove(annotation))
        .unwrap_or_default();
    if allowed.split(',').any(|name| name.trim() == to) {
        return Ok(None);
    }

    // The Restore's author chooses the namespace, so the message has no command that an administrator might paste.
    let from = name_or_placeholder(from);
    Ok(Some(format!(
        "Namespace {from} does not allow restores into namespace {to}. Delete this Restore, unless every user of \
         {to} may read all backups of {from}. In that case, an administrator can add {to} to the annotation \
         {annotation} of namespace {from}."
    )))
}

/// Whether the operator recorded this identity in the repository, as opposed to a user supplying it.
#[must_use]
pub fn identity_origin(
    cache: &Cache,
    facts: &RestoreFacts,
    view: &RepositoryView,
    named: &SourceIdentity,
) -> IdentityOrigin {
    let source = &facts.restore.spec.source;
    let is_recorded = match (&source.snapshot_ref, &source.from_policy) {
        (Some(_), _) => true,
        // A user has chosen a Snapshot.
        _ if facts.resolved().is_some_and(|found| found.snapshot_ref.is_some()) => true,
        (None, Some(policy)) => {
            let key = ObjectKey::new(facts.source_namespace(), &policy.name);
            identity::is_in_use(cache, &key, view, named)
        }
        (None, None) => false,
    };

    if is_recorded {
        IdentityOrigin::Recorded
    } else {
        IdentityOrigin::UserSupplied
    }
}

/// Explains why `namespace` may not restore the snapshots with this identity.
#[must_use]
pub fn ownership_error(
    cache: &Cache,
    view: &RepositoryView,
    named: &SourceIdentity,
    namespace: &str,
    origin: IdentityOrigin,
) -> Option<String> {
    let hostname = &named.hostname;
    let owning_namespace = &identity::owning_namespace(cache, view, named, origin);
    (!may_restore(view.key.scope(), owning_namespace, namespace)).then(|| {
        // Namespace names cannot contain a dot.
        if owning_namespace.contains('.') {
            format!(
                "Cannot determine which namespace owns the backups of hostname {hostname}: the part after \
                 the dot differs from the ClusterRepository's spec.identityDefaults.cluster. If this cluster \
                 took the backup, create a new Restore with source.snapshotRef or source.fromPolicy. \
                 Otherwise ask an administrator to set that field to the value it had when the backup was taken."
            )
        } else {
            format!(
                "Snapshots with hostname {hostname} in a ClusterRepository belong to namespace \
                 {owning_namespace}, not {namespace}. Create the Restore in that namespace."
            )
        }
    })
}
