use super::*;
use holdfast_quota_core::transitions::{self, BackupFact};
use holdfast_quota_core::{Application, RemoveReason, State, StrategyKind};
use jiff::Timestamp;
use std::collections::BTreeMap;

fn fact(uid: &str, size: i64) -> BackupFact {
    let group = holdfast_api::names::STRATEGY_GROUP;
    BackupFact {
        uid: uid.to_owned(),
        name: uid.to_owned(),
        namespace: "a".to_owned(),
        namespace_uid: None,
        created_at: Timestamp::UNIX_EPOCH,
        strategy: StrategyKind {
            group: group.to_owned(),
            kind: "Etcd".to_owned(),
        },
        capabilities: Default::default(),
        application: Application::default(),
        uri: Some(format!("s3://bucket/{uid}")),
        driver_metadata: BTreeMap::new(),
        size_bytes: Some(size),
    }
}

/// The Artifact that the API server would return for a record.
fn object(record: &Record, uid: &str, version: u64) -> Artifact {
    let mut object = convert::artifact(record);
    object.metadata.uid = Some(uid.to_owned());
    object.metadata.resource_version = Some(version.to_string());
    object
}

fn seen(ledger: &LedgerCache, uid: &str, size: i64) -> LedgerWrite {
    let fact = fact(uid, size);
    let mut writes = ledger.decide(|ledger| transitions::backup_seen(ledger, &fact, Timestamp::UNIX_EPOCH));
    assert_eq!(writes.len(), 1, "{writes:?}");
    writes.remove(0)
}

fn record(write: &LedgerWrite) -> Record {
    match &write.change {
        Change::Write(record) => (**record).clone(),
        Change::Remove { .. } => panic!("not a write"),
    }
}

/// Writes one record and returns its name.
fn written(ledger: &LedgerCache, uid: &str, version: u64) -> String {
    let write = seen(ledger, uid, 7);
    let object = object(&record(&write), "object", version);
    ledger.wrote(&write.change, Some(Version::of(&object)));
    record(&write).name
}

fn used(ledger: &LedgerCache) -> i64 {
    ledger.read(|ledger| {
        assert_eq!(ledger.usage("a"), ledger.recount("a"));
        ledger.usage("a").used_size()
    })
}

#[test]
fn stale_event_does_not_revert_own_write() {
    let ledger = LedgerCache::default();
    let first = seen(&ledger, "b", 7);
    let old = object(&record(&first), "object", 10);
    ledger.wrote(&first.change, Some(Version::of(&old)));
    let second = seen(&ledger, "b", 9);
    assert_eq!(
        second.version.as_ref().map(|v| v.resource_version.as_str()),
        Some("10")
    );
    let new = object(&record(&second), "object", 12);
    assert_eq!(ledger.wrote(&second.change, Some(Version::of(&new))).len(), 1);
    assert_eq!(
        ledger.seen(&old),
        Affected::default(),
        "the event predates the last write"
    );
    assert_eq!(used(&ledger), 9);
    // A later write by another client applies.
    let mut off = record(&second);
    off.state = State::WrittenOff;
    off.reason = holdfast_quota_core::Reason::WrittenOff;
    assert_eq!(ledger.seen(&object(&off, "object", 13)).namespaces.len(), 1);
    assert_eq!(used(&ledger), 0);
    // A delayed response to the earlier write does not revert it.
    ledger.wrote(&second.change, Some(Version::of(&new)));
    assert_eq!(used(&ledger), 0);
}

#[test]
fn externally_deleted_record_is_kept_only_by_leader() {
    for on_loss in [OnLoss::Recreate, OnLoss::Forget] {
        let is_leader = on_loss == OnLoss::Recreate;
        let ledger = LedgerCache::default();
        let name = written(&ledger, "b", 10);
        let stored = ledger.read(|ledger| ledger.get(&name).cloned()).unwrap();
        let affected = ledger.deleted(&object(&stored, "object", 11), on_loss);
        assert_eq!(
            affected.lost,
            if is_leader { vec![name.clone()] } else { Vec::new() }
        );
        assert_eq!(used(&ledger), if is_leader { 7 } else { 0 });
        assert_eq!(ledger.lost(&name).is_some(), is_leader);
        // The leader recreates the Artifact.
        if is_leader {
            let without_status = Artifact {
                status: None,
                ..object(&stored, "second", 19)
            };
            ledger.seen(&without_status);
            assert_eq!((ledger.lost(&name).is_some(), used(&ledger)), (true, 7));
            ledger.wrote(
                &Change::Write(Box::new(stored.clone())),
                Some(Version::of(&object(&stored, "second", 20))),
            );
            assert_eq!((ledger.lost(&name), used(&ledger)), (None, 7));
            // The delete event of the original arrives late.
            assert_eq!(
                ledger.deleted(&object(&stored, "object", 11), OnLoss::Recreate),
                Affected::default()
            );
        }
    }
}

#[test]
fn own_deletion_is_not_recreated_in_either_event_order() {
    for event_first in [true, false] {
        let ledger = LedgerCache::default();
        let name = written(&ledger, "b", 10);
        let stored = ledger.read(|ledger| ledger.get(&name).cloned()).unwrap();
        let gone = object(&stored, "object", 11);
        let change = Change::Remove {
            name: name.clone(),
            reason: RemoveReason::Expired,
        };
        ledger.removing("object");
        if event_first {
            assert_eq!(ledger.deleted(&gone, OnLoss::Recreate).lost, Vec::<String>::new());
            ledger.wrote(&change, None);
        } else {
            ledger.wrote(&change, None);
            assert_eq!(ledger.deleted(&gone, OnLoss::Recreate), Affected::default());
        }
        assert_eq!((used(&ledger), ledger.lost(&name)), (0, None));
    }
}

#[test]
fn relist_marks_unlisted_records_as_lost() {
    let ledger = LedgerCache::default();
    let kept = written(&ledger, "kept", 10);
    let lost = written(&ledger, "lost", 11);
    let stored = ledger.read(|ledger| ledger.get(&kept).cloned()).unwrap();
    ledger.list_begins();
    ledger.seen(&object(&stored, "object", 10));
    let affected = ledger.list_ends(OnLoss::Recreate);
    assert_eq!(affected.lost, vec![lost]);
    assert_eq!(used(&ledger), 14, "a missing object must not lower usage");
}

#[test]
fn artifact_without_status_gets_full_status() {
    let ledger = LedgerCache::default();
    let write = seen(&ledger, "b", 7);
    let mut bare = object(&record(&write), "object", 10);
    bare.status = None;
    ledger.seen(&bare);
    let again = seen(&ledger, "b", 7);
    assert_eq!(
        record(&again).size.bytes,
        Some(7),
        "the reported size applies even though the spec already names the Backup"
    );
    assert!(again.version.is_some_and(|version| !version.has_status));
}
