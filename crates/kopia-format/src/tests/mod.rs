//! Tests with the repository that `fixture/make.sh` made with real kopia.
#![allow(clippy::unwrap_used)]

mod differential;
mod fuzz;

use crate::{
    Blob, DirectoryStorage, Error, FORMAT_BLOB, Keys, LocalCache, ObjectId, Repository, Storage, read_objects,
};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Barrier, LazyLock};

const PASSWORD: &str = "open sesame";

static KEYS: LazyLock<Keys> = LazyLock::new(|| unlock(&fixture()));

/// The contents of files and the targets of symlinks.
type Files = BTreeMap<PathBuf, Vec<u8>>;

fn fixture() -> DirectoryStorage {
    DirectoryStorage::open(&Path::new(env!("CARGO_MANIFEST_DIR")).join("fixture/repository")).unwrap()
}

fn fixture_snapshot(path: &str) -> Value {
    let all: Vec<Value> = serde_json::from_str(include_str!("../../fixture/snapshots.json")).unwrap();
    all.into_iter()
        .find(|snapshot| snapshot["source"]["path"] == path)
        .unwrap()
}

fn unlock(storage: &dyn Storage) -> Keys {
    Keys::unlock(&storage.read(FORMAT_BLOB, 0..u64::MAX).unwrap(), PASSWORD).unwrap()
}

fn open(storage: impl Storage + 'static, keys: &Keys) -> Result<Repository, Error> {
    Repository::open(Box::new(storage), keys.clone(), &std::env::temp_dir(), None)
}

fn read_chunks(repository: &Repository, ids: &[ObjectId]) -> Result<Vec<Result<Vec<u8>, Error>>, Error> {
    let chunks = Mutex::new(BTreeMap::new());
    repository.read(ids, |position, bytes| {
        assert!(chunks.lock().insert(position, bytes).is_none());
        Ok(())
    })?;
    Ok(chunks.into_inner().into_values().collect())
}

fn read_object(repository: &Repository, id: ObjectId) -> Result<Vec<u8>, Error> {
    read_objects(&[id], |ids| read_chunks(repository, ids).unwrap()).remove(0)
}

fn read_file(repository: &Repository, id: ObjectId) -> Result<Vec<u8>, Error> {
    let Some(list) = id.chunk_list() else {
        return read_object(repository, id);
    };
    let chunks = crate::parse_chunk_list(&read_object(repository, list)?)?;
    let ids: Vec<_> = chunks.iter().map(|chunk| chunk.id).collect();
    let parts: Result<Vec<_>, _> = read_chunks(repository, &ids)?.into_iter().collect();
    Ok(parts?.concat())
}

fn read_files(repository: &Repository, snapshot: &Value) -> Result<Files, Error> {
    let mut files = Files::new();
    let mut pending = vec![(PathBuf::new(), snapshot["rootEntry"].clone())];

    while let Some((path, entry)) = pending.pop() {
        let id = entry["obj"].as_str().unwrap().parse()?;
        if entry["type"] != "d" {
            files.insert(path, read_file(repository, id)?);
            continue;
        }

        let listing: Value = serde_json::from_slice(&read_object(repository, id)?).unwrap();
        for child in listing["entries"].as_array().into_iter().flatten() {
            pending.push((path.join(child["name"].as_str().unwrap()), child.clone()));
        }
    }
    Ok(files)
}

/// The fixture, with a function that can change each response.
struct Tampered<F>(F);

impl<F: Fn(&str, &mut Vec<u8>) + Send + Sync> Storage for Tampered<F> {
    fn list(&self, prefix: &str) -> Result<Vec<Blob>, Error> {
        fixture().list(prefix)
    }

    fn read(&self, name: &str, range: Range<u64>) -> Result<Vec<u8>, Error> {
        let mut bytes = fixture().read(name, range)?;
        self.0(name, &mut bytes);
        Ok(bytes)
    }

    fn write(&self, name: &str, _: bytes::Bytes, _: Option<&crate::ObjectLock>) -> Result<(), Error> {
        panic!("a reader has written {name}")
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        panic!("a reader has deleted {name}")
    }
}

#[test]
fn finds_and_reads_snapshots_with_and_without_compression() {
    let repository = open(fixture(), &KEYS).unwrap();
    for (path, count) in [("/plain", 500), ("/zstd", 600)] {
        let listed = fixture_snapshot(path);
        let found = repository
            .snapshots(&[listed["id"].as_str().unwrap(), "absent"])
            .unwrap();
        assert_eq!(found, std::slice::from_ref(&listed));

        let files = read_files(&repository, &listed).unwrap();
        let numbers: String = (1..=count).map(|number| format!("{number}\n")).collect();
        assert_eq!(files[Path::new("pages/numbers")], numbers.as_bytes());
    }
}

#[test]
fn index_blob_is_downloaded_unless_kopia_has_an_authentic_copy() {
    static DOWNLOADED: Mutex<Vec<String>> = Mutex::new(Vec::new());
    let cache = tempfile::tempdir().unwrap();
    std::fs::create_dir(cache.path().join("indexes")).unwrap();

    let blobs = crate::epoch::live_indexes(fixture().list("x").unwrap()).blobs;
    for (number, blob) in blobs.iter().enumerate() {
        let hash = crate::repository::hash_in_name(&blob.name).unwrap();
        let mut sealed = fixture().read(&blob.name, 0..blob.bytes).unwrap();
        let mut copy = KEYS.decrypt(&hash, &mut sealed).unwrap().to_vec();
        match number {
            0 => copy[20] ^= 1,
            1 => copy.truncate(20),
            _ => {}
        }
        std::fs::write(cache.path().join(format!("indexes/{}.sndx", blob.name)), copy).unwrap();
    }

    let copies = LocalCache::new(cache.path());
    let storage = Tampered(|name: &str, _: &mut Vec<u8>| DOWNLOADED.lock().push(name.to_owned()));
    let repository = Repository::open(Box::new(storage), KEYS.clone(), cache.path(), Some(copies)).unwrap();

    let was_downloaded: Vec<_> = blobs
        .iter()
        .map(|blob| DOWNLOADED.lock().contains(&blob.name))
        .collect();
    assert_eq!(was_downloaded[..3], [true, true, false]);
    read_files(&repository, &fixture_snapshot("/plain")).unwrap();
}

/// Simulates two Jobs that clean one cache volume at the same time, and asserts that both succeed. The cache's subdirectory
/// `part` is first filled with empty files whose names end in `suffix`, all of which `clean` must remove.
fn clean_twice_at_once(part: &str, suffix: &str, clean: impl Fn(&LocalCache) -> std::io::Result<()> + Sync) {
    let cache = tempfile::tempdir().unwrap();
    let part = cache.path().join(part);
    std::fs::create_dir_all(&part).unwrap();
    for number in 0..1000 {
        std::fs::write(part.join(format!("{number:032x}{suffix}")), "").unwrap();
    }

    let start = Barrier::new(2);
    let job = || {
        start.wait();
        clean(&LocalCache::new(cache.path())).unwrap();
    };
    std::thread::scope(|scope| {
        scope.spawn(job);
        job();
    });

    assert_eq!(std::fs::read_dir(part).unwrap().count(), 0);
}

#[test]
fn simultaneous_jobs_remove_the_same_lost_packs() {
    clean_twice_at_once("metadata/00", "q.f", |cache| cache.remove_lost_packs(&[]));
}

#[test]
fn simultaneous_jobs_remove_the_same_corrupt_indexes() {
    let keys = &*KEYS;
    clean_twice_at_once("indexes", ".sndx", |cache| cache.remove_corrupt_indexes(keys));
}

#[test]
fn chunks_of_one_pack_share_a_request() {
    static PACKS: Mutex<Vec<String>> = Mutex::new(Vec::new());
    let storage = Tampered(|name: &str, _: &mut Vec<u8>| {
        if name.starts_with('p') {
            PACKS.lock().push(name.to_owned());
        }
    });

    let files = read_files(&open(storage, &KEYS).unwrap(), &fixture_snapshot("/image")).unwrap();

    assert!(files[Path::new("disk.img")].len() > 5 * (128 << 10));
    assert_eq!(PACKS.lock().len(), 1);
}

#[test]
fn authentic_content_with_another_hash_is_rejected() {
    let repository = open(fixture(), &KEYS.with_other_hash_key()).unwrap();
    let error = read_files(&repository, &fixture_snapshot("/plain")).unwrap_err();
    assert!(error.to_string().contains("does not match its hash"), "{error}");
}

#[test]
fn decompression_stops_at_the_recorded_length() {
    let compressed = [vec![0, 0, 0x11, 0], zstd::bulk::compress(&[0; 1000], 1).unwrap()].concat();
    for (plain_bytes, expected) in [(1000, Some(vec![0; 1000])), (999, None)] {
        let location = crate::Location {
            plain_bytes,
            compression: 0x1100,
            ..crate::Location::default()
        };
        assert_eq!(crate::repository::decompress(&compressed, &location), expected);
    }
}

#[test]
fn forged_chunk_lists_are_rejected() {
    let [list, a, b] = ["0", "a", "b"].map(|digit| digit.repeat(32));
    let read = |second: Value| {
        let json = json!({ "entries": [{"l": 2, "o": a}, second] }).to_string();
        let bytes = |id: &ObjectId| Ok(Vec::from(if id.to_string() == list { &json } else { "12" }));
        read_objects::<Error>(&[format!("I{list}").parse()?], |ids| {
            ids.iter().map(bytes).collect()
        })
        .remove(0)
    };

    assert_eq!(read(json!({"s": 2, "l": 2, "o": b})), Ok(b"1212".to_vec()));
    for second in [
        json!({"s": 3, "l": 2, "o": b}),
        json!({"s": 2, "l": 1, "o": b}),
        json!({"s": 2, "l": 1 << 30, "o": b}),
        json!({"s": 2, "l": 2, "o": a}),
        json!({"s": 2, "l": 2, "o": "--flag"}),
        json!({"s": 2, "l": 2, "o": "I".repeat(256) + &b}),
    ] {
        assert!(read(second.clone()).is_err(), "{second}");
    }
}
