//! Compresses and encrypts contents, and joins them into a pack (kopia's `repo/content`).

use crate::id::HASH_BYTES;
use crate::keys::{SEAL_BYTES, random};
use crate::{Error, IndexEntry, Keys, index_blob};
use std::cell::RefCell;
use zstd::bulk::Compressor;

/// A pack's size is a multiple of this, up to its index, so that it does not tell the size of a file.
const PADDING_BYTES: usize = 4096;

/// The contents that will be stored as one blob.
#[derive(Default)]
pub(crate) struct Pack {
    pub(crate) bytes: Vec<u8>,
    pub(crate) entries: Vec<IndexEntry>,
}

impl Pack {
    /// Appends an encrypted content, and records its position in `entry`.
    pub(crate) fn add(&mut self, mut entry: IndexEntry, sealed: &[u8], full_bytes: usize) {
        if self.bytes.is_empty() {
            // Pages that are never written take no memory.
            self.bytes.reserve(full_bytes + full_bytes / 2);
            self.bytes.extend(random::<32>());
        }
        entry.location.offset = self.bytes.len() as u32;
        entry.location.stored_bytes = sealed.len() as u32;
        self.entries.push(entry);
        self.bytes.extend_from_slice(sealed);
    }

    /// Ends the pack with an index of its own, from which `kopia index recover` works.
    pub(crate) fn finish(&mut self, name: &str, keys: &Keys) -> Result<(), Error> {
        let padding = self.bytes.len().next_multiple_of(PADDING_BYTES) - self.bytes.len();
        self.bytes.extend(&random::<PADDING_BYTES>()[..padding]);

        let index = index_blob::encode(&[(name, &self.entries)], keys.version);
        let (hash, index) = keys.seal_blob(&index)?;

        // A version, the length of the hash, the hash, and the index's position as two varints.
        let mut end = [&[1, HASH_BYTES as u8][..], &hash].concat();
        for mut number in [self.bytes.len(), index.len()] {
            while number >= 0x80 {
                end.push(number as u8 | 0x80);
                number >>= 7;
            }
            end.push(number as u8);
        }
        let mut checksum = flate2::Crc::new();
        checksum.update(&end);
        end.extend(checksum.sum().to_be_bytes());
        end.push(end.len() as u8);

        self.bytes.extend(index.into_iter().chain(end));
        Ok(())
    }
}

/// The level of the zstd library that is closest to kopia's compressor with this ID.
pub(crate) fn zstd_level(compression: u32) -> Option<i32> {
    [3, 1, 7, 11]
        .get(compression.checked_sub(0x1100)? as usize)
        .copied()
}

/// The compressed form of a content, which starts with the ID of the `compression`. `None` unless it is smaller.
pub(crate) fn compress(plain: &[u8], compression: u32) -> Option<Vec<u8>> {
    // Setting up a compressor takes longer than compressing a small file.
    thread_local!(static ZSTD: RefCell<Compressor<'static>> = RefCell::default());

    let level = zstd_level(compression)?;
    let mut compressed = Vec::with_capacity(zstd::zstd_safe::compress_bound(plain.len()) + SEAL_BYTES);
    compressed.extend(compression.to_be_bytes());
    let mut frame = std::io::Cursor::new(&mut compressed);
    frame.set_position(size_of_val(&compression) as u64);

    ZSTD.with_borrow_mut(|zstd| {
        zstd.set_compression_level(level)?;
        zstd.compress_to_buffer(plain, &mut frame)
    })
    .ok()?;
    (compressed.len() < plain.len()).then_some(compressed)
}
