//! Tests how Backup events, deletion results and write-offs change a namespace's quota usage.

use crate::support::*;
use holdfast_quota_core::Ledger;
use holdfast_quota_core::driver::{DriverFacts, DriverObject, Request};
use holdfast_quota_core::ledger::Change;
use holdfast_quota_core::record::{Reason, SizeSource, State};
use holdfast_quota_core::transitions::*;

#[test]
fn new_backup_is_attributed() {
    let mut ledger = Ledger::default();
    let record = observe(&mut ledger, &backup("a", 48 * MI), 0);
    assert_eq!(usage(&ledger), (48 * MI, 0, 1));
    assert_eq!(
        (record.state, record.reason),
        (State::Attributed, Reason::ReferencedByBackup)
    );
    assert_eq!(record.size.source, SizeSource::Reported);
}

#[test]
fn deleted_backup_is_retained_and_still_charged() {
    let mut ledger = Ledger::default();
    let fact = backup("a", 48 * MI);
    observe(&mut ledger, &fact, 0);
    let record = delete(&mut ledger, &fact, 1);
    assert_eq!(
        usage(&ledger),
        (0, 48 * MI, 1),
        "the count is of artifacts, not Backups"
    );
    assert_eq!(
        (record.state, record.reason),
        (State::Retained, Reason::RetainedByDriver)
    );
    assert_eq!(
        delete(&mut ledger, &fact, 2),
        record,
        "repeating the operation changes nothing"
    );
}

#[test]
fn write_off_frees_quota_and_is_idempotent() {
    let mut ledger = Ledger::default();
    let fact = backup("a", 48 * MI);
    observe(&mut ledger, &fact, 0);
    let name = delete(&mut ledger, &fact, 1).name;
    let WriteOff::Done(change) = write_off(&ledger, &name, "jane", t(2)) else {
        panic!()
    };
    ledger.apply(&change);
    assert_eq!(usage(&ledger), (0, 0, 0));
    assert_eq!(ledger.usage(NS).written_off(), 48 * MI);
    let record = record_of(&ledger, &fact);
    assert_eq!(record.state, State::WrittenOff);
    assert_eq!(record.written_off_by.as_deref(), Some("jane"));
    assert_eq!(
        write_off(&ledger, &name, "joe", t(3)),
        WriteOff::Already(State::WrittenOff)
    );
}

#[test]
fn write_off_rejects_referenced_running_and_missing_artifacts() {
    let mut ledger = Ledger::default();
    let name = observe(&mut ledger, &backup("a", 1), 0).name;
    let changes = holdfast_quota_core::runs::run_seen(&ledger, &run("r", "Etcd"), t(0));
    apply(&mut ledger, changes);
    for (name, expected) in [
        (name.as_str(), "delete the Backup first"),
        ("job-r", "running backup"),
        ("x", "quota record x not found"),
    ] {
        let WriteOff::Rejected(message) = write_off(&ledger, name, "jane", t(1)) else {
            panic!("{name}")
        };
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn recreated_backup_with_new_key_is_charged_separately() {
    let mut ledger = Ledger::default();
    let first = backup("a", 48 * MI);
    observe(&mut ledger, &first, 0);
    delete(&mut ledger, &first, 1);
    let mut second = backup("a", 50 * MI);
    second.uid = "uid-second".into();
    second.uri = Some("s3://shared-archive/other-key".into());
    observe(&mut ledger, &second, 2);
    assert_eq!(usage(&ledger), (50 * MI, 48 * MI, 2));
}

#[test]
fn recreated_backup_with_same_key_is_charged_larger_size() {
    let mut ledger = Ledger::default();
    let first = backup("a", 48 * MI);
    observe(&mut ledger, &first, 0);
    delete(&mut ledger, &first, 1);
    let mut second = backup("a", 50 * MI);
    second.uid = "uid-second".into();
    observe(&mut ledger, &second, 2);
    assert_eq!(usage(&ledger), (50 * MI, 0, 1));
    let mut third = backup("a", 10 * MI);
    third.uid = "uid-third".into();
    observe(&mut ledger, &third, 3);
    assert_eq!(
        usage(&ledger),
        (50 * MI, 0, 1),
        "only a measurement lowers the size"
    );
}

#[test]
fn requested_deletion_is_pending_until_driver_reports() {
    for (evidence, state, reason) in [
        (DELETED, State::Released, Reason::PurgeConfirmed),
        (
            DriverFacts {
                request: Request::Pending,
                driver_object: DriverObject::Gone,
            },
            State::Released,
            Reason::PurgeConfirmed,
        ),
        (NOT_DELETED, State::Retained, Reason::PurgeFailed),
    ] {
        let mut ledger = Ledger::default();
        let mut fact = backup("vm", 5 * GI);
        fact.capabilities = capabilities("Velero");
        observe(&mut ledger, &fact, 0);
        let record = delete(&mut ledger, &fact, 1);
        assert_eq!(
            (record.state, record.reason),
            (State::PendingPurge, Reason::DeletionRequested)
        );
        assert_eq!(usage(&ledger), (0, 5 * GI, 1));
        assert_eq!(ledger.usage(NS).pending_purge(), 5 * GI);
        let change = report(&ledger, &record.name, evidence, 2).unwrap();
        ledger.apply(&change);
        let record = record_of(&ledger, &fact);
        assert_eq!((record.state, record.reason), (state, reason));
        assert_eq!(
            report(&ledger, &record.name, evidence, 3),
            None,
            "repeating the operation changes nothing"
        );
    }
}

#[test]
fn unconfirmed_deletion_times_out_but_accepts_late_evidence() {
    let mut ledger = Ledger::default();
    let mut fact = backup("vm", GI);
    fact.capabilities = capabilities("Velero");
    observe(&mut ledger, &fact, 0);
    let record = delete(&mut ledger, &fact, 1);
    assert!(overdue(&ledger, &record, t(86_400)).is_empty());
    let changes = overdue(&ledger, &record, t(86_401));
    apply(&mut ledger, changes);
    let record = record_of(&ledger, &fact);
    assert_eq!(
        (record.state, record.reason),
        (State::Retained, Reason::PurgeUnconfirmed)
    );
    ledger.apply(&report(&ledger, &record.name, DELETED, 90_000).unwrap());
    assert_eq!(record_of(&ledger, &fact).state, State::Released);
}

#[test]
fn missed_deletion_is_found_after_restart() {
    let mut ledger = Ledger::default();
    let kept = backup("kept", GI);
    let gone = backup("gone", 2 * GI);
    observe(&mut ledger, &kept, 0);
    observe(&mut ledger, &gone, 0);
    let mut restarted = Ledger::of(ledger.records().cloned());
    assert_eq!(restarted, ledger);
    let exists = |uid: &str| uid == kept.uid;
    assert_eq!(missing_backups(&restarted, exists), [gone.uid.as_str()]);
    delete(&mut restarted, &gone, 5);
    assert_eq!(usage(&restarted), (GI, 2 * GI, 2));
    assert!(missing_backups(&restarted, exists).is_empty());
}

#[test]
fn lost_ledger_is_rebuilt() {
    let mut ledger = Ledger::default();
    observe(&mut ledger, &backup("a", GI), 0);
    assert_eq!(usage(&ledger), (GI, 0, 1), "retained begins at zero");
}

#[test]
fn reported_size_only_raises_charge() {
    let mut ledger = Ledger::default();
    let reported = |bytes: Option<i64>| {
        let mut fact = backup("a", 0);
        fact.size_bytes = bytes;
        fact
    };
    observe(&mut ledger, &reported(Some(0)), 0);
    assert_eq!(usage(&ledger), (0, 0, 1));
    assert_eq!(ledger.usage(NS).unreported(), 1, "zero is unknown, not free");
    observe(&mut ledger, &reported(Some(4 * GI)), 1);
    assert_eq!(
        (usage(&ledger), ledger.usage(NS).unreported()),
        ((4 * GI, 0, 1), 0)
    );
    observe(&mut ledger, &reported(Some(GI)), 2);
    observe(&mut ledger, &reported(None), 3);
    assert_eq!(usage(&ledger), (4 * GI, 0, 1));
}

#[test]
fn unknown_driver_retains_data() {
    let mut ledger = Ledger::default();
    let mut fact = backup("a", GI);
    fact.strategy.kind = "TapeLibrary".into();
    fact.capabilities = capabilities("TapeLibrary");
    observe(&mut ledger, &fact, 0);
    let record = delete(&mut ledger, &fact, 1);
    assert_eq!(
        (record.state, record.reason),
        (State::Retained, Reason::RetainedByDriver)
    );
}

/// Three Backups that share one key.
fn shared_artifact() -> (Ledger, Vec<BackupFact>) {
    let mut ledger = Ledger::default();
    let facts: Vec<BackupFact> = ["a", "b", "c"]
        .map(|name| {
            let mut fact = backup(name, GI);
            fact.strategy = strategy("Job");
            fact.capabilities = capabilities("Job");
            fact.uri = Some("s3://shared-archive/bus/ORDERS.tar".into());
            fact
        })
        .to_vec();
    for fact in &facts {
        observe(&mut ledger, fact, 0);
    }
    (ledger, facts)
}

#[test]
fn backups_sharing_uri_are_charged_once() {
    let (ledger, _) = shared_artifact();
    assert_eq!(usage(&ledger), (GI, 0, 1));
    assert_eq!(ledger.len(), 1);
}

#[test]
fn shared_artifact_is_retained_after_last_backup() {
    let (mut ledger, facts) = shared_artifact();
    delete(&mut ledger, &facts[0], 1);
    delete(&mut ledger, &facts[2], 2);
    assert_eq!(usage(&ledger), (GI, 0, 1));
    delete(&mut ledger, &facts[1], 3);
    assert_eq!(usage(&ledger), (0, GI, 1));
}

/// The operator crashed between creating an Artifact and writing its status.
#[test]
fn unwritten_capabilities_come_from_next_observed_backup() {
    let mut fact = backup("a", GI);
    fact.capabilities = capabilities("Velero");
    let mut record = observe(&mut Ledger::default(), &fact, 0);
    record.capabilities = None;
    let mut ledger = Ledger::of([record]);
    observe(&mut ledger, &fact, 1);
    assert_eq!(delete(&mut ledger, &fact, 2).state, State::PendingPurge);
}

/// The result must not depend on event order.
#[test]
fn size_reported_after_release_is_never_charged() {
    let mut old = backup("a", 23);
    let mut ledger = Ledger::default();
    let mut record = observe(&mut ledger, &old, 0);
    record.state = State::Released;
    record.reason = Reason::NoLongerListed;
    ledger = Ledger::of([record]);
    old.size_bytes = Some(61);
    let mut new = backup("a", 41);
    new.uid = "uid-new".into();
    let mut first = ledger.clone();
    let mut last = ledger;
    observe(&mut first, &old, 1);
    observe(&mut first, &new, 2);
    observe(&mut first, &old, 3);
    assert_eq!(record_of(&first, &new).size.bytes, Some(41));
    observe(&mut last, &old, 1);
    assert_eq!(record_of(&last, &old).state, State::Released);
    assert!(backup_seen(&last, &old, t(2)).is_empty(), "once");
}

#[test]
fn moved_backup_is_charged_at_both_locations() {
    let mut ledger = Ledger::default();
    let mut fact = backup("a", GI);
    let before = observe(&mut ledger, &fact, 0);
    fact.uri = Some("s3://new-archive/a.db".into());
    let changes = backup_seen(&ledger, &fact, t(1));
    assert!(
        matches!(&changes[0], Change::Write(new) if new.name != before.name),
        "the new record is written first"
    );
    apply(&mut ledger, changes);
    assert_eq!(usage(&ledger), (GI, GI, 2));
    let old = ledger.get(&before.name).unwrap();
    assert_eq!((old.state, old.reason), (State::Retained, Reason::BackupMoved));
}

#[test]
fn terminating_backup_stays_attributed() {
    // The ledger ignores `deletionTimestamp`.
    let mut ledger = Ledger::default();
    let fact = backup("a", GI);
    let record = observe(&mut ledger, &fact, 0);
    assert_eq!(observe(&mut ledger, &fact, 3600), record);
    assert_eq!(record.state, State::Attributed);
}

#[test]
fn negative_size_is_unknown_and_flagged() {
    let mut ledger = Ledger::default();
    let fact = backup("a", -7);
    assert!(fact.has_negative_size());
    observe(&mut ledger, &fact, 0);
    assert_eq!(usage(&ledger), (0, 0, 1));
    assert_eq!(ledger.usage(NS).unreported(), 1);
    assert!(!backup("b", 0).has_negative_size());
}

#[test]
fn huge_sizes_are_clamped_without_overflow() {
    let mut ledger = Ledger::default();
    for n in 0..2000 {
        observe(&mut ledger, &backup(&format!("b{n}"), i64::MAX), 0);
    }
    assert_eq!(ledger.usage(NS).used_size(), i64::MAX, "saturates");
    assert_eq!(ledger.usage(NS).published_size(), 8 << 50);
    for n in 0..2000 {
        let name = delete(&mut ledger, &backup(&format!("b{n}"), 0), 1).name;
        let WriteOff::Done(change) = write_off(&ledger, &name, "jane", t(2)) else {
            panic!()
        };
        ledger.apply(&change);
    }
    assert_eq!(usage(&ledger), (0, 0, 0), "a saturated total returns to zero");
}

#[test]
fn backup_is_charged_in_any_phase() {
    // The ledger ignores the phase.
    let mut ledger = Ledger::default();
    observe(&mut ledger, &backup("failed", GI), 0);
    assert_eq!(usage(&ledger), (GI, 0, 1));
}

#[test]
fn recreated_namespace_inherits_records() {
    let mut ledger = Ledger::default();
    let fact = backup("a", GI);
    observe(&mut ledger, &fact, 0);
    delete(&mut ledger, &fact, 1);
    assert!(namespace_seen(&ledger, NS, "ns-1").is_empty());
    let changes = namespace_seen(&ledger, NS, "ns-2");
    apply(&mut ledger, changes);
    assert_eq!(usage(&ledger), (0, GI, 1));
    assert_eq!(record_of(&ledger, &fact).namespace_uid.as_deref(), Some("ns-2"));
    assert!(namespace_seen(&ledger, NS, "ns-2").is_empty());
}

#[test]
fn the_same_key_in_two_namespaces_is_charged_in_both_and_flagged() {
    let mut ledger = Ledger::default();
    let first = backup("a", GI);
    let mut two = first.clone();
    two.namespace = "tenant-beta".into();
    two.uid = "uid-two".into();
    observe(&mut ledger, &first, 0);
    assert!(!record_of(&ledger, &first).shared_across_namespaces);
    observe(&mut ledger, &two, 1);
    assert!(
        record_of(&ledger, &first).shared_across_namespaces
            && record_of(&ledger, &two).shared_across_namespaces
    );
    assert_eq!(ledger.usage("tenant-beta").used_size(), GI);
    assert_eq!((usage(&ledger), ledger.usage(NS).shared()), ((GI, 0, 1), 1));
    assert!(backup_seen(&ledger, &two, t(2)).is_empty(), "reported only once");
}

#[test]
fn new_backup_of_released_artifact_is_charged_its_own_size() {
    let mut ledger = Ledger::default();
    let mut fact = backup("k", GI);
    fact.capabilities = capabilities("Velero");
    observe(&mut ledger, &fact, 0);
    let name = delete(&mut ledger, &fact, 1).name;
    ledger.apply(&report(&ledger, &name, DELETED, 2).unwrap());
    let mut second = fact.clone();
    second.uid = "uid-second".into();
    second.created_at = t(2);
    second.size_bytes = Some(MI);
    observe(&mut ledger, &second, 3);
    assert_eq!(
        usage(&ledger),
        (MI, 0, 1),
        "the released size is not charged again"
    );
}

#[test]
fn released_record_is_kept_for_a_week_and_while_referenced() {
    let mut ledger = Ledger::default();
    let mut fact = backup("k", GI);
    fact.capabilities = capabilities("Velero");
    observe(&mut ledger, &fact, 0);
    let name = delete(&mut ledger, &fact, 1).name;
    ledger.apply(&report(&ledger, &name, DELETED, 2).unwrap());
    let week = 7 * 86_400;
    assert!(overdue(&ledger, &record_of(&ledger, &fact), t(1 + week)).is_empty());
    assert!(matches!(
        overdue(&ledger, &record_of(&ledger, &fact), t(2 + week))[..],
        [Change::Remove { .. }]
    ));
    let mut referenced = record_of(&ledger, &fact);
    referenced.backups = holdfast_quota_core::Record {
        ..observe(&mut Ledger::default(), &fact, 0)
    }
    .backups;
    assert!(overdue(&ledger, &referenced, t(2 + week)).is_empty());
}

#[test]
fn record_from_newer_version_is_charged_and_not_modified() {
    let mut ledger = Ledger::default();
    let fact = backup("a", GI);
    let mut record = observe(&mut ledger, &fact, 0);
    record.state = State::Unknown;
    record.reason = Reason::WrittenByNewerVersion;
    ledger = Ledger::of([record.clone()]);
    assert_eq!(ledger.usage(NS).used_size(), GI);
    let mut moved = fact.clone();
    moved.uri = None;
    assert!(backup_seen(&ledger, &fact, t(1)).is_empty());
    assert!(
        backup_seen(&ledger, &moved, t(1))
            .iter()
            .all(|change| change.name() != record.name)
    );
    assert!(backup_deleted(&ledger, &fact.uid, t(1)).is_empty());
    assert!(namespace_seen(&ledger, NS, "ns-9").is_empty());
    assert_eq!(report(&ledger, &record.name, DELETED, 1), None);
    assert!(overdue(&ledger, &record, t(1 << 30)).is_empty());
}
