//! The Backups that refer to one stored backup, as a small map by UID.
//!
//! Nearly every map has one entry. A `BTreeMap` would allocate room for eleven, about 1 KiB per Backup.

use super::record::BackupEntry;
use std::collections::BTreeMap;

/// Backups sorted by UID, with the interface of a map. Changes take linear time.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct References(Box<[(String, BackupEntry)]>);

impl References {
    fn position(&self, uid: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|(known, _)| known.as_str().cmp(uid))
    }

    fn edit(&mut self, edit: impl FnOnce(&mut Vec<(String, BackupEntry)>)) {
        let mut entries = std::mem::take(&mut self.0).into_vec();
        edit(&mut entries);
        self.0 = entries.into();
    }

    /// The Backup with this UID.
    #[must_use]
    pub fn get(&self, uid: &str) -> Option<&BackupEntry> {
        self.position(uid).ok().map(|index| &self.0[index].1)
    }

    /// Whether a Backup has this UID.
    #[must_use]
    pub fn contains_key(&self, uid: &str) -> bool {
        self.position(uid).is_ok()
    }

    /// Adds or replaces a Backup.
    pub fn insert(&mut self, uid: String, entry: BackupEntry) {
        match self.position(&uid) {
            Ok(index) => self.0[index].1 = entry,
            Err(index) => self.edit(|entries| entries.insert(index, (uid, entry))),
        }
    }

    /// Removes the Backups for which `keep` returns false.
    pub fn retain(&mut self, keep: impl Fn(&String, &BackupEntry) -> bool) {
        self.edit(|entries| entries.retain(|(uid, entry)| keep(uid, entry)));
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// The UIDs with their Backups.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &BackupEntry)> {
        self.0.iter().map(|(uid, entry)| (uid, entry))
    }

    /// The UIDs.
    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.0.iter().map(|(uid, _)| uid)
    }

    pub fn values(&self) -> impl Iterator<Item = &BackupEntry> {
        self.0.iter().map(|(_, entry)| entry)
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FromIterator<(String, BackupEntry)> for References {
    fn from_iter<I: IntoIterator<Item = (String, BackupEntry)>>(entries: I) -> Self {
        let sorted: BTreeMap<_, _> = entries.into_iter().collect();
        Self(sorted.into_iter().collect())
    }
}
