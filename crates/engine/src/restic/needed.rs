//! Finds the blobs that Restic snapshots need and that an index lacks.
//!
//! restic identifies a blob by its type and ID. rustic's backup and prune use only the ID, which a file shares with a
//! directory listing of the same bytes, so the engine checks their results here.

use super::tree::Indexed;
use parking_lot::Mutex;
use rayon::prelude::*;
use rustic_core::repofile::BlobType;
use rustic_core::{BlobId, DataId, Id, RusticResult, TreeId};
use std::collections::BTreeSet;

pub(super) type Missing = BTreeSet<(BlobType, BlobId)>;

/// The blobs at and below `trees` that `index` does not have in an existing pack. A missing tree hides what is below it.
pub(super) fn missing(
    index: &Indexed,
    mut trees: Vec<TreeId>,
    pack_exists: impl Fn(&Id) -> bool + Sync,
) -> RusticResult<Missing> {
    let missing = Mutex::new(Missing::new());
    let require = |kind: BlobType, id: BlobId| {
        let entry = match kind {
            BlobType::Tree => index.get_index_entry(&TreeId::from(id)),
            BlobType::Data => index.get_index_entry(&DataId::from(id)),
        };
        let is_stored = entry.is_ok_and(|entry| pack_exists(&entry.pack));
        if !is_stored {
            missing.lock().insert((kind, id));
        }
        is_stored
    };
    let subtrees = |tree: TreeId| -> RusticResult<Vec<TreeId>> {
        if !require(BlobType::Tree, tree.into()) {
            return Ok(Vec::new());
        }
        let nodes = index.get_tree(&tree)?.nodes;
        for id in nodes.iter().flat_map(|node| node.content.iter().flatten()) {
            require(BlobType::Data, (*id).into());
        }
        Ok(nodes.iter().filter_map(|node| node.subtree).collect())
    };

    let mut seen = BTreeSet::new();
    while !trees.is_empty() {
        trees.retain(|tree| seen.insert(*tree));
        let below: RusticResult<Vec<_>> = trees.into_par_iter().map(&subtrees).collect();
        trees = below?.concat();
    }
    Ok(missing.into_inner())
}
