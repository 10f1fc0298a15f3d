//! A write-through cache of the quota ledger: the Artifact objects that record each stored or running backup.
//!
//! - A decision and the resourceVersions it used are read under one lock, so the API server rejects stale
//!   writes.
//! - The operator's own writes take effect immediately, and older watch events do not revert them.
//! - If another client deletes an Artifact, the leader keeps and recreates the record, so usage does not
//!   drop.
//!
//! resourceVersions are compared numerically; a non-numeric version is treated as newer.

use super::cache::is_older;
use holdfast_api::Artifact;
use holdfast_api::ledger::convert;
use holdfast_core::quota::{Change, Ledger, Record};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The preconditions for writing an Artifact.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    /// UID of the object.
    pub uid: String,
    /// `metadata.resourceVersion`.
    pub resource_version: String,
    /// Whether the status has been written.
    pub is_told: bool,
}

impl Version {
    /// The version of an object returned by the API server.
    #[must_use]
    pub fn of(artifact: &Artifact) -> Self {
        Self {
            uid: artifact.metadata.uid.clone().unwrap_or_default(),
            resource_version: artifact.metadata.resource_version.clone().unwrap_or_default(),
            is_told: artifact.status.is_some(),
        }
    }
}

/// A ledger change with the state it was computed from.
#[derive(Debug, Clone)]
pub struct Step {
    /// The change to persist.
    pub change: Change,
    /// The object's version at decision time; `None` if it did not exist.
    pub version: Option<Version>,
    /// The record before the change.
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
}

/// The ledger with the version of each Artifact.
#[derive(Default)]
pub struct Book {
    inner: Mutex<Inner>,
}

/// The effect of an Artifact watch event.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Touched {
    /// Namespaces whose usage may have changed.
    pub namespaces: BTreeSet<String>,
    /// Records that must be recreated.
    pub lost: Vec<String>,
}

impl Book {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `read` under the ledger lock. The closure must be fast.
    pub fn read<T>(&self, read: impl FnOnce(&Ledger) -> T) -> T {
        read(&self.lock().ledger)
    }

    /// Computes changes and captures the versions they depend on, under one lock.
    pub fn decide(&self, decide: impl FnOnce(&Ledger) -> Vec<Change>) -> Vec<Step> {
        let inner = self.lock();
        let steps = decide(&inner.ledger).into_iter().map(|change| Step {
            version: inner.versions.get(change.name()).cloned(),
            before: inner.ledger.get(change.name()).cloned(),
            change,
        });
        steps.collect()
    }

    /// Marks the start of an Artifact relist.
    pub fn list_begins(&self) {
        self.lock().listing = Some(HashSet::new());
    }

    /// Ends a relist and treats unlisted Artifacts as deleted. The leader sets `keep` to recreate them.
    pub fn list_ends(&self, keep: bool) -> Touched {
        let mut inner = self.lock();
        let listed = inner.listing.take().unwrap_or_default();
        let gone: Vec<String> = inner
            .versions
            .keys()
            .filter(|name| !listed.contains(*name))
            .cloned()
            .collect();
        let mut touched = Touched::default();
        for name in gone {
            inner.gone(&name, keep, &mut touched);
        }
        // Delete events from before the relist will never arrive.
        let there: HashSet<String> = inner
            .versions
            .values()
            .map(|version| version.uid.clone())
            .collect();
        inner.removing.retain(|uid| there.contains(uid));
        touched
    }

    /// Handles an added or modified Artifact.
    pub fn seen(&self, artifact: &Artifact) -> Touched {
        let mut inner = self.lock();
        let mut touched = Touched::default();
        let name = artifact.metadata.name.clone().unwrap_or_default();
        if let Some(listing) = &mut inner.listing {
            listing.insert(name.clone());
        }
        let version = Version::of(artifact);
        let known = inner.versions.get(&name);
        let stale = known.is_some_and(|known| {
            known.resource_version == version.resource_version
                || is_older(&version.resource_version, &known.resource_version)
        });
        if stale || inner.removing.contains(&version.uid) {
            return touched;
        }
        let record = convert::record(artifact);
        inner.set(record, version, &mut touched);
        touched
    }

    /// Handles a deleted Artifact. The leader sets `keep` to recreate it.
    pub fn deleted(&self, artifact: &Artifact, keep: bool) -> Touched {
        let mut inner = self.lock();
        let mut touched = Touched::default();
        let name = artifact.metadata.name.clone().unwrap_or_default();
        let uid = artifact.metadata.uid.as_deref().unwrap_or_default();
        // Ignore the deletion of an earlier object with the same name.
        if inner.versions.get(&name).is_some_and(|known| known.uid == uid) {
            inner.gone(&name, keep, &mut touched);
        }
        inner.removing.remove(uid);
        touched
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
        let mut touched = Touched::default();
        match (change, version) {
            (Change::Write(record), Some(version)) => {
                let overtaken = inner.versions.get(&record.name).is_some_and(|known| {
                    known.uid == version.uid && is_older(&version.resource_version, &known.resource_version)
                });
                if !overtaken {
                    inner.set((**record).clone(), version, &mut touched);
                }
            }
            // The object already matched, so no request was sent.
            (Change::Write(record), None) => {
                touched.namespaces.insert(record.namespace().to_owned());
                inner.ledger.apply(change);
            }
            (Change::Remove { name, .. }, _) => {
                inner.versions.remove(name);
                inner.drop_record(name, &mut touched);
            }
        }
        touched.namespaces
    }

    /// The record to recreate, if another client deleted its Artifact.
    pub fn lost(&self, name: &str) -> Option<Record> {
        let inner = self.lock();
        inner
            .lost
            .contains(name)
            .then(|| inner.ledger.get(name).cloned())
            .flatten()
    }
}

impl Inner {
    fn set(&mut self, record: Record, version: Version, touched: &mut Touched) {
        self.versions.insert(record.name.clone(), version);
        self.lost.remove(&record.name);
        if self.ledger.get(&record.name) == Some(&record) {
            return;
        }
        touched.namespaces.insert(record.namespace().to_owned());
        self.ledger.apply(&Change::Write(Box::new(record)));
    }

    fn drop_record(&mut self, name: &str, touched: &mut Touched) {
        if let Some(record) = self.ledger.get(name) {
            touched.namespaces.insert(record.namespace().to_owned());
            self.ledger.apply(&Change::Remove {
                name: name.to_owned(),
                // The reason is unused here.
                reason: holdfast_core::quota::RemoveReason::Forgotten,
            });
        }
        self.lost.remove(name);
    }

    fn gone(&mut self, name: &str, keep: bool, touched: &mut Touched) {
        let ours = self
            .versions
            .remove(name)
            .is_some_and(|known| self.removing.contains(&known.uid));
        if ours || !keep {
            self.drop_record(name, touched);
        } else if self.ledger.get(name).is_some() {
            self.lost.insert(name.to_owned());
            touched.lost.push(name.to_owned());
        }
    }
}

#[cfg(test)]
#[path = "book_tests.rs"]
mod tests;
