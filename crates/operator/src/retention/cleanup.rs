//! Finalizes a deleted SnapshotPolicy by deleting its Snapshot objects
//! (`docs/design/deletion.md#deletion-rules`).
//!
//! With `onPolicyDelete: Retain` they are first annotated so that their data is kept. With `Delete` they carry no prune
//! annotation, so mass-deletion protection counts them. The policy does not wait for the deletions to finish.

use super::exempt;
use crate::cache::keys::ObjectKey;
use crate::cache::retention::is_policy_managed;
use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::repository_state::{journal, prune};
use holdfast_api::policy::PolicyDeletion;
use holdfast_api::shared::CascadePolicy;
use holdfast_api::{Snapshot, SnapshotPolicy, names};
use holdfast_runtime::queue::Next;
use holdfast_runtime::read;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, ListParams};
use kube::core::PartialObjectMeta;
use kube::{CustomResourceExt, Resource};
use std::time::Duration;

const RETRY: Next = Next::After(Duration::from_secs(30));

/// Deletes the Snapshots, and removes the finalizer once an uncached list shows that all are terminating.
pub async fn finalize(ctx: &Context, key: &ObjectKey, cached: &SnapshotPolicy) -> Result<Next, Error> {
    // The cache may lack a last edit of `onPolicyDelete`.
    let Some(policy) = read::find::<SnapshotPolicy>(&ctx.api(&key.namespace), &key.name).await? else {
        return Ok(Next::AwaitChange);
    };
    if policy.metadata.uid != cached.metadata.uid {
        return Err(Error::Conflict);
    }

    // A journal that rejects writes must not block the deletion. It rejects the entries of the Snapshots too, which
    // pauses adoption.
    journal::amend(ctx, exempt::amendments(&policy, ctx.clock.now())).await?;

    // Deleting a namespace or uninstalling the CRDs is not a request to delete backups.
    let teardown = is_deleted::<Namespace>(ctx, &key.namespace).await?
        || is_deleted::<CustomResourceDefinition>(ctx, Snapshot::crd_name()).await?
        || is_deleted::<CustomResourceDefinition>(ctx, SnapshotPolicy::crd_name()).await?;
    let mut children = Vec::new();
    if !teardown {
        children = read::list(&ctx.api(&key.namespace), &ListParams::default()).await?;
        children.retain(|view| is_child(view, key));
    }
    if children.is_empty() {
        ctx.writer
            .remove_finalizer(&policy, names::POLICY_FINALIZER)
            .await?;
        return Ok(Next::AwaitChange);
    }

    let mut failed = 0;
    for child in &children {
        match delete_child(ctx, &policy, child).await {
            Ok(()) => {}
            Err(Error::Conflict) => failed += 1,
            Err(error) if error.is_rejection() => {
                tracing::warn!(snapshot = %child.key(), %error, "cannot delete a Snapshot of a deleted policy; will retry");
                failed += 1;
            }
            Err(error) => return Err(error),
        }
    }

    tracing::info!(policy = %key, children = children.len(), failed, "deleting the Snapshots of a deleted policy");
    Ok(if failed > 0 { RETRY } else { super::REQUEUE_SOON })
}

async fn is_deleted<K>(ctx: &Context, name: &str) -> Result<bool, Error>
where
    K: Resource<DynamicType = ()> + Clone + std::fmt::Debug,
{
    let api: Api<PartialObjectMeta<K>> = Api::all(ctx.client.clone());
    let found = read::find(&api, name).await?;
    Ok(found.is_none_or(|object| object.metadata.deletion_timestamp.is_some()))
}

async fn delete_child(ctx: &Context, policy: &SnapshotPolicy, child: &SnapshotView) -> Result<(), Error> {
    let deletion = policy.spec.deletion.as_ref();
    match deletion.map(|&PolicyDeletion { on_policy_delete }| on_policy_delete) {
        None | Some(CascadePolicy::Retain | CascadePolicy::Unknown) => {
            prune::delete(ctx, child, prune::BY_POLICY_CASCADE, None).await?
        }
        Some(CascadePolicy::Delete) if child.annotation(names::PRUNED_BY).is_some() => {
            let child = prune::unmark(ctx, child).await?;
            ctx.writer.delete_unchanged(&child).await?;
        }
        Some(CascadePolicy::Delete) => ctx.writer.delete_unchanged(child).await?,
    }
    Ok(())
}

/// Whether deleting the policy must delete this Snapshot object.
fn is_child(view: &SnapshotView, policy: &ObjectKey) -> bool {
    is_policy_managed(view)
        && view.metadata.deletion_timestamp.is_none()
        && view.policy().is_some_and(|named| named == *policy)
}
