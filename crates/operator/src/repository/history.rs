//! Stores each backup source's recent prunes and backup sizes, from which retention detects an unusual loss of history.
//!
//! There is one ConfigMap per source and repository in the operator's namespace, so that tenants cannot edit the state
//! and re-creating a SnapshotPolicy does not reset it (`docs/design/retention.md#mass-prunes`).

use crate::cache::retention::history::{Histories, History, key};
use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use holdfast_core::retention::mass::WINDOW;
use holdfast_runtime::store::{self, Key, Record};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Serialize, Deserialize)]
struct SourceHistory(History);

impl Record for SourceHistory {
    const KIND: &'static str = "history";
    const VERSION: u32 = 1;
}

/// The histories as read by one reconcile.
#[derive(Default)]
pub struct Stored {
    /// The parsed state. Sources without a ConfigMap are absent.
    pub histories: Histories,
    records: BTreeMap<String, store::Stored<SourceHistory>>,
}

impl Stored {
    /// Reads the histories of these Snapshots. Fails if one is corrupt, so that nothing is pruned.
    pub async fn load(ctx: &Context, snapshots: &[Arc<SnapshotView>]) -> Result<Self, Error> {
        let (store, mut stored) = (ctx.store::<SourceHistory>(), Self::default());
        let sources: BTreeSet<String> = snapshots.iter().filter_map(|view| key(view)).collect();
        for source in sources {
            if let Some(record) = store.get(&Key::new("", &source)).await? {
                stored.histories.insert(source.clone(), record.value.0.clone());
                stored.records.insert(source, record);
            }
        }
        Ok(stored)
    }

    /// Writes the histories that changed. Fails with a conflict if another reconcile wrote one first.
    pub async fn save(&self, ctx: &Context, histories: &Histories) -> Result<(), Error> {
        let (store, empty) = (ctx.store(), History::default());
        for (source, history) in histories {
            if self.histories.get(source).unwrap_or(&empty) != history {
                let (key, value) = (Key::new("", source), SourceHistory(history.clone()));
                store.put(&key, self.records.get(source), &value).await?;
            }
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
    let name = |source| Key::new("", source).config_map::<SourceHistory>();
    let used: BTreeSet<String> = sources.into_iter().map(name).collect();
    let store = ctx.store::<SourceHistory>();
    store.expire(now - WINDOW, |name| used.contains(name)).await
}
