//! Passes the losses that were accepted in a ClusterRepository on to a re-created or renamed one
//! (`docs/design/health.md#acceptance`).

use crate::cache::keys::{ObjectKey, RepositoryKey};
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use holdfast_api::{ClusterRepository, names};
use holdfast_runtime::store::{Key, Record};
use jiff::Timestamp;
use kube::api::{Api, Patch};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

/// A copy of the acceptances of one ClusterRepository, stored under its unique ID and its name.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Acceptances {
    object_uid: Option<String>,
    /// The annotations that accept the loss of a namespace.
    annotations: BTreeMap<String, String>,
    /// The value of `status.pvcHealth.acceptedLosses`.
    pvcs: BTreeMap<String, Timestamp>,
}

impl Record for Acceptances {
    const KIND: &'static str = "acceptances";
    const VERSION: u32 = 1;
}

impl Acceptances {
    fn of(view: &RepositoryView) -> Self {
        let mut annotations = view.metadata.annotations.clone().unwrap_or_default();
        annotations.retain(|key, _| key.starts_with(names::NAMESPACE_LOSS_ACCEPTED_PREFIX));
        let health = view.status.pvc_health.as_ref();
        Self {
            object_uid: view.metadata.uid.clone(),
            annotations,
            pvcs: health
                .map(|health| health.accepted_losses.clone())
                .unwrap_or_default(),
        }
    }
}

/// Stores the object's acceptances, unless they equal those that were `last` stored. An object without a record first
/// inherits from the others with its unique ID. Returns the inherited acceptances of PVCs, which belong in its status.
/// Deletes the records of deleted ClusterRepositories with the same unique ID, which could bring back a withdrawn
/// acceptance.
pub async fn sync(
    ctx: &Context,
    view: &RepositoryView,
    last: &mut Acceptances,
) -> Result<BTreeMap<ObjectKey, Timestamp>, Error> {
    let mut inherited = BTreeMap::new();
    let Some(unique_id) = view.unique_id() else {
        return Ok(inherited);
    };
    // A tenant can give its Repository any unique ID.
    if view.key.namespace().is_some() {
        return Ok(inherited);
    }

    let mut current = Acceptances::of(view);
    if current == *last {
        return Ok(inherited);
    }

    let store = ctx.store::<Acceptances>();
    let mut records = store.list(unique_id).await?;
    if records
        .iter()
        .all(|record| record.value.object_uid != current.object_uid)
    {
        records.sort_by_key(|record| record.metadata.creation_timestamp.as_ref().map(|time| time.0));
        let mut earlier = Acceptances::default();
        for record in &records {
            earlier.annotations.extend(record.value.annotations.clone());
            earlier.pvcs.extend(record.value.pvcs.clone());
        }
        inherited = inherit(ctx, view, earlier, &mut current).await?;
    }

    let key = Key::new(unique_id, view.key.name());
    let previous = records.iter().find(|record| record.key == key);
    if previous.is_some() || !current.annotations.is_empty() || !current.pvcs.is_empty() {
        store.put(&key, previous, &current).await?;
    }

    for record in &records {
        let name = record.key.item.clone();
        let is_deleted = ctx
            .cache
            .repository(&RepositoryKey::ClusterRepository { name })
            .is_none();
        // Returning the error would lose `inherited`, because the object now has a record.
        if is_deleted
            && record.key != key
            && let Err(error) = store.delete(&record.key).await
        {
            tracing::warn!(%error, "cannot delete the acceptances of a deleted ClusterRepository");
        }
    }

    *last = current;
    Ok(inherited)
}

/// Adds the `earlier` acceptances that `current` lacks. Annotates the object with those of namespaces, and returns those of PVCs.
async fn inherit(
    ctx: &Context,
    view: &RepositoryView,
    mut earlier: Acceptances,
    current: &mut Acceptances,
) -> Result<BTreeMap<ObjectKey, Timestamp>, Error> {
    earlier
        .annotations
        .retain(|key, _| !current.annotations.contains_key(key));
    earlier.pvcs.retain(|key, _| !current.pvcs.contains_key(key));

    if !earlier.annotations.is_empty() {
        let patch = json!({ "metadata": { "annotations": earlier.annotations } });
        let api = Api::<ClusterRepository>::all(ctx.client.clone());
        ctx.writer
            .patch_unversioned(&api, view.key.name(), &Patch::Merge(patch))
            .await?;
    }

    let mut inherited = BTreeMap::new();
    for (key, time) in &earlier.pvcs {
        if let Some((namespace, name)) = key.split_once('/') {
            inherited.insert(ObjectKey::new(namespace, name), *time);
        }
    }

    current.annotations.extend(earlier.annotations);
    current.pvcs.extend(earlier.pvcs);
    Ok(inherited)
}
