//! Stores each backup source's recent prunes and backup sizes, from which retention detects an unusual loss of history.
//!
//! There is one ConfigMap per source and repository in the operator's namespace, so that tenants cannot edit the state
//! and re-creating a SnapshotPolicy does not reset it (`docs/design.md` 3.7).

use crate::cache::retention::history::{Histories, History, key};
use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use holdfast_api::names;
use holdfast_core::retention::mass::WINDOW;
use holdfast_runtime::read;
use holdfast_runtime::write::WriteError;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use kube::api::ListParams;
use kube::core::PartialObjectMeta;
use serde_json::json;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The histories as read by one reconcile.
#[derive(Default)]
pub struct Stored {
    /// The parsed state. Sources without a ConfigMap are absent.
    pub histories: Histories,
    maps: BTreeMap<String, ConfigMap>,
}

impl Stored {
    /// Reads the histories of these Snapshots. Fails if one is malformed, so that nothing is pruned.
    pub async fn load(ctx: &Context, snapshots: &[Arc<SnapshotView>]) -> Result<Self, Error> {
        let (api, mut stored) = (ctx.api::<ConfigMap>(&ctx.settings.namespace), Self::default());
        for key in keys(snapshots) {
            let Some(map) = api.get_opt(&name(&key)).await? else {
                continue;
            };
            let text = map.data.as_ref().and_then(|data| data.get("state"));
            let history = serde_json::from_str(text.map_or("", String::as_str)).inspect_err(|error| {
                tracing::error!(config_map = map.name_any(), %error, "retention state is malformed; delete the ConfigMap to resume pruning");
            })?;
            stored.histories.insert(key.clone(), history);
            stored.maps.insert(key, map);
        }
        Ok(stored)
    }

    /// Writes the histories that changed. Fails with a conflict if another reconcile wrote one first.
    pub async fn save(&self, ctx: &Context, histories: &Histories) -> Result<(), Error> {
        let (api, empty) = (ctx.api::<ConfigMap>(&ctx.settings.namespace), History::default());
        for (key, history) in histories {
            if self.histories.get(key).unwrap_or(&empty) == history {
                continue;
            }
            let object = json!({
                "metadata": {
                    "name": name(key),
                    "namespace": ctx.settings.namespace,
                    "labels": { names::MANAGED_BY_LABEL: names::MANAGED_BY, names::HISTORY_LABEL: "true" },
                    "annotations": { names::WRITTEN_AT: ctx.clock.now() },
                },
                "data": { "source": key, "state": serde_json::to_string(history)? },
            });
            match self.maps.get(key) {
                Some(map) => ctx.writer.update(map, object).await?,
                None => ctx.writer.create(&api, &serde_json::from_value(object)?).await?,
            };
        }
        Ok(())
    }
}

/// Deletes the histories that have no Snapshot and have not changed for a day.
pub async fn expire(ctx: &Context, now: Timestamp) -> Result<(), Error> {
    let mut sources = BTreeSet::new();
    for view in ctx.cache.all_snapshots() {
        sources.extend(key(&view));
        tokio::task::coop::consume_budget().await;
    }
    let used: BTreeSet<String> = sources.iter().map(|key| name(key)).collect();
    let api = ctx.api::<PartialObjectMeta<ConfigMap>>(&ctx.settings.namespace);
    for map in read::list(&api, &ListParams::default().labels(names::HISTORY_LABEL)).await? {
        let written = map
            .annotations()
            .get(names::WRITTEN_AT)
            .and_then(|text| text.parse().ok());
        if !used.contains(&map.name_any()) && written.is_none_or(|at| now.duration_since(at) > WINDOW) {
            match ctx.writer.delete_unchanged(&map).await {
                Err(WriteError::Conflict) => {}
                result => result?,
            }
        }
    }
    Ok(())
}

fn keys(snapshots: &[Arc<SnapshotView>]) -> BTreeSet<String> {
    snapshots.iter().filter_map(|view| key(view)).collect()
}

/// Tenants choose part of the key, so the hash must resist collisions.
fn name(key: &str) -> String {
    let hash: String = Sha256::digest(key)
        .iter()
        .take(16)
        .map(|b| format!("{b:02x}"))
        .collect();
    format!("{}{hash}", names::HISTORY_PREFIX)
}
