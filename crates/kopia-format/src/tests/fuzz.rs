//! Feeds mutated data to the parsers. Whoever has the password can encrypt anything, so most mutations follow decryption.

use super::{KEYS, Tampered, fixture, fixture_snapshot, open, read_files, read_object};
use crate::{Blob, ContentId, FORMAT_BLOB, IndexBuilder, IndexEntry, Keys, Location, ObjectId, Storage as _};
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use std::io::Read;

fn mutated(originals: Vec<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let byte = prop_oneof![any::<u8>(), select(&b"\0\xff09-\"[{"[..])];
    // A quarter of the edits is within the first bytes, where headers are.
    let reach = select(&[20, usize::MAX, usize::MAX, usize::MAX][..]);
    let edits = vec((any::<Index>(), reach, byte), 0..4);
    let end = prop::option::weighted(0.1, any::<Index>());

    (select(originals), edits, end).prop_map(|(mut bytes, edits, end)| {
        let length = bytes.len();
        for (at, reach, byte) in edits {
            bytes[at.index(length.min(reach))] = byte;
        }
        bytes.truncate(end.map_or(length, |end| end.index(length)));
        bytes
    })
}

fn read_all(mut from: impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    from.read_to_end(&mut bytes).unwrap();
    bytes
}

fn index_blobs() -> Vec<Vec<u8>> {
    let decrypt = |blob: Blob| {
        let hash = crate::repository::hash_in_name(&blob.name)?;
        let mut sealed = fixture().read(&blob.name, 0..blob.bytes).unwrap();
        KEYS.decrypt(&hash, &mut sealed).map(Vec::from)
    };
    fixture()
        .list("x")
        .unwrap()
        .into_iter()
        .filter_map(decrypt)
        .collect()
}

fn manifests() -> Vec<Vec<u8>> {
    let repository = open(fixture(), &KEYS).unwrap();
    let unzip = |id| read_all(GzDecoder::new(read_object(&repository, id).unwrap().as_slice()));
    repository
        .index()
        .manifests()
        .unwrap()
        .into_iter()
        .map(unzip)
        .collect()
}

/// With a cost of the key that makes a case fast, and for which the password is wrong.
fn format_blob() -> Vec<u8> {
    let json = String::from_utf8(fixture().read(FORMAT_BLOB, 0..u64::MAX).unwrap()).unwrap();
    json.replace("scrypt-65536", "scrypt-2").into_bytes()
}

fn chunk_list() -> Vec<u8> {
    let id = "ab".repeat(16);
    format!(r#"{{"entries":[{{"l":10000000,"o":"{id}"}},{{"s":10000000,"l":10000000,"o":"Z{id}"}}]}}"#)
        .into_bytes()
}

proptest! {
    #[test]
    fn index_blob_names_only_safe_packs(blob in mutated(index_blobs())) {
        let mut builder = IndexBuilder::new(&std::env::temp_dir());
        let _ = crate::index_blob::parse(&blob, &mut builder);
        let index = builder.finish(0);
        prop_assert!((0..10).all(|pack| !index.pack_name(pack).contains(['/', '.', '\0'])));
    }

    #[test]
    fn search_returns_only_the_wanted_snapshot(json in mutated(manifests())) {
        let snapshot = fixture_snapshot("/plain");
        let is_wanted = |id: &str, _: &crate::Labels| snapshot["id"] == id;
        let mut search = crate::manifest::Search::new(&is_wanted);
        let _ = search.scan(&read_all(GzEncoder::new(json.as_slice(), Compression::none())));
        prop_assert!(search.finish().iter().all(|found| snapshot["id"] == found.id));
    }

    #[test]
    fn changed_format_blob_is_rejected(blob in mutated(vec![format_blob()])) {
        prop_assert!(Keys::unlock(&blob, super::PASSWORD).is_err());
    }

    #[test]
    fn chunks_are_adjacent_and_bounded(json in mutated(vec![chunk_list()])) {
        let mut end = 0;
        for chunk in crate::parse_chunk_list(&json).unwrap_or_default() {
            prop_assert!(chunk.offset == end && chunk.length <= crate::MAX_CHUNK_BYTES);
            end += u64::from(chunk.length);
        }
    }

    #[test]
    fn object_id_is_safe_as_an_argument(text in "I{0,10}Z?D?[kxé/-]?([0-9a-f]{2}){14,34}.?") {
        if let Ok(id) = text.parse::<ObjectId>() {
            prop_assert!(id.to_string().bytes().all(|byte| byte.is_ascii_alphanumeric()));
            prop_assert_eq!(id.to_string().parse(), Ok(id));
        }
    }

    #[test]
    fn no_index_blob_is_loaded_twice(
        names in prop::collection::btree_set("x[enrswé]([0-5]|429496729[56])(_[0-5])?(_a-s[12]-c[0-2])?", 0..30),
    ) {
        let blobs = names.into_iter().map(|name| Blob { name, bytes: 1 });
        let mut live = crate::epoch::live_indexes(blobs.collect()).blobs;
        live.sort();
        prop_assert!(live.windows(2).all(|pair| pair[0] != pair[1]));
    }

    #[test]
    fn newest_entry_wins_across_runs(entries in vec((0..60_u8, 0..20_u32, any::<bool>()), 0..700), watermark in 0..20_u32) {
        // Two contents share each hash, and the hashes cover every slot.
        let id = |byte: u8| ContentId::new(byte % 2 * b'k', &[byte / 2 * 8; 16]).unwrap();
        let mut builder = IndexBuilder::new(&std::env::temp_dir());
        for &(byte, time, is_live) in &entries {
            builder.add(&IndexEntry { id: id(byte), time, is_deleted: !is_live, location: Location::default() })?;
        }
        let index = builder.finish(watermark.into());

        for byte in 0..=60 {
            let newest = entries.iter().copied().filter(|entry| entry.0 == byte).max();
            let found = index.find(&id(byte))?.map(|entry| (byte, entry.time, !entry.is_deleted));
            prop_assert_eq!(found, newest.filter(|&(_, time, is_live)| is_live || time > watermark));
        }
    }

    #[test]
    fn changed_response_is_noticed(kind in "[pqx]", at: Index, truncates: bool) {
        let storage = Tampered(move |name: &str, bytes: &mut Vec<u8>| {
            let at = at.index(bytes.len());
            match (name.starts_with(&kind), truncates) {
                (true, true) => bytes.truncate(at),
                (true, false) => bytes[at] ^= 1,
                (false, _) => {}
            }
        });
        let files = open(storage, &KEYS).and_then(|repository| read_files(&repository, &fixture_snapshot("/zstd")));
        prop_assert!(matches!(files, Err(crate::Error::Damaged(_))));
    }
}
