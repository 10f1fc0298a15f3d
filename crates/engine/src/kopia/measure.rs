//! Measures the stored bytes of Kopia snapshots by walking their directories. kopia's own `--storage-stats` cannot
//! find the data that several sources have in common.

use super::command::{Access, Call};
use super::show::Objects;
use super::verify::ChunkList;
use super::{Connection, output};
use crate::files::{Entry, failed};
use crate::{EngineError, SnapshotInfo};
use holdfast_protocol::ids::SnapshotId;
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{BufRead as _, BufReader};
use std::time::Instant;

const CONTEXT: &str = "cannot measure backups";
/// Bytes for each content in the repository's index and in its pack's own index, as measured with 5,000 small files.
const INDEX_BYTES: u64 = 68;
/// Bounds the chunk lists that are in memory at once.
const LISTS_PER_CALL: usize = 500;

/// Objects to read, by ID and group, with the position of the newest snapshot that has them.
type Unread = BTreeMap<(String, u32), u32>;

fn check_deadline(deadline: Instant) -> Result<(), EngineError> {
    if Instant::now() >= deadline {
        return Err(failed("out of time"));
    }
    Ok(())
}

/// Finds the newest snapshot of each group that has an object.
#[derive(Default)]
struct Walk {
    hasher: RandomState,
    /// The snapshot's position in its group, by object and group. IDs are hashed, because there is an entry per file.
    owners: BTreeMap<(u64, u32), u32>,
    directories: Unread,
    chunk_lists: Unread,
}

impl Walk {
    /// Gives an object to a snapshot. Returns `false` if that snapshot or a newer one already has it.
    fn claim(&mut self, object: &str, group: u32, position: u32) -> bool {
        let hash = self.hasher.hash_one(output::content_id(object));
        let owner = self.owners.entry((hash, group)).or_insert(u32::MAX);
        if *owner <= position {
            return false;
        }

        *owner = position;
        if let Some(list) = output::chunk_list(object) {
            self.chunk_lists.insert((list.to_owned(), group), position);
        }
        true
    }

    /// Claims a file or a directory. The chunks of a large directory have IDs like directories, but are not entries.
    fn claim_entry(&mut self, object: &str, group: u32, position: u32) {
        if self.claim(object, group, position) && output::is_directory_id(object) {
            self.directories.insert((object.to_owned(), group), position);
        }
    }

    /// Reads one level of all snapshots at a time, so that the number of kopia processes does not grow with them.
    fn read_directories(&mut self, objects: &Objects<'_>, deadline: Instant) -> Result<(), EngineError> {
        while !self.directories.is_empty() {
            let level: Vec<_> = std::mem::take(&mut self.directories).into_iter().collect();
            let entries: Vec<_> = level.iter().map(|((id, _), _)| Entry::root(id)).collect();

            check_deadline(deadline)?;
            objects.directories(&entries.iter().collect::<Vec<_>>(), &mut |index, children| {
                let ((_, group), position) = level[index];
                for child in children {
                    self.claim_entry(&child.object.to_string_lossy(), group, position);
                }
                check_deadline(deadline)
            })?;
        }
        Ok(())
    }

    /// Claims the chunks of the large files and directories that [`Self::read_directories`] has found.
    fn read_chunk_lists(&mut self, objects: &Objects<'_>, deadline: Instant) -> Result<(), EngineError> {
        while !self.chunk_lists.is_empty() {
            check_deadline(deadline)?;
            let batch: Vec<_> = std::iter::from_fn(|| self.chunk_lists.pop_first())
                .take(LISTS_PER_CALL)
                .collect();
            let entries: Vec<_> = batch.iter().map(|((id, _), _)| Entry::root(id)).collect();
            let mut json = Vec::new();
            objects.contents(&entries.iter().collect::<Vec<_>>(), &mut json)?;

            let mut lists = serde_json::Deserializer::from_slice(&json).into_iter::<ChunkList>();
            for ((id, group), position) in batch {
                self.claim(&id, group, position);
                let list = lists
                    .next()
                    .and_then(Result::ok)
                    .ok_or_else(|| failed("a chunk list is invalid"))?;
                for chunk in list.entries {
                    self.claim(&chunk.object, group, position);
                }
            }
        }
        Ok(())
    }
}

impl Connection {
    /// Implements [`crate::Repository::measure`].
    pub(super) fn measure_groups(
        &self,
        groups: &[Vec<&SnapshotInfo>],
        deadline: Instant,
    ) -> BTreeMap<SnapshotId, u64> {
        let now = Instant::now();
        // One walk is fastest, but a missing object or a timeout loses all of its results.
        let halfway = now + deadline.saturating_duration_since(now) / 2;
        if groups.len() > 1
            && let Ok(sizes) = self.measure_together(groups, halfway)
        {
            return sizes;
        }

        groups
            .chunks(1)
            .filter_map(|group| self.measure_together(group, deadline).ok())
            .flatten()
            .collect()
    }

    fn measure_together(
        &self,
        groups: &[Vec<&SnapshotInfo>],
        deadline: Instant,
    ) -> Result<BTreeMap<SnapshotId, u64>, EngineError> {
        let mut walk = Walk::default();
        for (snapshots, group) in groups.iter().zip(0..) {
            for (snapshot, position) in snapshots.iter().zip(0..) {
                walk.claim_entry(snapshot.root.as_deref().unwrap_or_default(), group, position);
            }
        }

        let objects = Objects(&self.session);
        walk.read_directories(&objects, deadline)?;
        walk.read_chunk_lists(&objects, deadline)?;

        let mut sizes: Vec<_> = groups.iter().map(|snapshots| vec![0; snapshots.len()]).collect();
        let call = Call::new(CONTEXT, Access::ReadOnly, ["content", "list", "--compression"]);
        self.session.stream(&call, |output| {
            for line in BufReader::new(output).lines() {
                let line = line.map_err(|cause| failed(&cause.to_string()))?;
                let (id, bytes) =
                    packed_size(&line).ok_or_else(|| failed("the list of contents is invalid"))?;
                let hash = walk.hasher.hash_one(id);
                for (&(_, group), &position) in walk.owners.range((hash, 0)..=(hash, u32::MAX)) {
                    sizes[group as usize][position as usize] += bytes + INDEX_BYTES;
                }
            }
            Ok(())
        })?;

        let ids = groups.iter().flatten().map(|snapshot| snapshot.id.clone());
        Ok(ids.zip(sizes.into_iter().flatten()).collect())
    }
}

/// Parses `ID length BYTES packed BYTES …`.
fn packed_size(line: &str) -> Option<(&str, u64)> {
    let (id, rest) = line.split_once(' ')?;
    let (_, packed) = rest.split_once(" packed ")?;
    Some((id, packed.split(' ').next()?.parse().ok()?))
}
