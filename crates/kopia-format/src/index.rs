//! Finds the pack that holds a content.
//!
//! A shared repository can have many more contents than fit in a Job's memory. The index is therefore split into lists that
//! are sorted by hash, called runs. The last run is in memory. The others are in temporary files, and a lookup reads one page of each.
//!
//! The run in memory is divided into slots by the first bits of the hash, as in a hash table. A lookup searches only one slot, because a
//! binary search of a million records would miss the CPU cache at almost every step.

use crate::id::HASH_BYTES;
use crate::index_blob::number;
use crate::{ContentId, Error, ObjectId};
use std::collections::{BTreeSet, HashMap};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// 42 MiB of memory.
const RUN_RECORDS: usize = if cfg!(test) { 200 } else { 1 << 20 };
const PAGE_RECORDS: usize = 64;
/// The average number of records in a slot of the last run.
const SLOT_RECORDS: usize = 4;

pub(crate) const MANIFEST_PREFIX: u8 = b'm';

/// The start of a content's hash, by which records are sorted.
type Key = u128;
const KEY_BYTES: usize = HASH_BYTES;

/// An [`IndexEntry`] as bytes: the [`Key`], the ID's prefix letter, the deletion flag, the time, and the five fields of [`Location`].
type Record = [u8; RECORD_BYTES];
const RECORD_BYTES: usize = NUMBERS_OFFSET + 6 * size_of::<u32>();
const NUMBERS_OFFSET: usize = KEY_BYTES + 2;

/// Where and how a content is stored. Locations sort by pack and offset.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    /// The number of the pack, which is valid only for one [`Index`].
    pub pack: u32,
    pub offset: u32,
    pub stored_bytes: u32,
    pub plain_bytes: u32,
    /// kopia's ID of the compression, or 0 for none.
    pub compression: u32,
}

impl Location {
    /// The offset of the first byte after the content.
    #[must_use]
    pub fn end(&self) -> u64 {
        u64::from(self.offset) + u64::from(self.stored_bytes)
    }
}

/// One of possibly several statements about a content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IndexEntry {
    pub id: ContentId,
    /// Unix time.
    pub time: u32,
    pub is_deleted: bool,
    pub location: Location,
}

impl IndexEntry {
    fn encode(&self) -> Record {
        let Location {
            pack,
            offset,
            stored_bytes,
            plain_bytes,
            compression,
        } = self.location;
        let numbers = [self.time, pack, offset, stored_bytes, plain_bytes, compression];

        let mut record = [0; RECORD_BYTES];
        record[..KEY_BYTES].copy_from_slice(&self.id.hash()[..KEY_BYTES]);
        record[KEY_BYTES] = self.id.prefix();
        record[KEY_BYTES + 1] = self.is_deleted.into();
        record[NUMBERS_OFFSET..].copy_from_slice(numbers.map(u32::to_be_bytes).as_flattened());
        record
    }

    fn decode(id: ContentId, record: &Record) -> Self {
        let (numbers, _) = record[NUMBERS_OFFSET..].as_chunks::<4>();
        let [time, pack, offset, stored_bytes, plain_bytes, compression] =
            std::array::from_fn(|position| number(&numbers[position]));
        Self {
            id,
            time,
            is_deleted: record[KEY_BYTES + 1] != 0,
            location: Location {
                pack,
                offset,
                stored_bytes,
                plain_bytes,
                compression,
            },
        }
    }
}

/// The key of a hash or a [`Record`].
fn key_of(bytes: &[u8]) -> Key {
    bytes.first_chunk().copied().map_or(0, Key::from_be_bytes)
}

/// Divides the keys into `count` ranges of equal size.
fn slot_of(key: Key, count: usize) -> usize {
    (((key >> 64) * count as Key) >> 64) as usize
}

/// [`RUN_RECORDS`] sorted records in a file without a name.
struct StoredRun {
    file: File,
    /// The first key of each page.
    pages: Vec<Key>,
}

impl StoredRun {
    fn write(directory: &Path, records: &[Record]) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let mut file = tempfile::tempfile_in(directory)?;
        file.write_all(records.as_flattened())?;
        Ok(Self {
            file,
            pages: records
                .iter()
                .step_by(PAGE_RECORDS)
                .map(|first| key_of(first))
                .collect(),
        })
    }

    /// The pages that can have records with this key.
    fn read_pages(&self, key: Key) -> io::Result<Vec<Record>> {
        let first_page = self.pages.partition_point(|first| *first < key).saturating_sub(1);
        let end_page = self.pages.partition_point(|first| *first <= key);
        let start = first_page * PAGE_RECORDS;
        let end = RUN_RECORDS.min(end_page * PAGE_RECORDS);

        let mut records = vec![[0; RECORD_BYTES]; end - start];
        self.file
            .read_exact_at(records.as_flattened_mut(), (start * RECORD_BYTES) as u64)?;
        Ok(records)
    }
}

struct Pack {
    name: Arc<str>,
    bytes: u64,
}

/// The locations of a repository's contents at one time.
#[derive(Default)]
pub struct Index {
    stored_runs: Vec<StoredRun>,
    last_run: Vec<Record>,
    /// Where each [slot](slot_of) starts in `last_run`.
    slots: Vec<u32>,
    packs: Vec<Pack>,
    manifests: BTreeSet<ContentId>,
    watermark: u64,
}

impl Index {
    /// The entry in force. A deleted content stays readable until the deletion watermark passes it.
    ///
    /// # Errors
    /// If a temporary file cannot be read.
    pub fn find(&self, id: &ContentId) -> Result<Option<IndexEntry>, Error> {
        let key = key_of(id.hash());
        let rank = |entry: &IndexEntry| (entry.time, !entry.is_deleted, self.pack_name(entry.location.pack));
        let mut newest = None;
        let mut search = |records: &[Record]| {
            let start = records.partition_point(|record| key_of(record) < key);
            let matching = records[start..]
                .iter()
                .take_while(|record| key_of(*record) == key)
                .filter(|record| record[KEY_BYTES] == id.prefix());
            let entries = matching.map(|record| IndexEntry::decode(*id, record));
            newest = newest.into_iter().chain(entries).max_by_key(rank);
        };

        let slot = slot_of(key, self.slots.len());
        let start_of = |slot| {
            self.slots
                .get(slot)
                .map_or(self.last_run.len(), |start: &u32| *start as usize)
        };
        search(&self.last_run[start_of(slot)..start_of(slot + 1)]);
        for run in &self.stored_runs {
            search(&run.read_pages(key).map_err(temporary_file_failed)?);
        }
        Ok(newest.filter(|entry| !entry.is_deleted || u64::from(entry.time) > self.watermark))
    }

    /// The name of the blob that [`Location::pack`] stands for.
    #[must_use]
    pub fn pack_name(&self, pack: u32) -> &str {
        self.packs.get(pack as usize).map_or("", |pack| &pack.name)
    }

    /// The size of a pack, up to the end of its last content.
    #[must_use]
    pub fn pack_bytes(&self, pack: u32) -> u64 {
        self.packs.get(pack as usize).map_or(0, |pack| pack.bytes)
    }

    /// The contents that hold manifests and are not deleted.
    pub(crate) fn manifests(&self) -> Result<Vec<ObjectId>, Error> {
        let mut live = Vec::new();
        for id in &self.manifests {
            if self.find(id)?.is_some_and(|entry| !entry.is_deleted) {
                live.push(ObjectId::from(*id));
            }
        }
        Ok(live)
    }
}

/// Collects the entries of an [`Index`], in any order.
pub struct IndexBuilder {
    index: Index,
    pack_numbers: HashMap<Arc<str>, u32>,
    directory: PathBuf,
}

impl IndexBuilder {
    /// An index of more than a million entries creates temporary files in `directory`, which need not exist.
    #[must_use]
    pub fn new(directory: &Path) -> Self {
        Self {
            index: Index::default(),
            pack_numbers: HashMap::new(),
            directory: directory.to_owned(),
        }
    }

    /// The value of [`Location::pack`] for a pack. Packs are numbered from 0.
    pub fn pack_number(&mut self, name: &str) -> u32 {
        *self.pack_numbers.entry(name.into()).or_insert_with_key(|name| {
            self.index.packs.push(Pack {
                name: Arc::clone(name),
                bytes: 0,
            });
            (self.index.packs.len() - 1) as u32
        })
    }

    /// # Errors
    /// If a temporary file cannot be written.
    pub fn add(&mut self, entry: &IndexEntry) -> Result<(), Error> {
        let index = &mut self.index;
        if index.last_run.len() == RUN_RECORDS {
            index.last_run.sort_unstable_by_key(|record| key_of(record));
            let run = StoredRun::write(&self.directory, &index.last_run).map_err(temporary_file_failed)?;
            index.stored_runs.push(run);
            index.last_run.clear();
        }

        if entry.id.prefix() == MANIFEST_PREFIX {
            index.manifests.insert(entry.id);
        }
        if let Some(pack) = index.packs.get_mut(entry.location.pack as usize) {
            pack.bytes = pack.bytes.max(entry.location.end());
        }
        index.last_run.push(entry.encode());
        Ok(())
    }

    /// Contents that were deleted until the Unix time `watermark` will not be found.
    #[must_use]
    pub fn finish(mut self, watermark: u64) -> Index {
        let Index { last_run, slots, .. } = &mut self.index;
        last_run.sort_unstable_by_key(|record| key_of(record));
        last_run.shrink_to_fit();

        let count = last_run.len().div_ceil(SLOT_RECORDS);
        for (position, record) in last_run.iter().enumerate() {
            slots.resize(slot_of(key_of(record), count) + 1, position as u32);
        }
        slots.resize(count, last_run.len() as u32);
        self.index.watermark = watermark;
        self.index
    }
}

fn temporary_file_failed(cause: io::Error) -> Error {
    Error::Storage(format!("cannot keep the index in a temporary file: {cause}"))
}
