//! Orders the writes of a change to several Artifacts, so that it can be interrupted after any of them
//! (`docs/design/quota.md#interrupted-changes`).

use crate::{Change, Ledger, Record, shares};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The writes for a change that its caller repeats until all of them have succeeded.
pub(super) fn repeatable(ledger: &Ledger, records: impl IntoIterator<Item = Record>) -> Vec<Change> {
    changed(ledger, records).into_iter().map(Change::write).collect()
}

/// The writes for a change that is derived from the stored sizes, so that a second attempt cannot complete it.
///
/// If several charges of a source change, the first is written as an estimate, and again at the end. An interruption
/// thus leaves an estimate, which a scan measures.
pub(super) fn guarded(ledger: &Ledger, records: impl IntoIterator<Item = Record>) -> Vec<Change> {
    let mut records = changed(ledger, records);

    let mut by_source: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for (index, record) in records.iter().enumerate() {
        if ledger.get(&record.name).and_then(charge) != charge(record) {
            let source = (record.namespace().to_owned(), shares::source(record));
            by_source.entry(source).or_default().push(index);
        }
    }

    for indexes in by_source.into_values() {
        if let [first, _, ..] = indexes[..]
            && let Some(bytes) = charge(&records[first])
            && !records[first].is_estimated()
        {
            records.push(records[first].clone());
            records[first].size = shares::estimated(Some(bytes));
        }
    }

    records.into_iter().map(Change::write).collect()
}

fn charge(record: &Record) -> Option<i64> {
    record.state.is_charged().then_some(record.size.bytes?)
}

/// The records that differ from the ledger. Charges come first, so that an interruption frees nothing, and the first of
/// them is that of the newest snapshot, which has the shared data.
fn changed(ledger: &Ledger, records: impl IntoIterator<Item = Record>) -> Vec<Record> {
    let mut changed: Vec<Record> = records
        .into_iter()
        .filter(|record| ledger.get(&record.name) != Some(record))
        .collect();

    let shrinks = |record: &Record| {
        ledger
            .get(&record.name)
            .is_some_and(|old| old.size.bytes > record.size.bytes)
    };
    changed.sort_by_key(|record| {
        (
            !record.state.is_charged(),
            shrinks(record),
            Reverse(shares::taken_at(record)),
        )
    });
    changed
}
