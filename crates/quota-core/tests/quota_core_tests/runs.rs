//! Tests how running, finished and deleted BackupJobs count against the quota.

use crate::support::*;
use holdfast_quota_core::capability::KNOWN_DRIVERS;
use holdfast_quota_core::driver::RunState;
use holdfast_quota_core::ledger::{Change, Ledger};
use holdfast_quota_core::record::{Reason, RemoveReason, State};
use holdfast_quota_core::runs::*;
use holdfast_quota_core::transitions::{backup_deleted, backup_seen, overdue};

fn seen(ledger: &mut Ledger, fact: &RunFact, at: i64) -> Vec<Change> {
    let changes = run_seen(ledger, fact, t(at));
    apply(ledger, changes)
}

fn removed(changes: &[Change]) -> Vec<RemoveReason> {
    changes
        .iter()
        .filter_map(|change| match change {
            Change::Remove { reason, .. } => Some(*reason),
            Change::Write(_) => None,
        })
        .collect()
}

fn in_flight(ledger: &Ledger) -> i64 {
    ledger.usage(NS).in_flight()
}

#[test]
fn run_is_recorded_by_job_uid_without_adding_usage() {
    let mut ledger = Ledger::default();
    let fact = run("r", "Etcd");
    seen(&mut ledger, &fact, 0);
    assert_eq!(ledger.get("job-r").unwrap().state, State::InFlight);
    assert_eq!((usage(&ledger), in_flight(&ledger)), ((0, 0, 0), 1));
    assert!(
        seen(&mut ledger, &fact, 1).is_empty(),
        "observing the job again changes nothing"
    );
}

#[test]
fn backup_record_is_written_before_run_record_is_removed() {
    let mut ledger = Ledger::default();
    seen(&mut ledger, &run("r", "Etcd"), 0);
    let changes = backup_seen(&ledger, &backup("r", GI), t(1));
    assert!(matches!(changes.first(), Some(Change::Write(_))));
    assert!(matches!(changes.last(), Some(Change::Remove { .. })));
    apply(&mut ledger, changes);
    assert_eq!((usage(&ledger), in_flight(&ledger)), ((GI, 0, 1), 0));
}

#[test]
fn backup_observed_before_job_succeeds_is_charged_once() {
    let mut ledger = Ledger::default();
    let mut fact = run("r", "Etcd");
    seen(&mut ledger, &fact, 0);
    let changes = backup_seen(&ledger, &backup("r", GI), t(1));
    apply(&mut ledger, changes);
    assert!(seen(&mut ledger, &fact, 1).is_empty(), "the job is still Running");
    fact.phase = Phase::Succeeded;
    assert!(seen(&mut ledger, &fact, 2).is_empty());
    assert_eq!((usage(&ledger), in_flight(&ledger)), ((GI, 0, 1), 0));
}

#[test]
fn succeeded_job_counts_until_backup_is_observed() {
    let mut ledger = Ledger::default();
    let mut fact = run("r", "Etcd");
    seen(&mut ledger, &fact, 0);
    fact.phase = Phase::Succeeded;
    assert!(seen(&mut ledger, &fact, 1).is_empty());
    assert_eq!(in_flight(&ledger), 1);
    let changes = backup_seen(&ledger, &backup("r", GI), t(2));
    apply(&mut ledger, changes);
    assert_eq!((usage(&ledger), in_flight(&ledger)), ((GI, 0, 1), 0));
}

#[test]
fn succeeded_run_without_backup_is_retained() {
    let mut ledger = Ledger::default();
    let mut fact = run("r", "Etcd");
    seen(&mut ledger, &fact, 0);
    fact.phase = Phase::Succeeded;
    fact.result = ResultLookup::Absent;
    let changes = seen(&mut ledger, &fact, 1);
    assert_eq!(removed(&changes), [RemoveReason::Replaced]);
    assert!(
        matches!(changes[..], [Change::Write(_), Change::Remove { .. }]),
        "the new record is written before the run is removed"
    );
    assert_eq!(
        (usage(&ledger), in_flight(&ledger), ledger.usage(NS).unreported()),
        ((0, 0, 1), 0, 1)
    );
    let remaining = ledger.records().next().unwrap();
    assert_eq!(
        (remaining.state, remaining.reason),
        (State::Retained, Reason::NoBackupRecorded)
    );
}

#[test]
fn recreated_job_is_counted_despite_older_backup_of_same_name() {
    let mut ledger = Ledger::default();
    apply(
        &mut ledger,
        backup_seen(&Ledger::default(), &backup("r", GI), t(0)),
    );
    let mut again = run("r", "MariaDB");
    again.job.uid = "job-again".into();
    again.job.created_at = Some(t(100));
    again.started_at = Some(t(100));
    seen(&mut ledger, &again, 101);
    assert_eq!((usage(&ledger), in_flight(&ledger)), ((GI, 0, 1), 1));
    again.phase = Phase::Succeeded;
    again.result = ResultLookup::Absent;
    seen(&mut ledger, &again, 102);
    assert_eq!((usage(&ledger), in_flight(&ledger)), ((GI, 0, 2), 0));
}

#[test]
fn job_that_predates_ledger_is_ignored() {
    let mut ledger = Ledger::default();
    let mut fact = run("r", "Etcd");
    fact.phase = Phase::Succeeded;
    fact.result = ResultLookup::Absent;
    assert!(seen(&mut ledger, &fact, 1).is_empty());
}

#[test]
fn deleted_job_counts_until_run_ends() {
    let mut ledger = Ledger::default();
    seen(&mut ledger, &run("r", "Velero"), 0);
    ledger.apply(&job_deleted(&ledger, "job-r", JobStart::Unknown, t(1)).unwrap());
    assert_eq!(in_flight(&ledger), 1);
    assert_eq!(ledger.get("job-r").unwrap().reason, Reason::JobDeleted);
    assert_eq!(
        job_deleted(&ledger, "job-r", JobStart::Unknown, t(2)),
        None,
        "reported only once"
    );
    assert!(overdue(&ledger, ledger.get("job-r").unwrap(), t(86_399)).is_empty());
    let changes = run_finished(&ledger, "job-r", RunEnd::Failed, t(90));
    assert_eq!(removed(&changes), [RemoveReason::DriverReportedFailure]);
    apply(&mut ledger, changes);
    assert_eq!((usage(&ledger), in_flight(&ledger)), ((0, 0, 1), 0));
    assert_eq!(remaining(&ledger), (State::Retained, Reason::FailedRun));
}

fn remaining(ledger: &Ledger) -> (State, Reason) {
    let record = ledger.records().next().unwrap();
    (record.state, record.reason)
}

#[test]
fn run_completed_after_job_deletion_is_retained() {
    let mut ledger = Ledger::default();
    seen(&mut ledger, &run("r", "Velero"), 0);
    ledger.apply(&job_deleted(&ledger, "job-r", JobStart::Unknown, t(1)).unwrap());
    let changes = run_finished(&ledger, "job-r", RunEnd::Completed, t(90));
    assert!(
        matches!(changes[..], [Change::Write(_), Change::Remove { .. }]),
        "the new record is written before the run is removed"
    );
    apply(&mut ledger, changes);
    assert_eq!((usage(&ledger), in_flight(&ledger)), ((0, 0, 1), 0));
    assert_eq!(remaining(&ledger), (State::Retained, Reason::NoBackupRecorded));
    assert!(
        run_finished(&ledger, "job-r", RunEnd::Completed, t(91)).is_empty(),
        "once"
    );
}

#[test]
fn run_completed_after_job_deletion_with_backup_is_charged_once() {
    let mut ledger = Ledger::default();
    seen(&mut ledger, &run("r", "Etcd"), 0);
    ledger.apply(&job_deleted(&ledger, "job-r", JobStart::Unknown, t(1)).unwrap());
    let changes = backup_seen(&ledger, &backup("r", GI), t(2));
    // Simulate a crash between the two writes.
    ledger.apply(&changes[0]);
    let changes = run_finished(&ledger, "job-r", RunEnd::Completed, t(90));
    assert_eq!(removed(&changes), [RemoveReason::Recorded]);
    apply(&mut ledger, changes);
    assert_eq!((usage(&ledger), in_flight(&ledger)), ((GI, 0, 1), 0));
}

#[test]
fn failed_job_with_completed_driver_run_is_retained() {
    let mut ledger = Ledger::default();
    let mut fact = run("r", "Velero");
    seen(&mut ledger, &fact, 0);
    fact.phase = Phase::Failed;
    fact.driver = RunState::Completed;
    let changes = seen(&mut ledger, &fact, 1);
    assert_eq!(removed(&changes), [RemoveReason::Replaced]);
    assert_eq!((usage(&ledger), in_flight(&ledger)), ((0, 0, 1), 0));
    assert_eq!(remaining(&ledger), (State::Retained, Reason::NoBackupRecorded));
    assert!(
        seen(&mut ledger, &fact, 2).is_empty(),
        "observing the job again changes nothing"
    );
}

#[test]
fn deleted_job_is_charged_at_deadline_only_if_started() {
    for (started, job_start, charged) in [
        (Some(t(5)), JobStart::Unknown, 1),
        (None, JobStart::At(t(5)), 1),
        (None, JobStart::Unknown, 0),
    ] {
        let mut ledger = Ledger::default();
        let mut fact = run("r", "Etcd");
        fact.started_at = started;
        seen(&mut ledger, &fact, 5);
        ledger.apply(&job_deleted(&ledger, "job-r", job_start, t(6)).unwrap());
        let record = ledger.get("job-r").unwrap().clone();
        assert!(overdue(&ledger, &record, t(5 + 1199)).is_empty());
        let changes = overdue(&ledger, &record, t(6 + 1200));
        assert_eq!(removed(&changes), [RemoveReason::DeadlinePassed]);
        apply(&mut ledger, changes);
        assert_eq!(
            (usage(&ledger), in_flight(&ledger)),
            ((0, 0, charged), 0),
            "started {started:?}, final {job_start:?}"
        );
    }
}

#[test]
fn new_job_first_observed_as_succeeded_is_charged_without_backup() {
    let mut ledger = Ledger::default();
    let mut fact = run("r", "Etcd");
    fact.phase = Phase::Succeeded;
    fact.result = ResultLookup::AbsentForNewJob;
    seen(&mut ledger, &fact, 1);
    assert_eq!((usage(&ledger), in_flight(&ledger)), ((0, 0, 1), 0));
    assert_eq!(remaining(&ledger), (State::Retained, Reason::NoBackupRecorded));
    assert!(
        seen(&mut ledger, &fact, 2).is_empty(),
        "observing the job again changes nothing"
    );
}

/// The Backup is recorded and deleted before the job is reconciled again.
#[test]
fn run_is_not_charged_again_after_its_backup_is_deleted() {
    for phase in [Phase::Running, Phase::Succeeded] {
        let mut ledger = Ledger::default();
        seen(&mut ledger, &run("r", "Etcd"), 0);
        let created = backup("r", GI);
        let changes = backup_seen(&ledger, &created, t(1));
        apply(&mut ledger, changes);
        let changes = backup_deleted(&ledger, &created.uid, t(2));
        apply(&mut ledger, changes);
        assert_eq!((usage(&ledger), in_flight(&ledger)), ((0, GI, 1), 0));
        let mut fact = run("r", "Etcd");
        fact.phase = phase;
        fact.result = ResultLookup::AbsentForNewJob;
        assert!(seen(&mut ledger, &fact, 3).is_empty(), "{phase:?}");
        assert_eq!((usage(&ledger), in_flight(&ledger)), ((0, GI, 1), 0));
    }
}

#[test]
fn backup_replaces_run_of_deleted_job() {
    let mut ledger = Ledger::default();
    seen(&mut ledger, &run("r", "Etcd"), 0);
    ledger.apply(&job_deleted(&ledger, "job-r", JobStart::Unknown, t(1)).unwrap());
    let changes = backup_seen(&ledger, &backup("r", GI), t(2));
    apply(&mut ledger, changes);
    assert_eq!((usage(&ledger), in_flight(&ledger)), ((GI, 0, 1), 0));
}

#[test]
fn backup_of_recreated_job_does_not_cover_earlier_run_unless_the_driver_resumes_it() {
    for (kind, count) in [("Altinity", 2), ("Job", 2), ("CNPG", 1), ("Velero", 1)] {
        // The operator crashes after this many writes.
        for written in 0..=4 {
            let mut ledger = Ledger::default();
            seen(&mut ledger, &run("r", kind), 0);
            ledger.apply(&job_deleted(&ledger, "job-r", JobStart::At(t(0)), t(1)).unwrap());
            let mut again = run("r", kind);
            again.job.uid = "job-again".into();
            again.job.created_at = Some(t(2));
            seen(&mut ledger, &again, 2);
            let mut fact = backup("r", GI);
            fact.created_at = t(3);
            fact.strategy = strategy(kind);
            fact.capabilities = capabilities(kind);
            let mut changes = backup_seen(&ledger, &fact, t(3));
            changes.truncate(written);
            apply(&mut ledger, changes);
            seen(&mut ledger, &again, 4);
            observe(&mut ledger, &fact, 4);
            assert_eq!(
                (usage(&ledger), in_flight(&ledger)),
                ((GI, 0, count), 0),
                "{kind} {written}"
            );
        }
    }
}

#[test]
fn started_run_is_charged_after_job_deletion_with_every_driver_that_writes_to_a_bucket() {
    for row in KNOWN_DRIVERS {
        let mut ledger = Ledger::default();
        seen(&mut ledger, &run("r", row.kind), 0);
        ledger.apply(&job_deleted(&ledger, "job-r", JobStart::At(t(0)), t(1)).unwrap());
        assert_eq!(in_flight(&ledger), 1, "{}", row.kind);
        let changes = overdue(&ledger, ledger.get("job-r").unwrap(), t(86_400));
        apply(&mut ledger, changes);
        let count = i64::from(row.kind != "Snapshot");
        assert_eq!(usage(&ledger), (0, 0, count), "{}", row.kind);
    }
}

#[test]
fn deleted_job_is_dropped_only_if_it_provably_never_started() {
    for (kind, started_at, start, counted) in [
        (None, None, JobStart::Never, 0),
        (Some("Etcd"), None, JobStart::Never, 0),
        (Some("Etcd"), None, JobStart::Unknown, 1),
        (Some("Etcd"), Some(t(0)), JobStart::Never, 1),
        (Some("TapeLibrary"), None, JobStart::Never, 1),
    ] {
        let mut ledger = Ledger::default();
        let fact = RunFact {
            strategy: kind.map(strategy),
            phase: Phase::None,
            started_at,
            ..run("r", "Etcd")
        };
        seen(&mut ledger, &fact, 0);
        ledger.apply(&job_deleted(&ledger, "job-r", start, t(1)).unwrap());
        assert_eq!(in_flight(&ledger), counted, "{kind:?} {started_at:?} {start:?}");
    }
}

#[test]
fn missed_job_deletion_is_found_by_comparison() {
    let mut ledger = Ledger::default();
    seen(&mut ledger, &run("a", "Etcd"), 0);
    seen(&mut ledger, &run("b", "Etcd"), 0);
    assert_eq!(missing_jobs(&ledger, |uid| uid == "job-a"), ["job-b"]);
}

#[test]
fn unstarted_job_stops_counting_after_a_day() {
    let mut ledger = Ledger::default();
    let mut fact = run("r", "Etcd");
    fact.strategy = None;
    fact.phase = Phase::None;
    fact.started_at = None;
    seen(&mut ledger, &fact, 0);
    let record = ledger.get("job-r").unwrap().clone();
    assert!(overdue(&ledger, &record, t(86_399)).is_empty());
    let changes = overdue(&ledger, &record, t(86_400));
    assert_eq!(removed(&changes), [RemoveReason::BackupJobNotStarted]);
    apply(&mut ledger, changes);
    assert!(
        seen(&mut ledger, &fact, 90_000).is_empty(),
        "the job is not counted again"
    );
    fact.phase = Phase::Running;
    fact.started_at = Some(t(90_000));
    seen(&mut ledger, &fact, 90_001);
    assert_eq!(in_flight(&ledger), 1, "the job counts once it starts");
}

#[test]
fn run_ends_at_driver_deadline_or_after_a_day() {
    for (kind, seconds) in [
        ("CNPG", 86_400),
        ("MariaDB", 1800),
        ("MongoDB", 86_400),
        ("Etcd", 1200),
        ("FoundationDB", 2700),
        ("Velero", 86_400),
        ("Altinity", 86_400),
        ("Job", 86_400),
        ("TapeLibrary", 86_400),
    ] {
        let mut ledger = Ledger::default();
        let mut fact = run("r", kind);
        fact.started_at = Some(t(10));
        seen(&mut ledger, &fact, 20);
        let record = ledger.get("job-r").unwrap();
        assert!(overdue(&ledger, record, t(10 + seconds - 1)).is_empty());
        let changes = overdue(&ledger, record, t(10 + seconds));
        assert_eq!(removed(&changes), [RemoveReason::DeadlinePassed], "{kind}");
        apply(&mut ledger, changes);
        assert_eq!(remaining(&ledger), (State::Retained, Reason::FailedRun), "{kind}");
        observe(&mut ledger, &backup("r", GI), 20 + seconds);
        seen(&mut ledger, &fact, 21 + seconds);
        assert_eq!(
            usage(&ledger),
            (GI, 0, 1),
            "{kind}: a late Backup replaces the charge"
        );
    }
}

#[test]
fn all_combinations_of_job_phase_and_driver_state() {
    use Phase::{Failed, None, Pending, Succeeded, Unknown};
    use RunState::{Completed, Unobserved};
    for phase in [None, Pending, Phase::Running, Succeeded, Failed, Unknown] {
        for driver in [Unobserved, RunState::Running, Completed, RunState::Failed] {
            let mut ledger = Ledger::default();
            let mut fact = run("r", "Velero");
            seen(&mut ledger, &fact, 0);
            fact.phase = phase;
            fact.driver = driver;
            let ends = removed(&seen(&mut ledger, &fact, 1));
            let wanted: &[RemoveReason] = match (phase, driver) {
                (Succeeded, _) => &[],
                (_, Completed) => &[RemoveReason::Replaced],
                (_, RunState::Failed) => &[RemoveReason::DriverReportedFailure],
                (Failed, Unobserved) => &[RemoveReason::RunFailed],
                (Failed, RunState::Running) => &[],
                (None | Pending | Phase::Running | Unknown, Unobserved | RunState::Running) => &[],
            };
            assert_eq!(ends, wanted, "{phase:?} {driver:?}");
            let charged = i64::from(!wanted.is_empty());
            assert_eq!(usage(&ledger).2, charged, "{phase:?} {driver:?}");
        }
    }
}

#[test]
fn application_change_updates_run_record() {
    let mut ledger = Ledger::default();
    let mut fact = run("r", "Etcd");
    seen(&mut ledger, &fact, 0);
    fact.application = app("other");
    seen(&mut ledger, &fact, 1);
    assert_eq!(*ledger.get("job-r").unwrap().application, app("other"));
}
