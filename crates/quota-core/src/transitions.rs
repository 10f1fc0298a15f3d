//! The state machine of quota ledger records: how Backup events, write-offs and timeouts
//! change the storage charged to a namespace (`docs/design/quota.md#ledger`).
//!
//! Transitions are idempotent and accept events in any order. A new record is written before the one it
//! replaces is removed, and deleting a Backup frees quota by itself only for a local snapshot. [`missing_backups`] finds missed
//! deletions.

use super::capability::{Capabilities, is_local};
use super::identity::{self, Identity, Location, StrategyKind};
use super::ledger::{Change, Ledger};
use super::record::{
    Application, BackupEntry, Reason, Record, RemoveReason, Size, SizeSource, State, Subject, Times,
};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

/// How long a driver has to confirm a deletion before the record becomes Retained.
pub const PURGE_TIMEOUT: SignedDuration = SignedDuration::from_hours(24);
/// How long a released record is kept, so that it is not released twice.
pub const RELEASED_TTL: SignedDuration = SignedDuration::from_hours(7 * 24);

/// The observed state of a Backup. The phase is omitted because data may exist in any phase.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupFact {
    pub uid: String,
    /// Name, the same as its BackupJob's.
    pub name: String,
    pub namespace: String,
    /// UID of the namespace, if it is known.
    pub namespace_uid: Option<String>,
    /// `metadata.creationTimestamp`.
    pub created_at: Timestamp,
    /// The driver that wrote the data.
    pub strategy: StrategyKind,
    /// The driver's current capabilities.
    pub capabilities: Capabilities,
    pub application: Application,
    /// `status.artifact.uri`.
    pub uri: Option<String>,
    pub driver_metadata: BTreeMap<String, String>,
    /// `status.artifact.sizeBytes`, unvalidated.
    pub size_bytes: Option<i64>,
}

impl BackupFact {
    /// The identity of the referenced artifact.
    #[must_use]
    pub fn identity(&self) -> Identity {
        identity::of_backup(
            &self.namespace,
            &self.strategy,
            &self.uid,
            self.uri.as_deref(),
            &self.driver_metadata,
        )
    }

    /// Whether the reported size is negative, and therefore treated as unknown.
    #[must_use]
    pub fn has_negative_size(&self) -> bool {
        self.size_bytes.is_some_and(|bytes| bytes < 0)
    }
}

/// Computes the ledger changes for an observed Backup. Idempotent.
#[must_use]
pub fn backup_seen(ledger: &Ledger, fact: &BackupFact, now: Timestamp) -> Vec<Change> {
    let identity = fact.identity();
    let name = identity.record_name();

    // Earlier runs are charged first: once the Backup is recorded, every run of its name looks finished.
    let ended = super::runs::end_for_backup(ledger, fact, now);
    let mut changes = ended.charges;

    if let Some(record) = updated_record(ledger, fact, identity, &name, now)
        && ledger.get(&name) != Some(&record)
    {
        changes.push(Change::write(record));
    }
    flag_shared(ledger, fact, &name, &mut changes);

    // If the Backup moved, its data may still exist at the old location.
    let elsewhere = ledger.of_backup(&fact.uid).filter(|old| old.name != name);
    for old in elsewhere.filter(|old| old.state != State::Unknown) {
        let rest = without_backup(old, &fact.uid, State::Retained, Reason::BackupMoved, now);
        changes.push(Change::write(rest));
    }

    changes.extend(ended.removals);
    changes
}

/// The artifact's record updated with this Backup; `None` if it must not change.
fn updated_record(
    ledger: &Ledger,
    fact: &BackupFact,
    identity: Identity,
    name: &str,
    now: Timestamp,
) -> Option<Record> {
    let Some(record) = ledger.get(name) else {
        let mut record = new_record(fact, identity, name, now);
        record.times.admitted_at = ledger
            .runs_named(&fact.namespace, &fact.name)
            .find_map(|run| run.times.admitted_at);
        return Some(record);
    };

    let known = record.backups.contains_key(&fact.uid);
    let before = record.backups.get(&fact.uid);
    let size = with_reported(record.size, before, fact);
    let mut renewed = match record.state {
        State::Unknown | State::InFlight => return None,
        State::Attributed => Record {
            size,
            ..record.clone()
        },
        State::PendingPurge | State::Retained => Record {
            size,
            times: Times {
                deleted_at: None,
                ..record.times
            },
            ..record.moved(State::Attributed, Reason::ReferencedByBackup)
        },
        State::Released | State::WrittenOff => {
            // A new Backup means new data, unless a listing has already shown otherwise.
            if known || is_missing_since(record, fact.created_at) {
                // Keep the reference and its reported size without charging, so that neither garbage
                // collection nor a later Backup of this artifact revives the charge.
                let mut updated = record.clone();
                updated.backups.insert(fact.uid.clone(), entry(before, fact));
                return Some(updated);
            }

            Record {
                size: with_reported(Size::UNKNOWN, None, fact),
                written_off_by: None,
                times: Times {
                    attributed_at: Some(now),
                    deleted_at: None,
                    released_at: None,
                    ..record.times
                },
                ..record.moved(State::Attributed, Reason::ReferencedByBackup)
            }
        }
    };

    renewed.namespace_uid = fact.namespace_uid.clone().or(renewed.namespace_uid);
    renewed.capabilities.get_or_insert(fact.capabilities);
    if !known {
        // A new Backup brings the driver's current capabilities. A known one keeps those that it was first seen with.
        renewed.capabilities = Some(fact.capabilities);
        // Earlier listings saw the data of a previous run.
        renewed.listing = None;
        renewed.times.last_backup_at = Some(now);
        renewed.times.admitted_at = None;
    }

    renewed.backups.insert(fact.uid.clone(), entry(before, fact));
    Some(renewed)
}

/// Whether the record was released by a listing that started after `time`.
fn is_missing_since(record: &Record, time: Timestamp) -> bool {
    record.reason == Reason::NoLongerListed
        && record
            .listing
            .as_ref()
            .is_some_and(|entry| entry.last_started_at > time)
}

/// Applies the Backup's reported size if it exceeds the Backup's earlier reports.
fn with_reported(size: Size, before: Option<&BackupEntry>, fact: &BackupFact) -> Size {
    // Once a Velero backup is listed, its volume data is charged through the repository's directory.
    if size.source == SizeSource::Measured && fact.identity().location().is_some_and(Location::is_velero) {
        return size;
    }

    let reported = before.and_then(|entry| entry.reported);
    match Size::reported(fact.size_bytes) {
        Some(bytes) if reported.is_none_or(|before| bytes > before) => size.with_reported(bytes),
        Some(_) | None => size,
    }
}

fn entry(before: Option<&BackupEntry>, fact: &BackupFact) -> BackupEntry {
    BackupEntry {
        name: fact.name.clone(),
        created_at: Some(fact.created_at),
        reported: before
            .and_then(|entry| entry.reported)
            .max(Size::reported(fact.size_bytes)),
    }
}

fn new_record(fact: &BackupFact, identity: Identity, name: &str, now: Timestamp) -> Record {
    let record = Record::new(
        name.to_owned(),
        Subject::Artifact(identity),
        fact.application.clone(),
        State::Attributed,
        Reason::ReferencedByBackup,
        now,
    );

    Record {
        size: with_reported(Size::UNKNOWN, None, fact),
        capabilities: Some(fact.capabilities),
        backups: [(fact.uid.clone(), entry(None, fact))].into_iter().collect(),
        namespace_uid: fact.namespace_uid.clone(),
        storage: identity::storage(&fact.driver_metadata),
        times: Times {
            attributed_at: Some(now),
            last_backup_at: Some(now),
            ..record.times
        },
        ..record
    }
}

/// Marks the record `name`, and other namespaces' records at the same location, as shared.
fn flag_shared(ledger: &Ledger, fact: &BackupFact, name: &str, changes: &mut Vec<Change>) {
    let identity = fact.identity();
    let Some(location) = identity.location() else {
        return;
    };

    let others: Vec<&Record> = ledger
        .at(&identity.strategy, location)
        .filter(|other| other.name != name && other.state.is_charged() && other.state != State::Unknown)
        .collect();
    if others.is_empty() {
        return;
    }

    let written = changes.iter_mut().find_map(|change| match change {
        Change::Write(record) if record.name == name => Some(record),
        Change::Write(_) | Change::Remove { .. } => None,
    });
    if let Some(record) = written {
        record.shared_across_namespaces = true;
    } else if let Some(record) = ledger.get(name)
        && record.state.is_charged()
        && record.state != State::Unknown
        && !record.shared_across_namespaces
    {
        changes.push(flagged(record));
    }

    for other in others.into_iter().filter(|other| !other.shared_across_namespaces) {
        changes.push(flagged(other));
    }
}

fn flagged(record: &Record) -> Change {
    Change::write(Record {
        shared_across_namespaces: true,
        ..record.clone()
    })
}

/// Computes the ledger changes for a deleted Backup.
#[must_use]
pub fn backup_deleted(ledger: &Ledger, uid: &str, now: Timestamp) -> Vec<Change> {
    ledger
        .of_backup(uid)
        .filter(|record| record.state != State::Unknown)
        .map(|record| Change::write(after_deletion(record, uid, now)))
        .collect()
}

/// The record after one of its Backups was deleted. Data in a bucket stays charged, whether or not the driver deletes it.
fn after_deletion(record: &Record, uid: &str, now: Timestamp) -> Record {
    if record.location().is_none() && record.subject.strategy().is_some_and(is_local) {
        let mut rest = released(record, Reason::PurgeConfirmed, now);
        rest.backups.retain(|other, _| other != uid);
        return rest;
    }

    // Cozystack asks Velero to delete a backup even if it does not know the strategy's kind.
    if record.capabilities.unwrap_or_default().deletes_data || record.is_in_velero() {
        without_backup(record, uid, State::PendingPurge, Reason::DeletionRequested, now)
    } else {
        without_backup(record, uid, State::Retained, Reason::RetainedByDriver, now)
    }
}

/// Removes a reference. An attributed record that loses its last reference enters `state`.
fn without_backup(record: &Record, uid: &str, state: State, reason: Reason, now: Timestamp) -> Record {
    let mut rest = record.clone();
    rest.backups.retain(|other, _| other != uid);
    if !rest.backups.is_empty() {
        return rest;
    }

    // Listings match data by backup time, which is long before the first observation on a new installation.
    if record.size.source != SizeSource::Measured {
        rest.times.last_backup_at = record.backup_time();
    }
    if record.state == State::Attributed {
        rest.state = state;
        rest.reason = reason;
        rest.times.deleted_at = Some(now);
    }

    rest
}

/// UIDs of recorded Backups that no longer exist. `exists` must reflect a complete list started after the
/// records were read.
#[must_use]
pub fn missing_backups(ledger: &Ledger, exists: impl Fn(&str) -> bool) -> Vec<String> {
    let mut gone: Vec<String> = ledger
        .backup_uids()
        .filter(|uid| !exists(uid))
        .map(str::to_owned)
        .collect();
    gone.sort_unstable();
    gone.dedup();
    gone
}

pub(super) fn released(record: &Record, reason: Reason, now: Timestamp) -> Record {
    Record {
        times: Times {
            released_at: Some(now),
            ..record.times
        },
        ..record.moved(State::Released, reason)
    }
}

/// The result of a write-off request for one record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteOff {
    /// The change to persist.
    Done(Change),
    /// The record is already uncharged.
    Already(State),
    /// The record cannot be written off; holds the message for the user.
    Rejected(String),
}

/// Cancels the charge for a record on an administrator's request. Later listings do not charge it again.
#[must_use]
pub fn write_off(ledger: &Ledger, name: &str, user: &str, now: Timestamp) -> WriteOff {
    let Some(record) = ledger.get(name) else {
        return WriteOff::Rejected(format!(
            "quota record {name} not found: check the name with `kubectl get artifacts.ledger.backups.cozystack.io`"
        ));
    };

    match record.state {
        State::PendingPurge | State::Retained => WriteOff::Done(Change::write(Record {
            written_off_by: Some(user.to_owned()),
            times: Times {
                released_at: Some(now),
                ..record.times
            },
            ..record.moved(State::WrittenOff, Reason::WrittenOff)
        })),
        State::Released | State::WrittenOff => WriteOff::Already(record.state),
        State::Attributed if record.is_snapshot() => WriteOff::Rejected(format!(
            "quota record {name} is still referenced by a Snapshot: delete the Snapshot first"
        )),
        State::Attributed => WriteOff::Rejected(format!(
            "quota record {name} is still referenced by a Backup: delete the Backup first"
        )),
        State::InFlight => WriteOff::Rejected(format!(
            "quota record {name} tracks a running backup: wait until the backup finishes"
        )),
        State::Unknown => WriteOff::Rejected(format!(
            "quota record {name} was written by a newer version of Holdfast: upgrade Holdfast"
        )),
    }
}

/// Updates the namespace UID in records. A recreated namespace inherits the records of its predecessor.
#[must_use]
pub fn namespace_seen(ledger: &Ledger, namespace: &str, uid: &str) -> Vec<Change> {
    ledger
        .of_namespace(namespace)
        .filter(|record| record.state != State::Unknown && record.namespace_uid.as_deref() != Some(uid))
        .map(|record| {
            Change::write(Record {
                namespace_uid: Some(uid.to_owned()),
                ..record.clone()
            })
        })
        .collect()
}

/// Applies timeouts to a record from [`Ledger::timed`]. For runs, see [`super::runs::overdue`].
#[must_use]
pub fn overdue(ledger: &Ledger, record: &Record, now: Timestamp) -> Vec<Change> {
    let passed = |since: Option<Timestamp>, limit: SignedDuration| {
        since.is_some_and(|since| now.duration_since(since) >= limit)
    };

    match record.state {
        State::PendingPurge if passed(record.times.deleted_at, PURGE_TIMEOUT) => {
            let retained = record.moved(State::Retained, Reason::PurgeUnconfirmed);
            vec![Change::write(retained)]
        }
        State::Released if record.backups.is_empty() && passed(record.times.released_at, RELEASED_TTL) => {
            vec![Change::Remove {
                name: record.name.clone(),
                reason: RemoveReason::Expired,
            }]
        }
        State::InFlight => super::runs::overdue(ledger, record, now),
        State::PendingPurge
        | State::Released
        | State::Attributed
        | State::Retained
        | State::WrittenOff
        | State::Unknown => Vec::new(),
    }
}
