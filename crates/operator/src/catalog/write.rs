//! Creates, adopts or deletes a single Snapshot object for a snapshot that a repository scan found.
//!
//! An object is created first and gets its status in a second request. If the operator stops in between, or the object
//! exists but is not in the cache yet, the next scan completes it.

use super::adopt::Adoptee;
use super::index::Protection;
use super::plan::{Leftover, PlannedAdoption, Removal};
use super::{adopted, discovered, unmanaged};
use crate::cache::keys::ObjectKey;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::{Context, Error};
use crate::repository_state::adoption;
use crate::repository_state::journal::stricter;
use holdfast_api::conditions::HasConditions;
use holdfast_api::shared::{DeletionPolicy, Origin};
use holdfast_api::{Snapshot, names};
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_runtime::write::{Namespaced, WriteError, ignore_gone};
use kube::ResourceExt;
use kube::api::ObjectMeta;
use serde_json::{Value, json};

/// The effect of one write.
pub enum Change {
    Discovered,
    Removed,
    /// `replaced` is false if the discovered Snapshot was edited meanwhile and still exists.
    Adopted {
        key: ObjectKey,
        replaced: bool,
    },
    /// Left for the next scan.
    Postponed,
}

/// Creates a discovered Snapshot.
pub async fn create(
    ctx: &Context,
    view: &RepositoryView,
    key: &ObjectKey,
    listed: &ListedSnapshot,
    leftover: Leftover,
) -> Result<Change, Error> {
    let mut object = discovered::object(view, key, listed);
    object.spec.pin = leftover.pin;
    match ctx.writer.create(&ctx.api(&key.namespace), &object).await {
        Err(WriteError::Conflict) => Ok(Change::Discovered),
        created => complete(ctx, view, &created?, listed, leftover).await,
    }
}

/// Writes the status of a discovered Snapshot. `leftover.pin` must be the object's `spec.pin`.
pub async fn complete(
    ctx: &Context,
    view: &RepositoryView,
    object: &(impl Namespaced + HasConditions),
    listed: &ListedSnapshot,
    leftover: Leftover,
) -> Result<Change, Error> {
    let generation = object.meta().generation;
    let mut status = discovered::status(view, listed, &ctx.cluster, generation, ctx.clock.now());
    add_leftover(&mut status, &leftover);
    if !leftover.pin {
        // Holdfast would remove a pin of its own that the spec lacks, and any tenant can create this object in advance.
        status["pin"] = Value::Null;
    }

    // With the same request, so that a group of unmanaged backups is complete when its scan ends.
    if let Ok(completed) = serde_json::from_value(json!({ "metadata": object.meta(), "status": status })) {
        status["unmanaged"] = json!(unmanaged::cause(&ctx.cache, &completed));
    }
    ignore_gone(ctx.writer.update_status(object, status).await)?;
    Ok(Change::Discovered)
}

/// Gives an undeleted Snapshot the settings of its policy and PVC, which its entry in the recycle bin did not keep.
pub async fn add_recorded_settings(
    ctx: &Context,
    view: &RepositoryView,
    object: &SnapshotView,
    listed: &ListedSnapshot,
    leftover: Leftover,
) -> Result<(), Error> {
    let status = discovered::status(view, listed, &ctx.cluster, None, ctx.clock.now());
    let mut patch = json!({ "discovered": status["discovered"] });
    add_leftover(&mut patch, &leftover);
    ignore_gone(ctx.writer.update_status(object, patch).await)?;
    Ok(())
}

/// Records a changed [`Leftover`] in the status of a discovered Snapshot.
pub async fn update_leftover(ctx: &Context, object: &SnapshotView, leftover: &Leftover) -> Result<(), Error> {
    let mut patch = json!({});
    add_leftover(&mut patch, leftover);
    ignore_gone(ctx.writer.update_status(object, patch).await)?;
    Ok(())
}

fn add_leftover(status: &mut Value, leftover: &Leftover) {
    status["discovered"]["retained"] = json!(leftover.retained.then_some(true));
    status["discovered"]["deleted"] = json!(leftover.deleted.then_some(true));
    status["discovered"]["sizes"] = json!(leftover.sizes);
    if let Some(uid) = &leftover.declined_by {
        status["discovered"]["declinedBy"] = json!(uid);
    }
}

/// Creates the adopted Snapshot, then deletes the discovered one.
pub async fn adopt(
    ctx: &Context,
    view: &RepositoryView,
    planned: &PlannedAdoption<'_>,
) -> Result<Change, Error> {
    let adoptee = &planned.adoptee;
    let key = planned.key.clone();

    // A large scan takes minutes, during which the policy may change.
    let latest = ctx.cache.policy(&planned.policy());
    if !latest.is_some_and(|latest| adoption::is_unchanged(&adoptee.policy, &latest)) {
        return Ok(Change::Postponed);
    }

    let api = ctx.api::<Snapshot>(&key.namespace);
    let mut object = adopted::object(view, adoptee);
    object.metadata.name = Some(key.name.clone());
    let meta = match &planned.unfinished {
        Some(object) => tighten(ctx, object, Some(adoptee.deletion_policy), adoptee.pinned).await?,
        None => match ctx.writer.create(&api, &object).await {
            Err(WriteError::Conflict) => {
                return check_existing(holdfast_runtime::read::find(&api, &key.name).await?, adoptee);
            }
            created => created?.metadata,
        },
    };

    let version = meta.resource_version.unwrap_or_default();
    let status = adopted::status(view, adoptee, meta.generation, ctx.clock.now());
    ctx.writer.patch_status(&api, &key.name, &version, status).await?;

    let mut replaced = true;
    if let Some(discovered) = &planned.discovered {
        match ctx.writer.delete_unchanged(&**discovered).await {
            Err(WriteError::Conflict) => replaced = false,
            result => result?,
        }
    }
    Ok(Change::Adopted { key, replaced })
}

/// Fails if an unrelated object has the adopted Snapshot's name.
fn check_existing(existing: Option<Snapshot>, adoptee: &Adoptee<'_>) -> Result<Change, Error> {
    let Some(existing) = existing else {
        return Ok(Change::Postponed);
    };

    let id = discovered::label(&adoptee.listed.snapshot_id);
    let labels = existing.labels();
    let is_adopted = labels
        .get(names::ORIGIN_LABEL)
        .is_some_and(|origin| origin == Origin::Adopted.as_str());
    if is_adopted && labels.get(names::SNAPSHOT_ID_LABEL) == Some(&id) {
        return Ok(Change::Postponed);
    }

    let message = format!(
        "Cannot adopt a backup: the name of its object is taken by the unrelated Snapshot {}. Delete that \
         Snapshot, or set spec.adoption: Ignore on the policy",
        ObjectKey::of(&existing)
    );
    let status = kube::core::Status::failure(&message, "AlreadyExists").with_code(422);
    Err(kube::Error::Api(status.boxed()).into())
}

/// Deletes a discovered Snapshot after copying its protection to the object that replaces it.
pub async fn remove(ctx: &Context, removal: &Removal) -> Result<Change, Error> {
    if let Some(successor) = &removal.successor {
        let Protection { pin, skip_cleanup } = Protection::of(&removal.discovered);
        let policy = skip_cleanup.then_some(DeletionPolicy::Retain);
        tighten(ctx, successor, policy, pin).await?;
    }

    ctx.cache.expect_removal(&removal.discovered);
    ctx.writer.delete_unchanged(&*removal.discovered).await?;
    Ok(Change::Removed)
}

/// Makes a Snapshot's spec at least as protective as `policy` and `pin`. Returns the resulting metadata.
async fn tighten(
    ctx: &Context,
    view: &SnapshotView,
    policy: Option<DeletionPolicy>,
    pin: bool,
) -> Result<ObjectMeta, Error> {
    let mut spec = serde_json::Map::new();
    let policy = view
        .spec
        .deletion_policy
        .into_iter()
        .chain(policy)
        .reduce(stricter);
    if policy != view.spec.deletion_policy {
        spec.insert("deletionPolicy".to_owned(), json!(policy));
    }
    if pin && !view.spec.pin {
        spec.insert("pin".to_owned(), json!(true));
    }

    if spec.is_empty() {
        return Ok(view.metadata.clone());
    }
    Ok(ctx.writer.update(view, json!({ "spec": spec })).await?.metadata)
}
