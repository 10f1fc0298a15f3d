//! Checks that the data of a Kopia snapshot exists, and reads a part of it.
//!
//! kopia's own sample is a percentage of whole files, which is either nothing or everything for a disk image.

use super::command::{Access, Call};
use super::output::{self, chunk_list, content_id};
use super::verify::{Chunk, ChunkList, SeenObjects};
use super::{Connection, IDS_PER_CALL};
use crate::data_check::{CONTEXT, ChunkSample, DataToRead, damaged};
use crate::files::failed;
use crate::selection::Selection;
use crate::{EngineError, SnapshotInfo};
use std::collections::{BTreeSet, HashMap};
use std::io::{self, BufReader};

/// The most chunks that one process reads, which keeps its arguments short.
const BATCH_CHUNKS: usize = 5_000;
/// A process gets no further chunk once it has this many bytes, so that prefetched chunks stay in the cache until it ends.
pub(super) const BATCH_BYTES: u64 = 48 << 20;

impl Connection {
    /// Implements [`crate::Repository::check_data`].
    pub(super) fn check_selected_data(
        &self,
        snapshot: &SnapshotInfo,
        selection: &Selection,
        read: DataToRead<'_>,
    ) -> Result<(), EngineError> {
        let root = snapshot
            .root
            .as_deref()
            .ok_or_else(|| damaged("the backup has no root directory"))?;

        let mut selected = BTreeSet::new();
        let mut files = ChunkSample::new(DataToRead::Sample);
        if selection.is_everything() {
            selected.insert(root.to_owned());
        }
        if !output::is_directory_id(root) {
            files.offer(root.to_owned(), snapshot.sizes.unwrap_or_default().size_bytes);
        } else if read == DataToRead::Sample || !selection.is_everything() {
            self.walk_entries(Some(root), |path, entry| {
                if selection.contains(path) && !entry.obj.is_empty() {
                    selected.insert(entry.obj.clone());
                }
                if selection.includes(path) && !entry.is_directory() && !entry.obj.is_empty() {
                    files.offer(entry.obj.clone(), entry.bytes());
                }
                Ok(selection.includes(path) || selection.leads_through(path))
            })?;
        }

        let mut is_fully_read = false;
        let chunks = match read {
            DataToRead::Nothing | DataToRead::All => Vec::new(),
            DataToRead::NotIn(other) => self.chunks_not_in(snapshot, other)?,
            DataToRead::Sample => {
                let has_all_files = files.is_complete() && !selection.is_everything();
                let mut sample = ChunkSample::new(read);
                self.visit_chunks(files.ranked(), |id, bytes| sample.offer(id, bytes))?;
                is_fully_read = has_all_files && sample.is_complete();
                sample.within_budget().collect()
            }
        };

        // This check lists every pack of the repository.
        if !is_fully_read {
            let objects = selected.iter().map(String::as_str).collect();
            if let Some(reason) = self.damaged_roots(objects, read.percent())?.values().next() {
                return Err(damaged(reason));
            }
        }

        self.read_chunks(&chunks)
            .map_err(|error| self.explain_read_error(error))
    }

    /// The IDs and sizes of the chunks to read for [`DataToRead::NotIn`], in the order of their files, because neighbours
    /// share packs. A file of several chunks is compared only with the file that `other` has at its path.
    fn chunks_not_in(
        &self,
        snapshot: &SnapshotInfo,
        other: Option<&SnapshotInfo>,
    ) -> Result<Vec<(String, u64)>, EngineError> {
        let mut seen = SeenObjects::default();
        let mut large_files = HashMap::new();
        if let Some(other) = other {
            self.visit_new_files(other, &mut seen, |path, file| {
                if chunk_list(&file.obj).is_some() {
                    large_files.insert(path.to_owned(), (file.obj.clone(), file.bytes()));
                }
            })?;
        }

        let mut sample = ChunkSample::new(DataToRead::NotIn(other));
        let mut position = 0_u64;
        let mut offer = |id: String, bytes: u64| {
            position += 1;
            sample.offer((position, id), bytes);
        };

        let mut changed = Vec::new();
        let mut earlier = Vec::new();
        self.visit_new_files(snapshot, &mut seen, |path, file| {
            if chunk_list(&file.obj).is_some() {
                changed.push((file.obj.clone(), file.bytes()));
                earlier.extend(large_files.remove(path));
            } else {
                offer(file.obj.clone(), file.bytes());
            }
        })?;

        self.visit_chunks(earlier, |id, _| _ = seen.insert(&id))?;
        self.visit_chunks(changed, |id, bytes| {
            if seen.insert(&id) {
                offer(id, bytes);
            }
        })?;

        let ordered: BTreeSet<_> = sample.within_budget().collect();
        Ok(ordered.into_iter().map(|((_, id), bytes)| (id, bytes)).collect())
    }

    /// Calls `visit` with the ID and size of each chunk of `files`, which are object IDs with their sizes.
    fn visit_chunks(
        &self,
        files: impl IntoIterator<Item = (String, u64)>,
        mut visit: impl FnMut(String, u64),
    ) -> Result<(), EngineError> {
        let mut calls = Vec::new();
        let mut short_lists = Vec::new();
        for (object, bytes) in files {
            match chunk_list(&object) {
                None => visit(object, bytes),
                // A list that is compressed or has several chunks itself needs its own process.
                Some(list) if list.starts_with(['I', 'Z']) => calls.push(show(&["show"], &[list])?),
                Some(list) => short_lists.push(list.to_owned()),
            }
        }
        for lists in short_lists.chunks(IDS_PER_CALL) {
            calls.push(show(&["content", "show"], lists)?);
        }

        for call in calls {
            let listed = self.session.stream(&call, |json| {
                for list in
                    serde_json::Deserializer::from_reader(BufReader::new(json)).into_iter::<ChunkList>()
                {
                    for Chunk { object, bytes } in list.map_err(|cause| failed(&cause.to_string()))?.entries {
                        visit(object, bytes);
                    }
                }
                Ok(())
            });
            listed.map_err(|error| self.explain_read_error(error))?;
        }
        Ok(())
    }

    fn read_chunks(&self, chunks: &[(String, u64)]) -> Result<(), EngineError> {
        let mut batch = Vec::new();
        let mut batch_bytes = 0;

        for (index, (id, bytes)) in chunks.iter().enumerate() {
            batch.push(content_id(id));
            batch_bytes += bytes;

            if batch.len() == BATCH_CHUNKS || batch_bytes >= BATCH_BYTES || index + 1 == chunks.len() {
                let call = show(&["content", "show"], &batch)?;
                self.prefetch_contents(&batch);
                self.session.stream(&call, |mut contents| {
                    let copied = io::copy(&mut contents, &mut io::sink());
                    copied.map(drop).map_err(|cause| failed(&cause.to_string()))
                })?;
                batch.clear();
                batch_bytes = 0;
            }
        }
        Ok(())
    }
}

/// Fails if kopia could take one of the IDs, which come from the repository, for a flag or a path.
fn show(command: &[&str], ids: &[impl AsRef<str>]) -> Result<Call<'static>, EngineError> {
    if !ids.iter().all(|id| super::show::is_object_id(id.as_ref())) {
        return Err(damaged("the backup has an invalid object ID"));
    }

    let arguments = command
        .iter()
        .copied()
        .chain(ids.iter().map(AsRef::<str>::as_ref));
    Ok(Call::new(CONTEXT, Access::ReadOnly, arguments).throttled())
}
