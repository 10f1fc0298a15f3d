//! A write-through cache of the quota ledger: the Artifact objects that record each stored or running backup.
//!
//! - A decision and the resourceVersions it used are read under one lock, so the API server rejects stale
//!   writes.
//! - The operator's own writes take effect immediately, and older watch events do not revert them.
//! - If another client deletes an Artifact, the leader keeps and recreates the record, so usage does not
//!   drop.
//! - On a first start, a record can be charged before its Artifact exists. Any write of the record creates it.
//!
//! resourceVersions are compared numerically; a non-numeric version is treated as newer.

use crate::cache::is_older;
use holdfast_api::Artifact;
use holdfast_quota_core::convert;
use holdfast_quota_core::{Change, Ledger, Record};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::Bound;

/// The preconditions for writing an Artifact.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    pub uid: String,
    pub resource_version: String,
    /// Whether the status has been written.
    pub has_status: bool,
}

impl Version {
    /// The version of an object returned by the API server.
    #[must_use]
    pub fn of(artifact: &Artifact) -> Self {
        Self {
            uid: artifact.metadata.uid.clone().unwrap_or_default(),
            resource_version: artifact.metadata.resource_version.clone().unwrap_or_default(),
            has_status: artifact.status.is_some(),
        }
    }
}

/// A ledger change with the state it was computed from.
#[derive(Debug, Clone)]
pub struct LedgerWrite {
    /// The change to persist.
    pub change: Change,
    /// The object's version at decision time; `None` if it did not exist.
    pub version: Option<Version>,
    /// The stored record before the change.
    pub before: Option<Record>,
}

#[derive(Default)]
struct Inner {
    ledger: Ledger,
    versions: HashMap<String, Version>,
    /// Names seen during the current relist.
    listing: Option<HashSet<String>>,
    /// UIDs of the Artifacts that this process is deleting.
    removing: HashSet<String>,
    /// Records whose Artifact was deleted by another client.
    lost: BTreeSet<String>,
    /// Quota records of Backups that existed before the first start, until their Artifact exists and has a status.
    unwritten: BTreeSet<String>,
}

/// The ledger with the version of each Artifact.
#[derive(Default)]
pub struct LedgerCache {
    inner: Mutex<Inner>,
}

/// What happens to a record when another client deletes its Artifact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnLoss {
    /// Keep the charge and recreate the Artifact, as the leader does.
    Recreate,
    /// Drop the record, as a standby replica does.
    Forget,
}

/// The effect of an Artifact watch event.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Affected {
    /// Namespaces whose usage may have changed.
    pub namespaces: BTreeSet<String>,
    /// Records that must be recreated.
    pub lost: Vec<String>,
}

impl LedgerCache {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Runs `read` under the ledger lock. The closure must be fast.
    pub fn read<T>(&self, read: impl FnOnce(&Ledger) -> T) -> T {
        read(&self.lock().ledger)
    }

    /// Like [`Self::read`], and also passes the number of unwritten records.
    pub fn read_with_unwritten<T>(&self, read: impl FnOnce(&Ledger, usize) -> T) -> T {
        let inner = self.lock();
        read(&inner.ledger, inner.unwritten.len())
    }

    /// Computes changes and captures the versions they depend on, under one lock.
    pub fn decide(&self, decide: impl FnOnce(&Ledger) -> Vec<Change>) -> Vec<LedgerWrite> {
        let inner = self.lock();
        decide(&inner.ledger)
            .into_iter()
            .map(|change| inner.prepare(change))
            .collect()
    }

    /// Applies changes in memory only. Returns false and applies nothing if a change affects a stored Artifact.
    pub fn import(&self, decide: impl FnOnce(&Ledger) -> Vec<Change>) -> bool {
        let mut inner = self.lock();
        let changes = decide(&inner.ledger);
        let is_new = |change: &Change| {
            matches!(change, Change::Write(_)) && !inner.versions.contains_key(change.name())
        };
        if !changes.iter().all(is_new) {
            return false;
        }

        for change in changes {
            inner.unwritten.insert(change.name().to_owned());
            inner.ledger.apply(&change);
        }
        true
    }

    /// The number of quota records that are not written yet, for Backups that existed before the first start.
    pub fn unwritten(&self) -> usize {
        self.lock().unwritten.len()
    }

    /// The writes for up to `limit` unwritten records, in name order and starting after the name `after`.
    pub fn unwritten_batch(&self, after: &str, limit: usize) -> Vec<LedgerWrite> {
        let inner = self.lock();
        let names = inner
            .unwritten
            .range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        let records = names.filter_map(|name| inner.ledger.get(name)).take(limit);
        records
            .map(|record| inner.prepare(Change::write(record.clone())))
            .collect()
    }

    /// Marks the start of an Artifact relist.
    pub fn list_begins(&self) {
        self.lock().listing = Some(HashSet::new());
    }

    /// Ends a relist and treats unlisted Artifacts as deleted.
    pub fn list_ends(&self, on_loss: OnLoss) -> Affected {
        let mut inner = self.lock();
        let listed = inner.listing.take().unwrap_or_default();
        let gone: Vec<String> = inner
            .versions
            .keys()
            .filter(|name| !listed.contains(*name))
            .cloned()
            .collect();

        let mut affected = Affected::default();
        for name in gone {
            inner.gone(&name, on_loss, &mut affected);
        }

        // Delete events from before the relist will never arrive.
        let Inner {
            versions, removing, ..
        } = &mut *inner;
        *removing = versions
            .values()
            .filter_map(|version| removing.take(&version.uid))
            .collect();

        affected
    }

    /// Handles an added or modified Artifact.
    pub fn seen(&self, artifact: &Artifact) -> Affected {
        let mut inner = self.lock();
        let mut affected = Affected::default();
        let name = artifact.metadata.name.clone().unwrap_or_default();
        if let Some(listing) = &mut inner.listing {
            listing.insert(name.clone());
        }

        let version = Version::of(artifact);
        if !version.has_status && inner.lost.contains(&name) {
            // The Artifact is being recreated. Until its status is written, only the cached record has the size.
            return affected;
        }

        let known = inner.versions.get(&name);
        let stale = known.is_some_and(|known| {
            known.resource_version == version.resource_version
                || is_older(&version.resource_version, &known.resource_version)
        });
        if stale || inner.removing.contains(&version.uid) {
            return affected;
        }

        if !version.has_status && inner.unwritten.contains(&name) {
            // Until the status is written, only the record in memory has the size.
            inner.versions.insert(name, version);
            return affected;
        }

        let record = convert::record(artifact);
        // The plugin writes a write-off, so no write of the operator logs it.
        let was_charged = inner
            .ledger
            .get(&name)
            .is_some_and(|before| before.state.is_charged());
        if was_charged && record.state == holdfast_quota_core::State::WrittenOff {
            tracing::info!(
                artifact = %name,
                namespace = %record.namespace(),
                bytes = record.size.bytes,
                user = record.written_off_by.as_deref(),
                "quota written off"
            );
        }

        inner.set(record, version, &mut affected);
        affected
    }

    /// Handles a deleted Artifact.
    pub fn deleted(&self, artifact: &Artifact, on_loss: OnLoss) -> Affected {
        let mut inner = self.lock();
        let mut affected = Affected::default();
        let name = artifact.metadata.name.clone().unwrap_or_default();
        let uid = artifact.metadata.uid.as_deref().unwrap_or_default();

        // Ignore the deletion of an earlier object with the same name.
        if inner.versions.get(&name).is_some_and(|known| known.uid == uid) {
            inner.gone(&name, on_loss, &mut affected);
        }
        inner.removing.remove(uid);

        affected
    }

    /// Marks an Artifact as being deleted by this process.
    pub fn removing(&self, uid: &str) {
        self.lock().removing.insert(uid.to_owned());
    }

    /// Clears the deletion mark after a failed request.
    pub fn not_removed(&self, uid: &str) {
        self.lock().removing.remove(uid);
    }

    /// Applies a persisted change with the version the API server returned. Returns the affected namespaces.
    pub fn wrote(&self, change: &Change, version: Option<Version>) -> BTreeSet<String> {
        let mut inner = self.lock();
        let mut affected = Affected::default();

        match (change, version) {
            (Change::Write(record), Some(version)) => {
                let superseded = inner.versions.get(&record.name).is_some_and(|known| {
                    known.uid == version.uid && is_older(&version.resource_version, &known.resource_version)
                });
                if !superseded {
                    inner.set((**record).clone(), version, &mut affected);
                }
            }
            // The object already matched, so no request was sent.
            (Change::Write(record), None) => {
                affected.namespaces.insert(record.namespace().to_owned());
                inner.ledger.apply(change);
            }
            (Change::Remove { name, .. }, _) => {
                inner.versions.remove(name);
                inner.drop_record(name, &mut affected);
            }
        }

        affected.namespaces
    }

    /// The record to recreate, if another client deleted its Artifact.
    pub fn lost(&self, name: &str) -> Option<Record> {
        let inner = self.lock();
        let name = inner.lost.get(name)?;
        inner.ledger.get(name).cloned()
    }
}

impl Inner {
    fn prepare(&self, change: Change) -> LedgerWrite {
        let name = change.name();
        LedgerWrite {
            version: self.versions.get(name).cloned(),
            before: if self.unwritten.contains(name) {
                None
            } else {
                self.ledger.get(name).cloned()
            },
            change,
        }
    }

    fn set(&mut self, record: Record, version: Version, affected: &mut Affected) {
        self.versions.insert(record.name.clone(), version);
        self.lost.remove(&record.name);
        self.unwritten.remove(&record.name);
        if self.ledger.get(&record.name) == Some(&record) {
            return;
        }

        affected.namespaces.insert(record.namespace().to_owned());
        self.ledger.apply(&Change::write(record));
    }

    fn drop_record(&mut self, name: &str, affected: &mut Affected) {
        if let Some(record) = self.ledger.get(name) {
            affected.namespaces.insert(record.namespace().to_owned());
            self.ledger.apply(&Change::Remove {
                name: name.to_owned(),
                // The reason is unused here.
                reason: holdfast_quota_core::RemoveReason::Expired,
            });
        }

        self.lost.remove(name);
        self.unwritten.remove(name);
    }

    fn gone(&mut self, name: &str, on_loss: OnLoss, affected: &mut Affected) {
        let removed_by_operator = self
            .versions
            .remove(name)
            .is_some_and(|known| self.removing.contains(&known.uid));

        if removed_by_operator || on_loss == OnLoss::Forget {
            self.drop_record(name, affected);
        } else if self.ledger.get(name).is_some() {
            self.lost.insert(name.to_owned());
            affected.lost.push(name.to_owned());
        }
    }
}

#[cfg(test)]
mod tests;
