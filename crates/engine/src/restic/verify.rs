//! Finds damaged Restic snapshots by walking their trees and reading a sample of their blobs.
//!
//! rustic's own check reports packs rather than snapshots. Shared trees and blobs are checked only once.

use super::convert::{self, failed};
use super::tree::Indexed;
use super::{Connection, parse_id};
use crate::{Damage, EngineError, ErrorClass, SnapshotInfo};
use rustic_core::repofile::{BlobType, Node, SnapshotFile};
use rustic_core::{DataId, Id, RusticError, RusticResult, TreeId};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

pub(super) const CONTEXT: &str = "cannot verify backups";

/// The first problem found, as `/<path>: <reason>`. Backend failures are errors.
///
/// A finding starts as `: <reason>`, and each entry above the problem prepends `/<name>`.
type Finding = RusticResult<Option<String>>;

struct Verifier<'a> {
    indexed: &'a Indexed,
    /// Sizes of the packs in storage.
    packs: BTreeMap<Id, u64>,
    read_percent: u8,
    /// Selects the same blobs wherever they are referenced in this run.
    sampler: RandomState,
    /// The finding of each checked tree.
    trees: BTreeMap<TreeId, Option<String>>,
    /// The finding of each blob that was read.
    sampled: BTreeMap<DataId, Option<String>>,
}

impl Connection {
    /// Implements [`crate::Repository::verify`]. Damage that a concurrent prune may explain is [`ErrorClass::Unreachable`].
    pub(super) fn find_damage(
        &self,
        snapshots: &[SnapshotInfo],
        read_percent: u8,
    ) -> Result<Vec<Damage>, EngineError> {
        // The index is read first, so packs that are written meanwhile cannot appear to be missing.
        let index = self.shared_index(CONTEXT)?;
        let mut verifier = Verifier {
            indexed: &index.repository,
            packs: self.packs().map_err(|e| failed(CONTEXT, &e))?,
            read_percent,
            sampler: RandomState::new(),
            trees: BTreeMap::new(),
            sampled: BTreeMap::new(),
        };

        let mut damage = Vec::new();
        for snapshot in snapshots {
            let id = parse_id(CONTEXT, &snapshot.id)?;
            let file = match self.opened.get_file::<SnapshotFile>(&id) {
                Ok(file) => file,
                Err(_) if !self.storage.may_exist(&snapshot.id) => continue,
                Err(error) => return Err(failed(CONTEXT, &error)),
            };
            if let Some(reason) = verifier.check_tree(file.tree).map_err(|e| failed(CONTEXT, &e))? {
                damage.push(Damage {
                    id: snapshot.id.clone(),
                    reason: reason.trim_start_matches(": ").to_owned(),
                });
            }
        }

        // Packs and snapshots also appear to be missing when the whole repository is unmounted.
        self.check_unique_id(CONTEXT)?;
        if !damage.is_empty() && self.was_pruned(CONTEXT, &index)? {
            let why = "the repository was pruned while the Job was reading it";
            let advice = "Try again when pruning has finished";
            return Err(EngineError::explained(
                ErrorClass::Unreachable,
                CONTEXT,
                why,
                advice,
            ));
        }
        Ok(damage)
    }
}

fn finding(error: Box<RusticError>) -> Finding {
    if convert::is_damage(&error) {
        Ok(Some(format!(": {}", convert::reason(&error))))
    } else {
        Err(error)
    }
}

impl Verifier<'_> {
    fn check_tree(&mut self, id: TreeId) -> Finding {
        if let Some(known) = self.trees.get(&id) {
            return Ok(known.clone());
        }

        let found = match self.indexed.get_tree(&id) {
            Ok(tree) => tree
                .nodes
                .iter()
                .find_map(|node| self.check_node(node).transpose())
                .transpose()?,
            Err(error) => finding(error)?,
        };
        self.trees.insert(id, found.clone());
        Ok(found)
    }

    fn check_node(&mut self, node: &Node) -> Finding {
        let found = match node.subtree {
            Some(id) => self.check_tree(id)?,
            None => node
                .content
                .iter()
                .flatten()
                .find_map(|id| self.check_blob(*id).transpose())
                .transpose()?,
        };
        Ok(found.map(|rest| format!("/{}{rest}", node.name().to_string_lossy())))
    }

    fn check_blob(&mut self, id: DataId) -> Finding {
        let entry = match self.indexed.get_index_entry(&id) {
            Ok(entry) => entry,
            Err(error) => return finding(error),
        };

        let end = u64::from(entry.location.offset) + u64::from(entry.location.length);
        let pack: Id = *entry.pack;
        if self.packs.get(&pack).is_none_or(|size| *size < end) {
            return Ok(Some(format!(": pack {pack} is missing or truncated")));
        }

        if let Some(known) = self.sampled.get(&id) {
            return Ok(known.clone());
        }

        let hex = id.to_hex();
        let is_sampled = self.sampler.hash_one(hex.as_str()) % 100 < u64::from(self.read_percent);
        if !is_sampled {
            return Ok(None);
        }

        let read = self.indexed.cat_blob(BlobType::Data, hex.as_str());
        let found = read.map_or_else(finding, |_| Ok(None))?;
        self.sampled.insert(id, found.clone());
        Ok(found)
    }
}
