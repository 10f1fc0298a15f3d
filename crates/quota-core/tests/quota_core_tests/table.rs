//! Tests every state of a quota record against every event, and that usage drops only with evidence or a
//! write-off.

use crate::support::*;
use holdfast_quota_core::Ledger;
use holdfast_quota_core::driver::{DriverFacts, DriverObject, Request};
use holdfast_quota_core::record::{Reason, Record, State};
use holdfast_quota_core::transitions::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    ReferencedByBackup,
    AnotherBackupSeen,
    LastBackupDeleted,
    LastBackupMoved,
    Evidence(Request, DriverObject),
    WriteOff,
    NamespaceRecreated,
    WeekPassed,
}

const EVENTS: &[Event] = &[
    Event::ReferencedByBackup,
    Event::AnotherBackupSeen,
    Event::LastBackupDeleted,
    Event::LastBackupMoved,
    Event::Evidence(Request::None, DriverObject::NeverSeen),
    Event::Evidence(Request::None, DriverObject::Exists),
    Event::Evidence(Request::None, DriverObject::Gone),
    Event::Evidence(Request::Pending, DriverObject::NeverSeen),
    Event::Evidence(Request::Pending, DriverObject::Exists),
    Event::Evidence(Request::Pending, DriverObject::Gone),
    Event::Evidence(Request::Failed, DriverObject::NeverSeen),
    Event::Evidence(Request::Failed, DriverObject::Exists),
    Event::Evidence(Request::Failed, DriverObject::Gone),
    Event::Evidence(Request::Succeeded, DriverObject::NeverSeen),
    Event::Evidence(Request::Succeeded, DriverObject::Exists),
    Event::Evidence(Request::Succeeded, DriverObject::Gone),
    Event::WriteOff,
    Event::NamespaceRecreated,
    Event::WeekPassed,
];

/// A record in the given state, optionally referenced by a Backup.
fn record(state: State, reason: Reason, deletion: bool, referred: bool) -> (Record, BackupFact) {
    let mut fact = backup("a", GI);
    fact.capabilities.deletes_data = deletion;
    let mut record = observe(&mut Ledger::default(), &fact, 0);
    record.state = state;
    record.reason = reason;
    record.times.released_at = Some(t(5));
    record.times.deleted_at = Some(t(4));
    if !referred {
        record.backups.clear();
    }
    (record, fact)
}

fn after(record: &Record, fact: &BackupFact, event: Event) -> Option<Record> {
    let mut ledger = Ledger::of([record.clone()]);
    let changes = match event {
        Event::ReferencedByBackup => backup_seen(&ledger, fact, t(10)),
        Event::AnotherBackupSeen => {
            let mut other = fact.clone();
            other.uid = "uid-other".into();
            other.created_at = t(9);
            backup_seen(&ledger, &other, t(10))
        }
        Event::LastBackupMoved => {
            let mut moved = fact.clone();
            moved.uri = Some("s3://elsewhere/x".into());
            let changes = backup_seen(&ledger, &moved, t(10));
            changes
                .into_iter()
                .filter(|change| change.name() == record.name)
                .collect()
        }
        Event::LastBackupDeleted => backup_deleted(&ledger, &fact.uid, t(10)),
        Event::Evidence(request, driver_object) => report(
            &ledger,
            &record.name,
            DriverFacts {
                request,
                driver_object,
            },
            10,
        )
        .into_iter()
        .collect::<Vec<_>>(),
        Event::WriteOff => match write_off(&ledger, &record.name, "jane", t(10)) {
            WriteOff::Done(change) => vec![change],
            WriteOff::Already(_) | WriteOff::Rejected(_) => Vec::new(),
        },
        Event::NamespaceRecreated => namespace_seen(&ledger, NS, "ns-2"),
        Event::WeekPassed => overdue(&ledger, record, t(8 * 86_400)),
    };
    for change in &changes {
        ledger.apply(change);
    }
    ledger.get(&record.name).cloned()
}

/// An independent specification of the expected state.
fn expected(state: State, reason: Reason, deletion: bool, referred: bool, event: Event) -> Option<State> {
    use State::*;
    let requested = state == PendingPurge
        || (state == Retained && [Reason::PurgeFailed, Reason::PurgeUnconfirmed].contains(&reason));
    Some(match event {
        _ if state == Unknown => Unknown,
        Event::ReferencedByBackup if [Released, WrittenOff].contains(&state) && referred => state,
        Event::ReferencedByBackup | Event::AnotherBackupSeen => Attributed,
        Event::LastBackupDeleted if state == Attributed && referred && deletion => PendingPurge,
        Event::LastBackupDeleted | Event::LastBackupMoved if state == Attributed && referred => Retained,
        Event::Evidence(Request::Succeeded, DriverObject::Gone) if state.is_charged() => Released,
        Event::Evidence(Request::Succeeded, DriverObject::NeverSeen)
        | Event::Evidence(Request::Pending, DriverObject::Gone)
            if requested =>
        {
            Released
        }
        Event::Evidence(Request::Failed, _) if requested => Retained,
        Event::WriteOff if [PendingPurge, Retained].contains(&state) => WrittenOff,
        Event::WeekPassed if state == PendingPurge => Retained,
        Event::WeekPassed if state == Released && !referred => return None,
        Event::LastBackupDeleted
        | Event::LastBackupMoved
        | Event::Evidence(..)
        | Event::WriteOff
        | Event::NamespaceRecreated
        | Event::WeekPassed => state,
    })
}

#[test]
fn all_transitions_match_design_and_lower_usage_only_with_evidence() {
    let states = [
        (State::Attributed, Reason::ReferencedByBackup),
        (State::PendingPurge, Reason::DeletionRequested),
        (State::Retained, Reason::RetainedByDriver),
        (State::Retained, Reason::PurgeFailed),
        (State::Retained, Reason::PurgeUnconfirmed),
        (State::Released, Reason::SnapshotDeleted),
        (State::Released, Reason::NoLongerListed),
        (State::WrittenOff, Reason::WrittenOff),
        (State::Unknown, Reason::WrittenByNewerVersion),
    ];
    let mut rows = 0;
    for (state, reason) in states {
        for deletion in &[true, false] {
            for referred in [true, false] {
                for event in EVENTS {
                    let (before, fact) = record(state, reason, *deletion, referred);
                    let now = after(&before, &fact, *event);
                    let row = format!("{state:?}/{reason:?} {deletion:?} referred={referred} {event:?}");
                    let wanted = expected(state, reason, *deletion, referred, *event);
                    assert_eq!(now.as_ref().map(|record| record.state), wanted, "{row}");
                    let charged = |record: Option<&Record>| {
                        record
                            .filter(|record| record.state.is_charged())
                            .map_or(0, |record| record.size.bytes.unwrap())
                    };
                    if charged(now.as_ref()) < charged(Some(&before)) {
                        let proof = matches!(event, Event::Evidence(..) | Event::WriteOff);
                        assert!(proof, "{row}: lowered without proof");
                    }
                    if let Some(now) = now {
                        // Repeat the event.
                        let again = after(&now, &fact, *event).map(|record| record.state);
                        let fixed_point =
                            expected(now.state, now.reason, *deletion, !now.backups.is_empty(), *event);
                        assert_eq!(again, fixed_point, "{row}, twice");
                    }
                    rows += 1;
                }
            }
        }
    }
    assert_eq!(rows, states.len() * 2 * 2 * EVENTS.len());
}

#[test]
fn every_reason_has_unique_name_and_message() {
    let mut names = std::collections::BTreeSet::new();
    for reason in Reason::ALL {
        assert!(names.insert(reason.as_str()));
        assert!(reason.as_str().bytes().all(|b| b.is_ascii_alphanumeric()));
        assert!(reason.message().len() > 10);
        assert_eq!(Reason::parse(reason.as_str()), Some(*reason));
    }
}
