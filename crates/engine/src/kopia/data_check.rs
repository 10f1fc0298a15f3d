//! Checks that the data of a Kopia snapshot exists, and reads a sample of it.
//!
//! kopia's own sample is a percentage of whole files, which is either nothing or everything for a disk image.

use super::command::{Access, Call};
use super::verify::ChunkList;
use super::{Connection, output};
use crate::data_check::{CONTEXT, ChunkSample, damaged};
use crate::files::failed;
use crate::selection::{Selectable as _, Selection};
use crate::{EngineError, SnapshotInfo};
use std::collections::BTreeSet;
use std::io::{self, BufReader};

/// How many files of several chunks are sampled. Listing the chunks takes one process for each.
const LARGE_FILES: usize = 4;

impl Connection {
    /// Implements [`crate::Repository::check_data`].
    pub(super) fn check_selected_data(
        &self,
        snapshot: &SnapshotInfo,
        selection: &Selection,
        read_all: bool,
    ) -> Result<(), EngineError> {
        let root = snapshot
            .root
            .as_deref()
            .ok_or_else(|| damaged("the backup has no root directory"))?;
        let mut selected = BTreeSet::new();
        let mut files = ChunkSample::new();
        if selection.is_everything() {
            selected.insert(root.to_owned());
        }
        if output::is_directory_id(root) {
            self.walk_entries(Some(root), |path, entry| {
                if selection.contains(path) && !entry.obj.is_empty() {
                    selected.insert(entry.obj.clone());
                }
                if selection.includes(path) && !entry.is_directory() {
                    files.offer(entry.obj.clone(), entry.bytes());
                }
                Ok(selection.includes(path) || selection.leads_through(path))
            })?;
        } else {
            files.offer(root.to_owned(), snapshot.sizes.unwrap_or_default().size_bytes);
        }
        let objects = selected.iter().map(String::as_str).collect();
        let read_percent = if read_all { 100 } else { 0 };
        if let Some(reason) = self.damaged_roots(objects, read_percent)?.values().next() {
            return Err(damaged(reason));
        }
        self.read_sample(files)
            .map_err(|error| self.explain_walk_error(error))
    }

    fn read_sample(&self, files: ChunkSample<String>) -> Result<(), EngineError> {
        let mut chunks = ChunkSample::new();
        let mut lists = Vec::new();
        for (object, bytes) in files.ranked() {
            // Without its prefix, the ID of a large file is that of its list of chunks.
            match object.strip_prefix('I') {
                Some(list) => lists.push(list.to_owned()),
                None => chunks.offer(object, bytes),
            }
        }
        for list in lists.iter().take(LARGE_FILES) {
            self.session
                .stream(&show(&["show"], std::slice::from_ref(list))?, |json| {
                    let list: ChunkList = serde_json::from_reader(BufReader::new(json))
                        .map_err(|cause| failed(&cause.to_string()))?;
                    for chunk in list.entries {
                        chunks.offer(chunk.object, chunk.bytes);
                    }
                    Ok(())
                })?;
        }
        // Older repository formats mark a compressed object with `Z`.
        let ids: Vec<_> = chunks
            .within_budget()
            .map(|id| id.trim_start_matches('Z').to_owned())
            .collect();
        if ids.is_empty() {
            return Ok(());
        }
        self.session
            .stream(&show(&["content", "show"], &ids)?, |mut contents| {
                let copied = io::copy(&mut contents, &mut io::sink());
                copied.map(drop).map_err(|cause| failed(&cause.to_string()))
            })
    }
}

/// Fails if kopia could take one of the IDs, which come from the repository, for a flag or a path.
fn show(command: &[&str], ids: &[String]) -> Result<Call<'static>, EngineError> {
    if !ids.iter().all(|id| super::reader::is_object_id(id)) {
        return Err(damaged("the backup has an invalid object ID"));
    }
    let arguments = command.iter().copied().chain(ids.iter().map(String::as_str));
    Ok(Call::new(CONTEXT, Access::ReadOnly, arguments).throttled())
}
