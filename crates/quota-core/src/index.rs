//! Compact indexes of quota accounting records. An index entry points to its record and copies no strings.

use super::record::Record;
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;

/// A shared record, ordered by name. A set never holds two versions of the same record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry(pub Arc<Record>);

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.name.cmp(&other.0.name)
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Borrow<str> for Entry {
    fn borrow(&self) -> &str {
        &self.0.name
    }
}

/// Records by the hash of a key. Only the start of a range has no entry.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Index(BTreeSet<(u64, Option<Entry>)>);

impl Index {
    /// Adds or removes a record under `key`.
    pub fn update(&mut self, key: impl Hash, entry: &Entry, add: bool) {
        update_set(&mut self.0, (hash(key), Some(entry.clone())), add);
    }

    /// The records that may have `key`, sorted by name. Hashes can collide, so the caller must compare the key.
    pub fn candidates(&self, key: impl Hash) -> impl Iterator<Item = &Record> {
        let wanted = hash(key);
        let found = self
            .0
            .range((wanted, None)..)
            .take_while(move |(hash, _)| *hash == wanted);
        found.filter_map(|(_, entry)| Some(&*entry.as_ref()?.0))
    }
}

fn hash(key: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key)
}

/// Adds or removes a value.
pub(super) fn update_set<T: Ord>(set: &mut BTreeSet<T>, value: T, add: bool) {
    if add {
        set.insert(value);
    } else {
        set.remove(&value);
    }
}
