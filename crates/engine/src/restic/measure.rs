//! Measures the stored bytes of Restic snapshots by walking their trees.

use super::convert::failed;
use super::tree::Indexed;
use super::{Connection, catch_panic, parse_id, unopened};
use crate::{EngineError, SnapshotInfo, by_source};
use rustic_core::Credentials;
use rustic_core::repofile::SnapshotFile;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

const CONTEXT: &str = "cannot measure snapshots";
/// Bytes for each blob in its pack's header (41) and in the compressed index, as measured with 5,000 small files.
const INDEX_BYTES: u64 = 82;

impl Connection {
    /// Implements [`crate::Repository::measure`].
    pub(super) fn measure_sources(
        &self,
        snapshots: &[SnapshotInfo],
        deadline: Instant,
    ) -> BTreeMap<String, u64> {
        let index = || {
            let key = Credentials::Masterkey(self.opened.key());
            unopened(self.storage.backend(&self.source_errors)?)?
                .open(&key)?
                .to_indexed()
        };
        let Ok(indexed) = catch_panic(CONTEXT, || index().map_err(|e| failed(CONTEXT, &e))) else {
            return BTreeMap::new();
        };
        let measure =
            |source: Vec<_>| catch_panic(CONTEXT, || self.measure_source(&indexed, &source, deadline)).ok();
        by_source(snapshots)
            .into_values()
            .filter_map(measure)
            .flatten()
            .collect()
    }

    /// `snapshots` must be sorted newest first. Returns nothing once the deadline has passed.
    fn measure_source(
        &self,
        indexed: &Indexed,
        snapshots: &[&SnapshotInfo],
        deadline: Instant,
    ) -> Result<Vec<(String, u64)>, EngineError> {
        let (mut trees, mut blobs, mut sizes) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
        for snapshot in snapshots {
            let id = parse_id(CONTEXT, &snapshot.id)?;
            let file: SnapshotFile = self.opened.get_file(&id).map_err(|e| failed(CONTEXT, &e))?;
            let (mut bytes, mut pending) = (0, vec![file.tree]);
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
