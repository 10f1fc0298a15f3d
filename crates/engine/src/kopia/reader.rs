//! Reads the directories and files of Kopia snapshots, with many objects per kopia process.

use super::command::{Access, Call, Session};
use super::directories::Directory;
use super::{metadata_diff, output};
use crate::files::{CONTEXT, DirectoryVisitor, Entry, Reader, failed};
use crate::source::{Capabilities, Chunk, ChunkVisitor, LocatedChunk, PackRange, Source};
use crate::{EngineError, SnapshotInfo};
use std::io::{self, BufReader, Read as _, Write};

const OBJECTS_PER_CALL: usize = 1_000;

pub(super) struct Objects<'a>(pub(super) &'a Session);

impl From<metadata_diff::Entry> for Entry {
    fn from(entry: metadata_diff::Entry) -> Self {
        let info = entry.info();
        let size = entry.bytes();
        Self::new(entry.name.into(), info, size, entry.obj.into())
    }
}

/// Whether kopia cannot take `id`, which comes from the repository, for a flag or a path.
pub(super) fn is_object_id(id: &str) -> bool {
    !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// An uppercase prefix marks an object that has several chunks or its own compression.
fn is_single_chunk(entry: &Entry) -> bool {
    entry
        .object
        .to_str()
        .is_some_and(|id| is_object_id(id) && !id.starts_with(|first: char| first.is_ascii_uppercase()))
}

/// Groups the entries, in order, by the kopia process that prints them.
pub(super) fn batches<'a>(entries: &'a [&'a Entry]) -> impl Iterator<Item = &'a [&'a Entry]> {
    entries
        .chunk_by(|a, b| is_single_chunk(a) && is_single_chunk(b))
        .flat_map(|run| run.chunks(OBJECTS_PER_CALL))
}

/// The command that prints one of the [`batches`].
pub(super) fn show(batch: &[&Entry]) -> Result<Call<'static>, EngineError> {
    let ids: Vec<&str> = batch
        .iter()
        .map(|entry| entry.object.to_str().unwrap_or_default())
        .collect();
    show_objects(CONTEXT, &ids)
}

/// The command that prints either one object, or several that are single chunks. Fails for an invalid ID.
pub(super) fn show_objects<'a>(context: &'a str, ids: &[&str]) -> Result<Call<'a>, EngineError> {
    if !ids.iter().copied().all(is_object_id) {
        return Err(failed("the backup has an invalid object ID"));
    }

    let command: &[&str] = match ids {
        [_] => &["show"],
        _ => &["content", "show"],
    };
    Ok(Call::new(context, Access::ReadOnly, command.iter().chain(ids)))
}

impl Reader for Objects<'_> {
    fn root(&self, snapshot: &SnapshotInfo) -> Entry {
        let root = snapshot.root.as_deref().filter(|id| output::is_directory_id(id));
        Entry::root(root.unwrap_or_default())
    }

    fn directories(&self, directories: &[&Entry], visit: DirectoryVisitor<'_>) -> Result<(), EngineError> {
        let mut index = 0;
        for batch in batches(directories) {
            self.0.stream(&show(batch)?, |output| {
                let mut records =
                    serde_json::Deserializer::from_reader(BufReader::new(output)).into_iter::<Directory>();
                for _ in batch {
                    let record = records
                        .next()
                        .ok_or_else(|| failed("kopia omitted a directory"))?;
                    let record = record.map_err(|cause| failed(&cause.to_string()))?;
                    let entries = record.entries.into_iter().flatten().map(Entry::from);
                    visit(index, entries.collect())?;
                    index += 1;
                }

                // Reading to the end lets kopia exit normally.
                match records.next() {
                    None => Ok(()),
                    Some(_) => Err(failed("kopia printed more than the requested directories")),
                }
            })?;
        }
        Ok(())
    }

    fn contents(&self, files: &[&Entry], to: &mut dyn Write) -> Result<(), EngineError> {
        for batch in batches(files) {
            self.0.stream(&show(batch)?.throttled(), |mut output| {
                let copied = io::copy(&mut output, &mut *to);
                copied.map(drop).map_err(|cause| failed(&cause.to_string()))
            })?;
        }
        Ok(())
    }
}

/// Each object is one chunk, which kopia prints in order. Only block volumes are restored from this source.
impl Source for Objects<'_> {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            can_compare: false,
            needs_retries: false,
            max_parallel_reads: 1,
            directories_per_call: OBJECTS_PER_CALL,
        }
    }

    fn chunks(&self, files: &[&Entry]) -> Vec<Result<Vec<Chunk>, EngineError>> {
        let whole = |file: &Entry| Chunk {
            id: file.object.as_encoded_bytes().into(),
            length: file.size,
        };
        files.iter().map(|file| Ok(vec![whole(file)])).collect()
    }

    fn matches(&self, _chunk: &Chunk, _bytes: &[u8]) -> bool {
        false
    }

    fn locate(&self, _chunk: &Chunk) -> Option<PackRange> {
        None
    }

    fn read(&self, chunks: &[LocatedChunk<'_>], visit: ChunkVisitor<'_>) -> Result<(), EngineError> {
        const PIECE_BYTES: u64 = 8 << 20;

        for (index, located) in chunks.iter().enumerate() {
            let call = show_objects(CONTEXT, &[&String::from_utf8_lossy(&located.chunk.id)])?;
            self.0.stream(&call.throttled(), |mut output| {
                loop {
                    let mut piece = Vec::new();
                    match (&mut output).take(PIECE_BYTES).read_to_end(&mut piece) {
                        Ok(0) => return Ok(()),
                        Ok(_) => visit(index, piece.into())?,
                        Err(cause) => return Err(failed(&cause.to_string())),
                    }
                }
            })?;
        }
        Ok(())
    }

    /// Each kopia process loads the index itself.
    fn reload(&self) -> Result<(), EngineError> {
        Ok(())
    }
}
