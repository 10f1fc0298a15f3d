//! Supplies the listings and chunks of Kopia snapshots to restores, checks and browse sessions
//! (`docs/design/engines.md#reading-kopia-repositories`).

mod chunks;
mod direct;
mod inventory;
mod metadata;
mod server;
mod storage;
mod through_kopia;

use super::entry::parse_listing;
use super::metadata::{Records, Stored};
use super::{Connection, output};
use crate::files::{DirectoryVisitor, Entry, MAX_NAME_BYTES, Reader, failed, keep_newest_entries};
use crate::restore::copy_contents;
use crate::source::{Capabilities, Chunk, ChunkVisitor, LocatedChunk, PackRange, Source, UnreadablePacks};
use crate::{EngineError, RestoreOptions, SnapshotInfo, TAG_METADATA};
use chunks::{BytesOrLoss, ChunkReader, Wanted};
pub(super) use direct::Direct;
use holdfast_kopia_format::{Index, Location, ObjectId, parse_chunk_list, read_objects};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::ffi::OsString;
use std::io::Write;
use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;
use std::sync::Arc;
pub(super) use storage::object_key;

/// The size of the listings or chunk lists that are held in memory together.
const METADATA_BATCH_BYTES: u64 = 16 << 20;
/// The size that is assumed for one of them if the index is not loaded.
const ASSUMED_METADATA_BYTES: u64 = 1 << 20;

pub(super) struct KopiaSource<'a> {
    reader: ChunkReader<'a>,
    /// Whether a read goes on after a lost chunk.
    ignores_errors: bool,
    /// The root of a snapshot of a single file. It appears as the only entry of the directory without an object ID.
    pub(super) single_file: Option<Entry>,
    /// By the value of [`TAG_METADATA`].
    records: Mutex<HashMap<Vec<u8>, Arc<Records>>>,
}

impl<'a> KopiaSource<'a> {
    pub(super) fn new(connection: &'a Connection, options: &RestoreOptions) -> Result<Self, EngineError> {
        Ok(Self {
            reader: ChunkReader::new(connection, options.parallel)?,
            ignores_errors: options.ignore_errors,
            single_file: None,
            records: Mutex::default(),
        })
    }

    /// Reads listings or chunk lists in batches, as far as the result is consumed. Yields one item for each ID.
    fn read_metadata(&self, mut ids: &[ObjectId]) -> impl Iterator<Item = BytesOrLoss> {
        let mut outage: Option<EngineError> = None;
        let batches = std::iter::from_fn(move || {
            let mut bytes = 0;
            let fitting = ids.iter().take_while(|id| {
                bytes += self.estimate_bytes(id);
                bytes <= METADATA_BATCH_BYTES
            });
            let count = fitting.count().max(1);
            let batch = ids.split_off(..count)?;

            // During an outage, each further batch would wait for its own retries.
            if let Some(error) = &outage {
                return Some(vec![Err(error.clone()); count]);
            }

            let objects = read_objects(batch, |ids| self.read_into_memory(ids));
            let mut errors = objects.iter().filter_map(|object| object.as_ref().err());
            outage = errors
                .find(|error| error.is_outage() && self.reader.unreadable.check(error.pack()).is_ok())
                .cloned();
            Some(objects)
        });
        batches.flatten()
    }

    fn estimate_bytes(&self, id: &ObjectId) -> u64 {
        if id.chunk_list().is_some() {
            return METADATA_BATCH_BYTES;
        }
        self.indexed_length(id).unwrap_or(ASSUMED_METADATA_BYTES)
    }

    /// The decoded bytes of a chunk that is read without kopia.
    fn indexed_length(&self, id: &ObjectId) -> Option<u64> {
        let location = self.reader.direct?.index().locate(id).ok()?;
        Some(location.plain_bytes.into())
    }

    /// Returns one result for each chunk, in order.
    fn read_into_memory(&self, ids: &[ObjectId]) -> Vec<BytesOrLoss> {
        let chunks = Mutex::new(vec![None; ids.len()]);
        let wanted = ids.iter().enumerate().map(|(position, &id)| Wanted {
            position,
            id,
            bytes: ASSUMED_METADATA_BYTES,
        });
        let result = self.reader.read(wanted.collect(), &|position, bytes| {
            chunks.lock()[position] = Some(bytes);
            Ok(())
        });

        let undelivered = || {
            result
                .clone()
                .and_then(|()| Err(failed("the engine omitted a chunk")))
        };
        let chunks = chunks.into_inner().into_iter();
        chunks.map(|bytes| bytes.unwrap_or_else(undelivered)).collect()
    }
}

/// Both [`Entry::object`] and [`Chunk::id`] hold the text of an object ID.
fn parse_id(text: &[u8]) -> Result<ObjectId, EngineError> {
    String::from_utf8_lossy(text)
        .parse()
        .map_err(EngineError::invalid)
}

fn object_of(entry: &Entry) -> Result<ObjectId, EngineError> {
    parse_id(metadata::parts(entry).next().unwrap_or_default())
}

/// kopia stores three bytes for each that is not UTF-8. Without the real name, the result could be too long to restore.
fn shorten_name(entry: &mut Entry) {
    if let Some(name) = entry.name.to_str().filter(|name| name.len() > MAX_NAME_BYTES) {
        // No stored name has this byte, so the result is unique.
        let parts: Vec<_> = name
            .split(char::REPLACEMENT_CHARACTER)
            .map(str::as_bytes)
            .collect();
        entry.name = OsString::from_vec(parts.join(&0xff));
    }
}

fn chunk(id: ObjectId, length: u64) -> Chunk {
    Chunk {
        id: id.to_string().into_bytes().into(),
        length,
    }
}

fn pack_range(index: &Index, location: Location) -> PackRange {
    PackRange {
        pack: index.pack_name(location.pack).into(),
        offset: location.offset.into(),
        length: location.stored_bytes.into(),
        encoding: location.compression,
    }
}

impl Reader for KopiaSource<'_> {
    fn root(&self, snapshot: &SnapshotInfo) -> Entry {
        let root = snapshot.root.as_deref().filter(|id| output::is_directory_id(id));
        let mut root = Entry::root(root.unwrap_or_default());
        if Stored::of(snapshot).is_some_and(|stored| stored.changes_listings) {
            metadata::mark(&mut root, snapshot.tags[TAG_METADATA].as_bytes(), Path::new(""));
        }
        root
    }

    fn directories(&self, directories: &[&Entry], visit: DirectoryVisitor<'_>) -> Result<(), EngineError> {
        self.listings(directories, &mut |index, mut entries| {
            keep_newest_entries(&mut entries);
            visit(index, entries)
        })
    }

    fn contents(&self, files: &[&Entry], to: &mut dyn Write) -> Result<(), EngineError> {
        copy_contents(self, files, to)
    }
}

impl Source for KopiaSource<'_> {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            can_compare: self.reader.keys.is_some(),
        }
    }

    fn listings(&self, directories: &[&Entry], visit: DirectoryVisitor<'_>) -> Result<(), EngineError> {
        if let [root] = directories
            && root.name.is_empty()
            && root.object.is_empty()
        {
            let file = self
                .single_file
                .clone()
                .ok_or_else(|| failed("the backup has no root directory"))?;
            return visit(0, vec![file]);
        }

        let ids: Vec<_> = directories
            .iter()
            .map_while(|entry| object_of(entry).ok())
            .collect();
        for (index, listing) in self.read_metadata(&ids).enumerate() {
            let entries = parse_listing(&listing?).map_err(EngineError::invalid)?;
            let mut entries: Vec<_> = entries.into_iter().map(Entry::from).collect();
            self.add_metadata(directories[index], &mut entries)?;
            entries.iter_mut().for_each(shorten_name);
            visit(index, entries)?;
        }

        let invalid = directories.get(ids.len());
        invalid.map_or(Ok(()), |entry| object_of(entry).map(drop))
    }

    fn chunks(&self, files: &[&Entry]) -> Vec<Result<Vec<Chunk>, EngineError>> {
        let objects: Vec<_> = files.iter().map(|file| object_of(file)).collect();
        let list_ids: Vec<_> = objects
            .iter()
            .flatten()
            .filter_map(ObjectId::chunk_list)
            .collect();
        let mut lists = self.read_metadata(&list_ids);

        let wrong_size = || EngineError::invalid("its chunks do not add up to its size");
        let mut describe = |file: &Entry, id: ObjectId| {
            let Some(list) = id.chunk_list().and_then(|_| lists.next()) else {
                if self.indexed_length(&id).is_some_and(|length| length != file.size) {
                    return Err(wrong_size());
                }
                return Ok(vec![chunk(id, file.size)]);
            };
            let parts = parse_chunk_list(&list?).map_err(EngineError::invalid)?;

            // The writer limits a batch by the sizes of its files, so many small ones must not share a long list.
            if parts.iter().map(|part| u64::from(part.length)).sum::<u64>() != file.size {
                return Err(wrong_size());
            }
            Ok(parts
                .iter()
                .map(|part| chunk(part.id, part.length.into()))
                .collect())
        };
        files
            .iter()
            .zip(objects)
            .map(|(file, id)| match file.special {
                Some(_) => Ok(Vec::new()),
                None => describe(file, id?),
            })
            .collect()
    }

    fn matches(&self, chunk: &Chunk, bytes: &[u8]) -> bool {
        let (Some(keys), Ok(id)) = (&self.reader.keys, parse_id(&chunk.id)) else {
            return false;
        };
        id.as_content()
            .is_some_and(|content| keys.matches(content, bytes))
    }

    fn locate(&self, chunk: &Chunk) -> Option<PackRange> {
        let index = self.reader.direct?.index();
        let location = index.locate(&parse_id(&chunk.id).ok()?).ok()?;
        Some(pack_range(&index, location))
    }

    fn storage_order(&self, chunks: &[&Chunk]) -> Vec<Option<PackRange>> {
        let index = self.reader.kopia.index_for_sorting(chunks);
        let find = |chunk: &&Chunk| {
            let index = index.as_ref()?;
            let entry = index.find(parse_id(&chunk.id).ok()?.first_content()).ok()??;
            Some(pack_range(index, entry.location))
        };
        chunks.iter().map(find).collect()
    }

    fn read(&self, chunks: &[LocatedChunk<'_>], visit: ChunkVisitor<'_>) -> Result<(), EngineError> {
        let mut wanted = Vec::new();
        for (position, LocatedChunk { chunk, .. }) in chunks.iter().enumerate() {
            wanted.push(Wanted {
                position,
                id: parse_id(&chunk.id)?,
                bytes: chunk.length,
            });
        }
        let ranges: Vec<_> = chunks
            .iter()
            .filter_map(|located| located.range.as_ref())
            .collect();

        // kopia's chunks arrive on several threads.
        let visit = Mutex::new(visit);
        let failure = Mutex::new(None);
        self.reader.read_pack(&wanted, &ranges, &|position, bytes| {
            match bytes {
                Ok(bytes) => (*visit.lock())(position, bytes.into())?,
                Err(error) if !self.ignores_errors => return Err(error),
                // Damage is reported only if it explains every missing chunk.
                Err(error) if error.is_bad_data() => _ = failure.lock().get_or_insert(error),
                Err(error) => *failure.lock() = Some(error),
            }
            Ok(())
        })?;
        failure.into_inner().map_or(Ok(()), Err)
    }

    fn reload(&self) -> Result<(), EngineError> {
        self.reader.reload()
    }

    fn unreadable_packs(&self) -> &UnreadablePacks {
        &self.reader.unreadable
    }
}
