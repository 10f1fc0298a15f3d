//! Estimates how a new or deleted Holdfast snapshot changes the stored bytes of its source, until a scan measures them
//! (`docs/design/quota.md#holdfast-snapshots`).
//!
//! Each snapshot is charged the data that no newer snapshot has. Pruning the oldest snapshot then frees exactly its
//! charge. Only a scan finds the data that different sources have in common.

use super::snapshots::is_releasable;
use super::{Ledger, Location, Record, Size, SizeSource};
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// The repository and source of a snapshot's record.
pub(super) fn source(record: &Record) -> Option<(String, String)> {
    Some((
        record.location()?.base_uri.clone(),
        record.snapshot.as_ref()?.source.clone(),
    ))
}

/// When the backup of a snapshot's record started.
pub(super) fn taken_at(record: &Record) -> Option<Timestamp> {
    record.snapshot.as_ref()?.taken_at
}

/// A size that no scan has measured.
pub(super) fn reported(bytes: Option<i64>) -> Size {
    bytes.map_or(Size::UNKNOWN, |bytes| Size {
        source: SizeSource::Reported,
        ..Size::measured(bytes)
    })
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
    let mut heirs = Vec::new();
    for record in known {
        let (Some(source), Some(snapshot)) = (source(record), &record.snapshot) else {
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
            heirs.push(Record {
                size: reported(Some(bytes)),
                ..record.clone()
            });
        }
    }
    heirs
}

/// Gives a size to the `records` at the locations `new`, and adds the records of their predecessors.
///
/// The source's charge grows by the bytes that the backup added. A snapshot without a charged predecessor gets the
/// bytes that `new` gives for it.
pub(super) fn estimate(
    ledger: &Ledger,
    namespace: &str,
    records: &mut BTreeMap<Location, Record>,
    mut new: Vec<(Location, Option<i64>)>,
) {
    if new.is_empty() {
        return;
    }
    let mut newest: BTreeMap<_, Record> = BTreeMap::new();
    let mut known: Vec<&Record> = ledger
        .of_namespace(namespace)
        .filter(|record| record.state.is_charged())
        .collect();
    known.sort_by_key(|record| std::cmp::Reverse(taken_at(record)));
    for record in known {
        if let (Some(source), Some(at)) = (source(record), record.location()) {
            newest
                .entry(source)
                .or_insert_with(|| records.get(at).unwrap_or(record).clone());
        }
    }
    new.sort_by_key(|(at, _)| records.get(at).and_then(taken_at));
    for (at, alone) in new {
        let Some((source, mut record)) = records
            .get(&at)
            .and_then(|record| Some((source(record)?, record.clone())))
        else {
            continue;
        };
        let logical = |record: &Record| record.snapshot.as_ref()?.logical_bytes;
        record.size = reported(alone);
        if newest
            .get(&source)
            .is_none_or(|newest| taken_at(newest) <= taken_at(&record))
        {
            if let Some(mut previous) = newest.remove(&source)
                && let (Some(before), Some(added)) = (
                    previous.size.bytes,
                    record.snapshot.as_ref().and_then(|s| s.added_bytes),
                )
                && let Some(previous_at) = previous.location().cloned()
            {
                // The added bytes that did not make the source larger replaced data that only the predecessor has now.
                let growth = logical(&record)
                    .unwrap_or(0)
                    .saturating_sub(logical(&previous).unwrap_or(0));
                let mut replaced = added.saturating_sub(growth.max(0)).clamp(0, before);
                if growth < 0
                    && let Some(size) = logical(&record)
                {
                    // A source that shrank keeps at most its new size.
                    replaced = replaced.max(before - size);
                }
                record.size = reported(Some((before - replaced).saturating_add(added.max(0))));
                previous.size = reported(Some(replaced));
                records.insert(previous_at, previous);
            }
            newest.insert(source, record.clone());
        }
        records.insert(at, record);
    }
}
