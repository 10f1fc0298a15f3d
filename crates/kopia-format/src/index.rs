//! Finds the pack that holds a content.
//!
//! A shared repository can have many more contents than fit in a Job's memory. The index therefore consists of sorted runs,
//! of which all but the last are in temporary files. A lookup reads one page of each run.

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

pub(crate) const MANIFEST_PREFIX: u8 = b'm';

/// A content's prefix and the start of its hash.
type Key = [u8; KEY_BYTES];
const KEY_BYTES: usize = 1 + HASH_BYTES;

/// An encoded [`IndexEntry`]: its key, whether it is deleted, and six numbers.
type Record = [u8; RECORD_BYTES];
const RECORD_BYTES: usize = NUMBERS_OFFSET + 6 * size_of::<u32>();
const NUMBERS_OFFSET: usize = KEY_BYTES + 1;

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
        record[..KEY_BYTES].copy_from_slice(&key(&self.id));
        record[KEY_BYTES] = self.is_deleted.into();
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
            is_deleted: record[KEY_BYTES] != 0,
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

fn key(id: &ContentId) -> Key {
    let mut key = [id.prefix(); KEY_BYTES];
    key[1..].copy_from_slice(&id.hash()[..HASH_BYTES]);
    key
}

fn key_of(record: &Record) -> &[u8] {
    &record[..KEY_BYTES]
}

/// [`RUN_RECORDS`] sorted records in a file without a name.
struct StoredRun {
    file: File,
    /// The first record of each page.
    pages: Vec<Record>,
}

impl StoredRun {
    fn write(directory: &Path, records: &[Record]) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let mut file = tempfile::tempfile_in(directory)?;
        file.write_all(records.as_flattened())?;
        Ok(Self {
            file,
            pages: records.iter().step_by(PAGE_RECORDS).copied().collect(),
        })
    }

    /// The pages that can have records with this key.
    fn read_pages(&self, key: &[u8]) -> io::Result<Vec<Record>> {
        let first_page = self
            .pages
            .partition_point(|first| key_of(first) < key)
            .saturating_sub(1);
        let end_page = self.pages.partition_point(|first| key_of(first) <= key);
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
        let key = &key(id)[..];
        let mut entries = Vec::new();
        let mut search = |records: &[Record]| {
            let start = records.partition_point(|record| key_of(record) < key);
            let matching = records[start..].iter().take_while(|record| key_of(record) == key);
            entries.extend(matching.map(|record| IndexEntry::decode(*id, record)));
        };

        search(&self.last_run);
        for run in &self.stored_runs {
            search(&run.read_pages(key).map_err(temporary_file_failed)?);
        }

        let newest = entries
            .into_iter()
            .max_by_key(|entry| (entry.time, !entry.is_deleted, self.pack_name(entry.location.pack)));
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
            index.last_run.sort_unstable();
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
        self.index.last_run.sort_unstable();
        self.index.last_run.shrink_to_fit();
        self.index.watermark = watermark;
        self.index
    }
}

fn temporary_file_failed(cause: io::Error) -> Error {
    Error::Storage(format!("cannot keep the index in a temporary file: {cause}"))
}
