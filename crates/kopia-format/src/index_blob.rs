//! Parses and encodes a decrypted index blob of version 2 (kopia's `repo/content/index`).
//!
//! A blob has a header, the entries, a table of packs, a table of formats and the packs' names. Numbers are big-endian.

use crate::id::HASH_BYTES;
use crate::storage::is_blob_name;
use crate::{ContentId, Error, IndexBuilder, IndexEntry, Location};
use std::collections::BTreeSet;

const VERSION: u8 = 2;
const HEADER_BYTES: usize = 17;
/// A content's prefix and hash.
const KEY_BYTES: usize = 1 + HASH_BYTES;
/// An index omits the last fields of its entries if they are zero in all of them.
const MIN_ENTRY_BYTES: usize = 16;
const MAX_ENTRY_BYTES: usize = 19;
/// The length and the offset of a pack's name.
const PACK_BYTES: usize = 5;
/// The ID of a compression, a format version and the ID of a key.
const FORMAT_BYTES: usize = 6;
/// The bit of an entry's offset that marks a deletion.
const DELETED: u32 = 1 << 31;

/// The parts of a blob.
struct Sections<'a> {
    /// Unix time to which the entries' times are relative.
    base_time: u32,
    /// The length of a key and its entry.
    stride: usize,
    entries: &'a [u8],
    packs: &'a [u8],
    formats: &'a [u8],
}

/// Adds the entries of `blob` to `index`.
pub(crate) fn parse(blob: &[u8], index: &mut IndexBuilder) -> Result<(), Error> {
    let invalid = |why| Error::invalid("index", why);
    if blob.first() != Some(&VERSION) {
        return Err(Error::Unsupported("another index version".to_owned()));
    }
    let sections = Sections::split(blob).ok_or_else(|| invalid("its header does not match its size"))?;

    let mut packs = Vec::new();
    for pack in sections.packs.as_chunks::<PACK_BYTES>().0 {
        let name = pack_name(blob, pack).ok_or_else(|| invalid("the name of a pack is malformed"))?;
        packs.push(index.pack_number(name));
    }

    for record in sections.entries.chunks_exact(sections.stride) {
        let entry = sections.entry(record, &packs);
        index.add(&entry.ok_or_else(|| invalid("an entry is malformed"))?)?;
    }
    Ok(())
}

impl<'a> Sections<'a> {
    fn split(blob: &'a [u8]) -> Option<Self> {
        let (header, rest) = blob.split_first_chunk::<HEADER_BYTES>()?;
        let key_bytes = usize::from(header[1]);
        let entry_bytes = number(&header[2..4]) as usize;
        let entry_count = number(&header[4..8]) as usize;
        let pack_count = number(&header[8..12]) as usize;
        let format_count = usize::from(header[12]);

        // The key size of an empty index is arbitrary.
        if (entry_count > 0 && key_bytes != KEY_BYTES)
            || !(MIN_ENTRY_BYTES..=MAX_ENTRY_BYTES).contains(&entry_bytes)
        {
            return None;
        }

        let stride = KEY_BYTES + entry_bytes;
        let (entries, rest) = rest.split_at_checked(entry_count.checked_mul(stride)?)?;
        let (packs, rest) = rest.split_at_checked(pack_count.checked_mul(PACK_BYTES)?)?;
        Some(Self {
            base_time: number(&header[13..]),
            stride,
            entries,
            packs,
            formats: rest.get(..format_count * FORMAT_BYTES)?,
        })
    }

    fn entry(&self, record: &[u8], packs: &[u32]) -> Option<IndexEntry> {
        let (key, stored) = record.split_at(KEY_BYTES);
        let mut fields = [0; MAX_ENTRY_BYTES];
        fields[..stored.len()].copy_from_slice(stored);

        let time = number(&fields[0..4]);
        let offset = number(&fields[4..8]);
        let plain_bytes = number(&fields[8..11]) | (u32::from(fields[18] >> 4) << 24);
        let stored_bytes = number(&fields[11..14]) | (u32::from(fields[18] & 0xf) << 24);
        let pack = number(&fields[14..16]) | (u32::from(fields[17]) << 16);
        let format = self
            .formats
            .as_chunks::<FORMAT_BYTES>()
            .0
            .get(usize::from(fields[16]))?;

        Some(IndexEntry {
            id: ContentId::new(key[0], &key[1..])?,
            time: self.base_time.checked_add(time)?,
            is_deleted: offset & DELETED != 0,
            location: Location {
                pack: *packs.get(pack as usize)?,
                offset: offset & !DELETED,
                stored_bytes,
                plain_bytes,
                compression: number(&format[..4]),
            },
        })
    }
}

/// The blob that lists the entries of these packs, which have at most 255 kinds of compression. `format_version` is the
/// repository's.
pub(crate) fn encode(packs: &[(&str, &[IndexEntry])], format_version: u8) -> Vec<u8> {
    let numbered = packs.iter().zip(0_u32..);
    let mut entries: Vec<_> = numbered
        .flat_map(|((_, entries), pack)| entries.iter().map(move |entry| (entry, pack)))
        .collect();
    entries.sort_unstable_by_key(|(entry, _)| entry.id);
    let formats: BTreeSet<u32> = entries
        .iter()
        .map(|(entry, _)| entry.location.compression)
        .collect();

    // The base time is 0.
    let mut blob = vec![VERSION, KEY_BYTES as u8, 0, MAX_ENTRY_BYTES as u8];
    blob.extend(
        [entries.len(), packs.len()]
            .map(|count| (count as u32).to_be_bytes())
            .as_flattened(),
    );
    blob.extend([formats.len() as u8, 0, 0, 0, 0]);

    for (
        IndexEntry {
            id, time, location, ..
        },
        pack,
    ) in entries
    {
        let [plain_high, plain @ ..] = location.plain_bytes.to_be_bytes();
        let [stored_high, stored @ ..] = location.stored_bytes.to_be_bytes();
        let [_, pack_high, pack @ ..] = pack.to_be_bytes();
        let format = formats.range(..location.compression).count() as u8;

        blob.push(id.prefix());
        blob.extend(id.hash());
        blob.extend([*time, location.offset].map(u32::to_be_bytes).as_flattened());
        blob.extend(plain.iter().chain(&stored).chain(&pack));
        blob.extend([format, pack_high, (plain_high << 4) | stored_high]);
    }

    let mut name_offset = blob.len() + packs.len() * PACK_BYTES + formats.len() * FORMAT_BYTES;
    for (name, _) in packs {
        blob.push(name.len() as u8);
        blob.extend((name_offset as u32).to_be_bytes());
        name_offset += name.len();
    }
    for compression in formats {
        blob.extend(compression.to_be_bytes().into_iter().chain([format_version, 0]));
    }
    blob.extend(packs.iter().flat_map(|(name, _)| name.bytes()));
    blob
}

fn pack_name<'a>(blob: &'a [u8], pack: &[u8]) -> Option<&'a str> {
    let length = usize::from(pack[0]);
    let offset = number(&pack[1..]) as usize;
    let name = str::from_utf8(blob.get(offset..)?.get(..length)?).ok()?;
    is_blob_name(name).then_some(name)
}

/// A big-endian number of up to four bytes.
pub(crate) fn number(bytes: &[u8]) -> u32 {
    bytes
        .iter()
        .fold(0, |number, byte| (number << 8) | u32::from(*byte))
}
