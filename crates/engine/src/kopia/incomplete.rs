//! Deletes the incomplete snapshots that long and interrupted backups leave behind.
//!
//! A long backup saves checkpoints, and deletes none. They keep data that no Snapshot owns and no quota counts. So does
//! [`metadata`] that no backup names.

use super::command::{Access, Call, FULL_STDERR_LIMIT};
use super::output::{self, Manifest};
use super::{Connection, LIST, metadata};
use crate::{EngineError, SnapshotInfo};
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::work::Abandoned;
use serde_json::Value;
use std::collections::BTreeSet;

const CONTEXT: &str = "cannot delete incomplete backups";

/// Whether an incomplete snapshot is unpinned, old enough, and of a source that has no running backup.
fn is_abandoned(info: &SnapshotInfo, abandoned: &Abandoned) -> bool {
    let source = info.tags.get(metadata::TAG_OWNER).cloned();
    !info.pinned
        && info.end.is_some_and(|end| end < abandoned.saved_before)
        && !abandoned
            .active_sources
            .contains(&source.unwrap_or_else(|| info.source.digest()))
}

impl Connection {
    /// Deletes the unpinned incomplete snapshots that movers of `clusters` wrote and that `abandoned` selects. Returns
    /// their number. If a concurrent writer undoes a deletion, the next call repeats it.
    ///
    /// # Errors
    /// If the repository cannot be listed or written, or was replaced. Any subset may have been deleted.
    pub fn delete_incomplete(&self, clusters: &[&str], abandoned: &Abandoned) -> Result<usize, EngineError> {
        let mut call = Call::new(
            CONTEXT,
            Access::ReadOnly,
            LIST.into_iter().chain(["--all", "--incomplete"]),
        );
        call.stderr_limit = FULL_STDERR_LIMIT;
        let listed = self.session.run_checked(&call)?;
        let rows: Vec<Value> = output::parse(CONTEXT, &listed.stdout)?;

        let all = output::manifests(CONTEXT, &listed.stdout, &listed.stderr)?;
        let unneeded = all.unneeded_metadata(&BTreeSet::new());
        let unneeded: BTreeSet<_> = unneeded.iter().map(|(info, _)| &info.id).collect();
        let is_needed =
            |info: &SnapshotInfo| info.tags.contains_key(metadata::TAG_OWNER) && !unneeded.contains(&info.id);

        let ids: Vec<SnapshotId> = rows
            .into_iter()
            .filter_map(|row| serde_json::from_value::<Manifest>(row).ok())
            .filter(|manifest| !manifest.complete() && clusters.iter().any(|id| manifest.is_from(id)))
            .map(Manifest::info)
            .filter(|info| is_abandoned(info, abandoned) && !is_needed(info))
            .map(|info| info.id)
            .collect();

        self.check_unique_id(CONTEXT)?;
        self.delete_manifests(CONTEXT, &ids)?;
        Ok(ids.len())
    }
}
