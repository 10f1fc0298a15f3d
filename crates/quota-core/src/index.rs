//! Compact indexes of quota accounting records. An index entry points to its record and copies no strings.

use super::record::Record;
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;

/// A shared record, ordered by name. A set never holds two versions of the same record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub record: Arc<Record>,
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.record.name.cmp(&other.record.name)
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Borrow<str> for Entry {
    fn borrow(&self) -> &str {
        &self.record.name
    }
}

/// Records by the hash of a key. Only the start of a range has no entry.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Index(BTreeSet<(u64, Option<Entry>)>);

impl Index {
    /// Adds or removes a record under `key`.
    pub fn update(&mut self, key: impl Hash, entry: &Entry, update: Update) {
        update.apply_to_set(&mut self.0, (hash(key), Some(entry.clone())));
    }

    /// The records that may have `key`, sorted by name. Hashes can collide, so the caller must compare the key.
    pub fn candidates(&self, key: impl Hash) -> impl Iterator<Item = &Record> {
        let wanted = hash(key);
        self.0
            .range((wanted, None)..)
            .take_while(move |(hash, _)| *hash == wanted)
            .filter_map(|(_, entry)| entry.as_ref())
            .map(|entry| &*entry.record)
    }
}

fn hash(key: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key)
}

/// Whether a record enters or leaves the indexes. Both directions share their code, so they cannot disagree.
#[derive(Debug, Clone, Copy)]
pub(super) enum Update {
    Add,
    Remove,
}

impl Update {
    /// Adds `value` to the set, or removes it.
    pub fn apply_to_set<T: Ord>(self, set: &mut BTreeSet<T>, value: T) {
        match self {
            Self::Add => set.insert(value),
            Self::Remove => set.remove(&value),
        };
    }

    /// Increments or decrements a count.
    pub fn apply_to_count(self, count: &mut usize) {
        match self {
            Self::Add => *count += 1,
            Self::Remove => *count -= 1,
        }
    }

    /// The factor with which an amount changes a sum.
    pub fn sign(self) -> i64 {
        match self {
            Self::Add => 1,
            Self::Remove => -1,
        }
    }
}
