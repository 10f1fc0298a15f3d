//! Lets kopia print objects for checks and measurements, with many objects per process.

use super::command::{Access, Call, Session};
use super::entry::Directory;
use crate::EngineError;
use crate::files::{CONTEXT, DirectoryVisitor, Entry, failed};
use std::io::{self, BufReader, Write};

const OBJECTS_PER_CALL: usize = 1_000;

pub(super) struct Objects<'a>(pub(super) &'a Session);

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
fn batches<'a>(entries: &'a [&'a Entry]) -> impl Iterator<Item = &'a [&'a Entry]> {
    entries
        .chunk_by(|a, b| is_single_chunk(a) && is_single_chunk(b))
        .flat_map(|run| run.chunks(OBJECTS_PER_CALL))
}

/// The command that prints one of the [`batches`].
fn show(batch: &[&Entry]) -> Result<Call<'static>, EngineError> {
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

impl Objects<'_> {
    /// Calls `visit` for each directory, in order, with every entry that takes up storage, also under a repeated name.
    pub(super) fn directories(
        &self,
        directories: &[&Entry],
        visit: DirectoryVisitor<'_>,
    ) -> Result<(), EngineError> {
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

    /// Writes the objects to `to`, in order and without separators.
    pub(super) fn contents(&self, files: &[&Entry], to: &mut dyn Write) -> Result<(), EngineError> {
        for batch in batches(files) {
            self.0.stream(&show(batch)?.throttled(), |mut output| {
                let copied = io::copy(&mut output, &mut *to);
                copied.map(drop).map_err(|cause| failed(&cause.to_string()))
            })?;
        }
        Ok(())
    }
}
