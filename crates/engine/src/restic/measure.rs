//! Measures the stored bytes of Restic snapshots by walking their trees.

use super::convert::failed;
use super::tree::Indexed;
use super::{Connection, catch_panic, parse_id};
use crate::{EngineError, SnapshotInfo};
use holdfast_protocol::ids::SnapshotId;
use rustic_core::repofile::SnapshotFile;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const CONTEXT: &str = "cannot measure backups";
/// Bytes for each blob in its pack's header (41) and in the compressed index, as measured with 5,000 small files.
const INDEX_BYTES: u64 = 82;
/// How long a backup spends on measuring what it added.
const ADDED_TIMEOUT: Duration = Duration::from_secs(120);

impl Connection {
    /// Implements [`crate::Repository::measure`].
    pub(super) fn measure_groups(
        &self,
        groups: &[Vec<&SnapshotInfo>],
        deadline: Instant,
    ) -> BTreeMap<SnapshotId, u64> {
        let Ok(indexed) = self.full_index() else {
            return BTreeMap::new();
        };

        groups
            .iter()
            .filter_map(|group| catch_panic(CONTEXT, || self.measure_group(&indexed, group, deadline)).ok())
            .flatten()
            .collect()
    }

    /// The stored bytes of `new` that `previous` does not have. `None` after an error or a timeout.
    pub(super) fn measure_added(&self, previous: Option<&SnapshotInfo>, new: &SnapshotInfo) -> Option<u64> {
        if previous.is_some_and(|previous| previous.root == new.root) {
            return Some(0);
        }

        let indexed = self.full_index().ok()?;
        let deadline = Instant::now() + ADDED_TIMEOUT;
        let both: Vec<_> = previous.into_iter().chain([new]).collect();
        let sizes = catch_panic(CONTEXT, || self.measure_group(&indexed, &both, deadline));
        sizes.ok()?.pop().map(|(_, bytes)| bytes)
    }

    fn full_index(&self) -> Result<Indexed, EngineError> {
        catch_panic(CONTEXT, || self.indexed().map_err(|e| failed(CONTEXT, &e)))
    }

    /// Gives each blob to the first of `snapshots` that has it. Returns nothing once the deadline has passed.
    fn measure_group(
        &self,
        indexed: &Indexed,
        snapshots: &[&SnapshotInfo],
        deadline: Instant,
    ) -> Result<Vec<(SnapshotId, u64)>, EngineError> {
        let mut trees = BTreeSet::new();
        let mut blobs = BTreeSet::new();
        let mut sizes = Vec::new();

        for snapshot in snapshots {
            let id = parse_id(CONTEXT, &snapshot.id)?;
            let file: SnapshotFile = self.opened.get_file(&id).map_err(|e| failed(CONTEXT, &e))?;

            let mut bytes = 0;
            let mut pending = vec![file.tree];
            while let Some(tree) = pending.pop() {
                if Instant::now() >= deadline {
                    return Ok(Vec::new());
                }
                if !trees.insert(tree) {
                    continue;
                }

                let entry = indexed.get_index_entry(&tree).map_err(|e| failed(CONTEXT, &e))?;
                bytes += u64::from(entry.location.length) + INDEX_BYTES;
                for node in indexed.get_tree(&tree).map_err(|e| failed(CONTEXT, &e))?.nodes {
                    pending.extend(node.subtree);
                    for blob in node
                        .content
                        .into_iter()
                        .flatten()
                        .filter(|blob| blobs.insert(*blob))
                    {
                        let entry = indexed.get_index_entry(&blob).map_err(|e| failed(CONTEXT, &e))?;
                        bytes += u64::from(entry.location.length) + INDEX_BYTES;
                    }
                }
            }

            sizes.push((snapshot.id.clone(), bytes));
        }
        Ok(sizes)
    }
}
