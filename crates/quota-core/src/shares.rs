//! Estimates how a new or deleted Holdfast snapshot changes the stored bytes of its source, until a scan measures them
//! (`docs/design/quota.md#holdfast-snapshots`).
//!
//! Each snapshot is charged the data that no newer snapshot has. Pruning the oldest snapshot then frees exactly its
//! charge. Only a scan finds the data that different sources have in common.

use super::snapshots::is_releasable;
use super::{Ledger, Location, Reason, Record, Size, SizeSource};
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// A backup source within one repository.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    repository: String,
    name: String,
}

/// The source of a snapshot's record.
pub(super) fn source(record: &Record) -> Option<Source> {
    Some(Source {
        repository: record.location()?.base_uri.clone(),
        name: record.snapshot.as_ref()?.source.clone(),
    })
}

fn logical_bytes(record: &Record) -> Option<i64> {
    record.snapshot.as_ref()?.logical_bytes
}

/// When the backup of a snapshot's record started.
pub(super) fn taken_at(record: &Record) -> Option<Timestamp> {
    record.snapshot.as_ref()?.taken_at
}

/// A size that follows from what backups have reported.
pub(super) fn reported(bytes: Option<i64>) -> Size {
    bytes.map_or(Size::UNKNOWN, |bytes| Size {
        source: SizeSource::Reported,
        ..Size::measured(bytes)
    })
}

/// A size that may include data for which another snapshot is charged.
pub(super) fn estimated(bytes: Option<i64>) -> Size {
    bytes.map_or(Size::UNKNOWN, |bytes| Size {
        source: SizeSource::Estimated,
        ..Size::measured(bytes)
    })
}

/// A size that was calculated from the charge of `origin`, and is no more certain.
fn derived_from(origin: &Record, bytes: i64) -> Size {
    if origin.is_estimated() {
        estimated(Some(bytes))
    } else {
        reported(Some(bytes))
    }
}

/// The records that take over part of the charge of the `deleted` ones.
///
/// A deletion frees at most the bytes that the snapshot's backup added. The rest of its charge is data that its
/// predecessor also has. Otherwise, deleting the newest snapshot would free nearly all of its source.
pub(super) fn hand_over(ledger: &Ledger, deleted: &[&Record]) -> Vec<Record> {
    let names: BTreeSet<&str> = deleted.iter().map(|record| record.name.as_str()).collect();
    let namespaces: BTreeSet<&str> = deleted.iter().map(|record| record.namespace()).collect();
    let mut known: Vec<&Record> = namespaces
        .into_iter()
        .flat_map(|namespace| ledger.of_namespace(namespace))
        .filter(|record| is_releasable(record) && record.state.is_charged())
        .collect();
    known.sort_by_key(|record| std::cmp::Reverse(taken_at(record)));

    let mut carried = BTreeMap::new();
    let mut increased = Vec::new();
    for record in known {
        let Some(source) = source(record) else {
            continue;
        };
        let Some(snapshot) = &record.snapshot else {
            continue;
        };

        let key = (record.namespace(), source);
        let record_bytes = record.size.bytes.unwrap_or(0);
        let inherited: i64 = carried.remove(&key).unwrap_or(0);
        let bytes = record_bytes
            .saturating_add(inherited)
            .min(snapshot.logical_bytes.unwrap_or(i64::MAX).max(record_bytes));

        if names.contains(record.name.as_str()) {
            carried.insert(key, (bytes - snapshot.added_bytes.unwrap_or(bytes)).max(0));
        } else if bytes > record_bytes {
            increased.push(Record {
                size: derived_from(record, bytes),
                ..record.clone()
            });
        }
    }

    increased
}

/// Gives a size to the `records` at the locations `new`, and adds the records of their predecessors.
///
/// The source's charge grows by the bytes that the backup added. A snapshot without a charged predecessor gets the
/// size that `new` gives for it. The `renamed` records are no predecessors, because a pin has moved their charge.
pub(super) fn estimate(
    ledger: &Ledger,
    namespace: &str,
    records: &mut BTreeMap<Location, Record>,
    new: BTreeMap<Location, Size>,
    safety_backups: &BTreeSet<&Location>,
    renamed: &BTreeSet<String>,
) {
    if new.is_empty() {
        return;
    }

    let mut newest = newest_by_source(ledger, namespace, records, renamed);
    let mut oldest_first: Vec<_> = new.into_iter().collect();
    oldest_first.sort_by_key(|(at, _)| records.get(at).and_then(taken_at));

    for (at, size_alone) in oldest_first {
        let Some(mut record) = records.get(&at).cloned() else {
            continue;
        };
        let Some(source) = source(&record) else {
            continue;
        };
        record.size = size_alone;

        let is_newest = newest
            .get(&source)
            .is_none_or(|newest| taken_at(newest) < taken_at(&record));
        if is_newest {
            if let Some(mut previous) = newest.remove(&source)
                && let Some(split) = split_charge(&previous, &record)
                && let Some(previous_at) = previous.location().cloned()
            {
                let is_of_rollback = safety_backups.contains(&at) || safety_backups.contains(&previous_at);
                split.apply(&mut previous, &mut record, is_of_rollback);
                records.insert(previous_at, previous);
            }
            newest.insert(source, record.clone());
        } else {
            // A newer snapshot may have the data, or the same snapshot under the ID that it had before a pin.
            record.size = estimated(size_alone.bytes);
        }

        records.insert(at, record);
    }
}

/// Derives the charges of consecutive snapshots of one source again, after that of the first has changed.
pub(super) fn carry_forward(mut history: &mut [Record]) {
    while let [previous, later @ ..] = history
        && let Some(new) = later.first_mut()
        && let Some(split) = split_charge(previous, new)
    {
        let is_of_rollback = [previous.reason, new.reason].contains(&Reason::SafetyBackup);
        split.apply(previous, new, is_of_rollback);
        if taken_at(previous) == taken_at(new) {
            // An interrupted pin has left the snapshot charged under both of its IDs.
            new.size = estimated(new.size.bytes);
        }
        history = later;
    }
}

/// The newest charged snapshot of each source, in its `updated` version if there is one.
fn newest_by_source(
    ledger: &Ledger,
    namespace: &str,
    updated: &BTreeMap<Location, Record>,
    renamed: &BTreeSet<String>,
) -> BTreeMap<Source, Record> {
    let mut known: Vec<&Record> = ledger
        .of_namespace(namespace)
        .chain(updated.values().filter(|record| record.size.bytes.is_some()))
        .filter(|record| record.state.is_charged() && !renamed.contains(&record.name))
        .collect();
    known.sort_by_key(|record| std::cmp::Reverse(taken_at(record)));

    let mut newest = BTreeMap::new();
    for record in known {
        if let Some(source) = source(record)
            && let Some(at) = record.location()
        {
            newest
                .entry(source)
                .or_insert_with(|| updated.get(at).unwrap_or(record).clone());
        }
    }

    newest
}

/// The bytes to charge for two consecutive snapshots of a source.
struct Split {
    previous: i64,
    new: i64,
}

impl Split {
    fn apply(self, previous: &mut Record, new: &mut Record, is_of_rollback: bool) {
        // The added bytes around a rollback are often in an older snapshot: a safety backup includes the files that its
        // policy has come to exclude, and the next backup has the restored data.
        new.size = if is_of_rollback && new.expected_bytes() != Some(0) {
            estimated(Some(self.new))
        } else {
            derived_from(previous, self.new)
        };
        previous.size = derived_from(previous, self.previous);
    }
}

/// Moves the charge for the data that two snapshots share to the new one; `None` if a size is unknown.
fn split_charge(previous: &Record, new: &Record) -> Option<Split> {
    let before = previous.size.bytes?;
    let added = new.snapshot.as_ref()?.added_bytes?;
    let growth = logical_bytes(new)
        .unwrap_or(0)
        .saturating_sub(logical_bytes(previous).unwrap_or(0));

    // The added bytes that did not make the source larger replaced data that only the predecessor has now.
    let mut replaced = added.saturating_sub(growth.max(0)).clamp(0, before);
    if growth < 0
        && let Some(size) = logical_bytes(new)
    {
        // A source that shrank keeps at most its new size.
        replaced = replaced.max(before - size);
    }

    Some(Split {
        previous: replaced,
        new: (before - replaced).saturating_add(added.max(0)),
    })
}
