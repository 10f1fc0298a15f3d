//! Finds damaged Restic snapshots by walking their trees and reading a sample of their blobs.
//!
//! rustic's own check reports packs rather than snapshots. Shared trees and blobs are checked only once.

use super::convert::{self, failed};
use super::tree::{Indexed, Root};
use super::{Connection, parse_id};
use crate::data_check::{self, ChunkSample, DataToRead};
use crate::selection::Selection;
use crate::threads::with_threads;
use crate::{Damage, EngineError, SnapshotInfo};
use rayon::prelude::*;
use rustic_core::repofile::{BlobType, Node, SnapshotFile};
use rustic_core::{DataId, Id, RusticError, RusticResult, TreeId};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;

pub(super) const CONTEXT: &str = "cannot verify backups";

/// The number of blobs, of up to 8 MiB, that a check downloads at the same time.
const PARALLEL_READS: usize = 8;

/// The first problem found, as `/<path>: <reason>`. Backend failures are errors.
///
/// A finding starts as `: <reason>`, and each entry above the problem prepends `/<name>`.
type Finding = RusticResult<Option<String>>;

struct Verifier<'a> {
    indexed: &'a Indexed,
    /// Sizes of the packs in storage. Until they are listed, every pack is assumed to exist.
    packs: Option<BTreeMap<Id, u64>>,
    read_percent: u8,
    /// Whether blobs count as read without a request.
    assumes_readable: bool,
    /// Selects the same blobs wherever they are referenced in this run.
    sampler: RandomState,
    /// The finding of each checked tree.
    trees: BTreeMap<TreeId, Option<String>>,
    /// The finding of each blob that counts as read.
    sampled: BTreeMap<DataId, Option<String>>,
    /// A sample of the blobs that exist and were not read.
    unread: ChunkSample<DataId>,
}

impl Connection {
    /// The file contents of the snapshot `intact` must exist, but are not read.
    pub(super) fn find_damage(
        &self,
        indexed: &Indexed,
        snapshots: &[SnapshotInfo],
        read_percent: u8,
        intact: Option<&SnapshotInfo>,
    ) -> Result<Vec<Damage>, EngineError> {
        let mut verifier = Verifier::new(indexed, read_percent);
        verifier.list_packs(self).map_err(|e| failed(CONTEXT, &e))?;
        verifier
            .assume_readable(self, intact)
            .map_err(|e| failed(CONTEXT, &e))?;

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
        Ok(damage)
    }

    /// Implements [`crate::Repository::check_data`].
    pub(super) fn check_selected_data(
        &self,
        indexed: &Indexed,
        snapshot: &SnapshotInfo,
        selection: &Selection,
        read: DataToRead<'_>,
    ) -> Result<(), EngineError> {
        use data_check::CONTEXT;

        let id = parse_id(CONTEXT, &snapshot.id)?;
        let file: SnapshotFile = self.opened.get_file(&id).map_err(|e| failed(CONTEXT, &e))?;

        let verifier = Verifier::new(indexed, read.percent());
        let found = verifier.check(self, &file, selection, read).or_else(finding);
        let Some(reason) = found.map_err(|e| failed(CONTEXT, &e))? else {
            return Ok(());
        };

        // Packs also appear to be missing when the whole repository is unmounted.
        self.check_unique_id(CONTEXT)?;
        Err(data_check::damaged(reason.trim_start_matches(": ")))
    }
}

fn finding(error: Box<RusticError>) -> Finding {
    if convert::is_damage(&error) {
        Ok(Some(format!(": {}", convert::reason(&error))))
    } else {
        Err(error)
    }
}

fn read_blob(indexed: &Indexed, id: &DataId) -> Finding {
    match indexed.cat_blob(BlobType::Data, id.to_hex().as_str()) {
        Err(error) if convert::is_damage(&error) => {
            let pack: Id = *indexed.get_index_entry(id)?.pack;
            Ok(Some(format!("pack {pack} is missing or corrupt")))
        }
        read => read.map(|_| None),
    }
}

impl<'a> Verifier<'a> {
    fn new(indexed: &'a Indexed, read_percent: u8) -> Self {
        Self {
            indexed,
            packs: None,
            read_percent,
            assumes_readable: false,
            sampler: RandomState::new(),
            trees: BTreeMap::new(),
            sampled: BTreeMap::new(),
            unread: ChunkSample::new(DataToRead::Nothing),
        }
    }

    /// The index was read first, so packs that were written meanwhile cannot appear to be missing.
    fn list_packs(&mut self, connection: &Connection) -> RusticResult<()> {
        self.packs = Some(connection.packs()?);
        self.trees.clear();
        Ok(())
    }

    /// Keeps the blobs of `snapshot` from being read, unless that snapshot is gone.
    fn assume_readable(
        &mut self,
        connection: &Connection,
        snapshot: Option<&SnapshotInfo>,
    ) -> RusticResult<()> {
        if let Some(snapshot) = snapshot
            && let Ok(id) = parse_id(CONTEXT, &snapshot.id)
            && let Ok(file) = connection.opened.get_file::<SnapshotFile>(&id)
        {
            self.assumes_readable = true;
            self.check_tree(file.tree)?;
            self.assumes_readable = false;
        }
        Ok(())
    }

    fn check(
        mut self,
        connection: &Connection,
        snapshot: &SnapshotFile,
        selection: &Selection,
        read: DataToRead<'_>,
    ) -> Finding {
        self.unread = ChunkSample::new(read);
        let is_fully_read = read == DataToRead::Sample
            && !selection.is_everything()
            && self.check_selection(snapshot, selection)?.is_none()
            && self.unread.is_complete();

        if !is_fully_read {
            self.list_packs(connection)?;
            if let DataToRead::NotIn(other) = read {
                self.assume_readable(connection, other)?;
            }
            if let Some(problem) = self.check_selection(snapshot, selection)? {
                return Ok(Some(problem));
            }
        }

        let ids: Vec<_> = self.unread.within_budget().map(|(id, _)| id).collect();
        with_threads(PARALLEL_READS, || {
            ids.par_iter()
                .find_map_any(|id| read_blob(self.indexed, id).transpose())
                .transpose()
        })
    }

    fn check_selection(&mut self, snapshot: &SnapshotFile, selection: &Selection) -> Finding {
        let top = Path::new("");
        let mut pending = vec![(top.to_owned(), Root::find(self.indexed, snapshot, top)?.children)];
        while let Some((parent, nodes)) = pending.pop() {
            for node in nodes {
                let path = parent.join(node.name());
                if selection.includes(&path) {
                    if let Some(problem) = self.check_node(&node)? {
                        return Ok(Some(format!("{}{problem}", parent.display())));
                    }
                } else if selection.leads_through(&path)
                    && let Some(tree) = node.subtree
                {
                    pending.push((path, self.indexed.get_tree(&tree)?.nodes));
                }
            }
        }
        Ok(None)
    }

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
        if let Some(packs) = &self.packs
            && packs.get(&pack).is_none_or(|size| *size < end)
        {
            return Ok(Some(format!(": pack {pack} is missing or truncated")));
        }

        if let Some(known) = self.sampled.get(&id) {
            return Ok(known.clone());
        }

        let hex = id.to_hex();
        let is_sampled = self.sampler.hash_one(hex.as_str()) % 100 < u64::from(self.read_percent);
        if !self.assumes_readable && !is_sampled {
            self.unread.offer(id, entry.location.length.into());
            return Ok(None);
        }

        let found = if self.assumes_readable {
            None
        } else {
            let read = self.indexed.cat_blob(BlobType::Data, hex.as_str());
            read.map_or_else(finding, |_| Ok(None))?
        };
        self.sampled.insert(id, found.clone());
        Ok(found)
    }
}
