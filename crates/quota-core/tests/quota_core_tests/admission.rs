//! Tests quota admission decisions for BackupJobs and their rejection messages.

use crate::support::*;
use holdfast_quota_core::admission::RejectReason;
use holdfast_quota_core::admission::*;
use holdfast_quota_core::ledger::Estimate;
use holdfast_quota_core::reservations::{Reservation, Reservations};
use holdfast_quota_core::runs::{JobStart, job_deleted, run_seen};
use holdfast_quota_core::transitions::backup_seen;
use holdfast_quota_core::{Ledger, Usage};
use std::time::Duration;

fn request() -> Request {
    Request {
        namespace: NS.into(),
        uid: "new".into(),
        application: app("billing"),
        class: String::new(),
        name_exists: NameExists::Unobserved,
        operation: Operation::Create,
        dry_run: false,
    }
}

fn quota(name: &str, size: Option<&str>, count: Option<&str>) -> Quota {
    let mut quota = Quota {
        name: name.into(),
        ..Quota::default()
    };
    for (key, value) in [(DIMENSIONS.size, size), (DIMENSIONS.count, count)] {
        if let Some(value) = value {
            quota.hard.insert(key.into(), value.into());
        }
    }
    quota
}

/// Usage of `size` bytes in `count` artifacts.
fn used(size: i64, count: i64) -> Usage {
    let mut ledger = Ledger::default();
    for n in 0..count {
        let bytes = if n == 0 { size } else { 0 };
        observe(&mut ledger, &backup(&format!("b{n}"), bytes), 0);
    }
    ledger.usage(NS)
}

fn running(count: usize, estimate: Estimate) -> Vec<InFlight> {
    (0..count)
        .map(|n| InFlight {
            namespace: NS.into(),
            uid: format!("run-{n}"),
            application: app(&format!("other-{n}")),
            estimate,
            deleted_job: None,
        })
        .collect()
}

fn decide_with(quotas: &[Quota], usage: Usage, in_flight: &[InFlight]) -> Decision {
    decide(
        DIMENSIONS,
        &request(),
        quotas,
        &LedgerState::Current(usage),
        in_flight,
    )
}

fn rejection(decision: &Decision) -> Option<RejectReason> {
    match decision {
        Decision::Reject { reason, .. } => Some(*reason),
        Decision::Admit(_) | Decision::AlreadyExists => None,
    }
}

fn message(decision: &Decision) -> &str {
    match decision {
        Decision::Reject { message, .. } => message,
        Decision::Admit(_) | Decision::AlreadyExists => panic!("{decision:?}"),
    }
}

/// Size limit, used size, count limit, used count, running backups, and the exceeded keys.
type Row = (
    Option<&'static str>,
    i64,
    Option<&'static str>,
    i64,
    usize,
    Option<&'static str>,
);

#[test]
fn decision_table() {
    let allow = None;
    let size = "backups.cozystack.io/size";
    let count = "backups.cozystack.io/count";
    let both = "backups.cozystack.io/count=1,backups.cozystack.io/size=unknown";
    let rows: &[Row] = &[
        (None, 50 * GI, None, 50, 7, allow),
        (Some("10Gi"), 9 * GI, None, 1, 0, allow),
        (Some("10Gi"), 10 * GI, None, 1, 0, Some(size)),
        (Some("10Gi"), 12 * GI, None, 1, 0, Some(size)),
        (Some("0"), 0, None, 0, 0, Some(size)),
        (None, 0, Some("5"), 4, 0, allow),
        (None, 0, Some("5"), 4, 1, Some(count)),
        (None, 0, Some("0"), 0, 0, Some(count)),
        (Some("10Gi"), GI, Some("5"), 5, 0, Some(count)),
        (Some("10Gi"), 10 * GI, Some("5"), 5, 0, Some(both)),
    ];
    for (hard_size, used_size, hard_count, used_count, in_flight, rejected) in rows {
        let quota = quota("tenant-quota", *hard_size, *hard_count);
        let decision = decide_with(
            &[quota],
            used(*used_size, *used_count),
            &running(*in_flight, Estimate::OfNamespace(0)),
        );
        let row = format!("{hard_size:?} {used_size} {hard_count:?} {used_count} {in_flight}: {decision:?}");
        match rejected {
            None => assert!(matches!(decision, Decision::Admit(_)), "{row}"),
            Some(keys) => {
                let text = message(&decision);
                let requested = text
                    .split("requested: ")
                    .nth(1)
                    .unwrap()
                    .split(", used")
                    .next()
                    .unwrap();
                let wanted = match *keys {
                    key if key == size => format!("{size}=unknown"),
                    key if key == count => format!("{count}=1"),
                    both => both.to_owned(),
                };
                assert_eq!(requested, wanted, "{row}");
            }
        }
    }
}

/// Admission uses the ledger, not `status.used`.
#[test]
fn unknown_usage_rejects_only_limited_namespaces() {
    let limited = quota("tenant-quota", Some("10Gi"), None);
    for (ledger_state, reason) in [
        (LedgerState::LedgerNotSynced, RejectReason::LedgerNotSynced),
        (LedgerState::Stale, RejectReason::LedgerStale),
        (LedgerState::LeaderChanged, RejectReason::LeaderChanged),
    ] {
        let decision = decide(
            DIMENSIONS,
            &request(),
            std::slice::from_ref(&limited),
            &ledger_state,
            &[],
        );
        assert_eq!(rejection(&decision), Some(reason));
        let text = message(&decision);
        assert!(
            text.starts_with(
                "status unknown for quota: tenant-quota, resources: backups.cozystack.io/size: "
            ),
            "{text}"
        );
        assert!(text.contains("try again"), "{text}");
        let free = decide(DIMENSIONS, &request(), &[], &ledger_state, &[]);
        assert_eq!(free, Decision::Admit(AdmitReason::NoLimit));
    }
}

#[test]
fn message_names_exceeded_quota() {
    let quotas = [quota("a", Some("10Gi"), None), quota("b", Some("4Gi"), None)];
    let decision = decide_with(&quotas, used(5 * GI, 1), &[]);
    assert_eq!(
        message(&decision),
        "exceeded quota: b, requested: backups.cozystack.io/size=unknown, used: backups.cozystack.io/size=5Gi, \
         limited: backups.cozystack.io/size=4Gi"
    );
}

#[test]
fn scoped_quota_is_ignored() {
    let mut scoped = quota("besteffort-only", Some("0"), Some("0"));
    scoped.scoped = true;
    assert_eq!(
        decide_with(&[scoped], used(GI, 1), &[]),
        Decision::Admit(AdmitReason::NoLimit)
    );
}

#[test]
fn message_shows_running_backups() {
    let decision = decide_with(
        &[quota("q", None, Some("5"))],
        used(0, 4),
        &running(1, Estimate::None),
    );
    assert_eq!(
        message(&decision),
        "exceeded quota: q, requested: backups.cozystack.io/count=1, used: backups.cozystack.io/count=4 (+1 running), \
         limited: backups.cozystack.io/count=5"
    );
}

#[test]
fn running_backups_are_estimated_but_new_job_is_not() {
    let limit = [quota("q", Some("10Gi"), None)];
    let running_job = |gi: i64| running(1, Estimate::OfApplication(gi * GI));
    assert!(matches!(
        decide_with(&limit, used(7 * GI, 1), &running_job(2)),
        Decision::Admit(_)
    ));
    let decision = decide_with(&limit, used(7 * GI, 1), &running_job(3));
    let text = message(&decision);
    assert!(
        text.contains("7Gi (+3Gi estimated for 1 running)"),
        "the message marks the estimate: {text}"
    );
    assert!(
        matches!(decide_with(&limit, used(9 * GI, 1), &[]), Decision::Admit(_)),
        "the last admitted job may overshoot"
    );
    let huge = running(3, Estimate::OfNamespace(i64::MAX));
    assert!(
        matches!(decide_with(&limit, used(0, 0), &huge), Decision::Reject { .. }),
        "saturates"
    );
}

#[test]
fn rejection_names_a_deleted_job_and_when_it_stops_counting() {
    let mut ledger = Ledger::default();
    let mut fact = run("stuck", "Etcd");
    fact.application = request().application;
    apply(&mut ledger, run_seen(&Ledger::default(), &fact, t(0)));
    ledger.apply(&job_deleted(&ledger, &fact.job.uid, JobStart::Unknown, t(1)).unwrap());
    let runs = in_flight(&ledger, &Reservations::default(), NS);
    let decision = decide_with(&[quota("q", Some("10Gi"), None)], used(0, 0), &runs);
    let until = format!("after {:.0}", t(0) + jiff::SignedDuration::from_mins(20));
    for part in [
        "BackupJob stuck was deleted",
        "etcdsnapshots.etcd-operator",
        &until,
    ] {
        assert!(message(&decision).contains(part), "{decision:?}");
    }
}

#[test]
fn unknown_size_allows_one_run_per_application() {
    let limit = [quota("q", Some("10Gi"), None)];
    let mut same = running(1, Estimate::None);
    let other = decide_with(&limit, used(0, 0), &same);
    assert_eq!(
        other,
        Decision::Admit(AdmitReason::WithinLimit),
        "another application"
    );
    same[0].application = app("billing");
    let decision = decide_with(&limit, used(0, 0), &same);
    assert_eq!(rejection(&decision), Some(RejectReason::SizeUnknown));
    assert!(message(&decision).contains("quota: q") && message(&decision).contains("billing"));
    let counted = decide_with(&[quota("q", None, Some("9"))], used(0, 0), &same);
    assert_eq!(
        counted,
        Decision::Admit(AdmitReason::WithinLimit),
        "the rule applies only to size limits"
    );
    same[0].estimate = Estimate::OfNamespace(1);
    assert_eq!(
        decide_with(&limit, used(0, 0), &same),
        Decision::Admit(AdmitReason::WithinLimit)
    );
}

#[test]
fn existing_name_returns_409_without_reserving() {
    let mut request = request();
    request.name_exists = NameExists::Yes;
    for hard in ["0", "5"] {
        let quotas = [quota("q", None, Some(hard))];
        let decision = decide(
            DIMENSIONS,
            &request,
            &quotas,
            &LedgerState::Current(used(0, 0)),
            &[],
        );
        assert_eq!(decision, Decision::AlreadyExists, "{hard}");
        assert!(!decision.reserves(&request));
    }
}

#[test]
fn dry_run_reserves_nothing() {
    let mut request = request();
    let room = [quota("q", None, Some("1"))];
    for dry_run in [true, false] {
        request.dry_run = dry_run;
        let decision = decide(
            DIMENSIONS,
            &request,
            &room,
            &LedgerState::Current(used(0, 0)),
            &[],
        );
        assert_eq!(decision, Decision::Admit(AdmitReason::WithinLimit));
        assert_eq!(decision.reserves(&request), !dry_run);
        let full = decide(
            DIMENSIONS,
            &request,
            &room,
            &LedgerState::Current(used(0, 1)),
            &[],
        );
        assert!(matches!(full, Decision::Reject { .. }));
    }
}

#[test]
fn parallel_creates_for_one_slot_admit_exactly_one() {
    let quotas = [quota("q", None, Some("5"))];
    let mut ledger = Ledger::default();
    let mut reservations = Reservations::default();
    for n in 0..4 {
        observe(&mut ledger, &backup(&format!("b{n}"), 0), 0);
    }
    let mut admitted = 0;
    for n in 0..5 {
        let request = Request {
            uid: format!("new-{n}"),
            ..request()
        };
        let in_flight = in_flight(&ledger, &reservations, NS);
        let decision = decide(
            DIMENSIONS,
            &request,
            &quotas,
            &LedgerState::Current(ledger.usage(NS)),
            &in_flight,
        );
        if decision.reserves(&request) {
            admitted += 1;
            reservations.reserve(Reservation {
                uid: request.uid,
                namespace: NS.into(),
                application: request.application,
                at: Duration::ZERO,
            });
        }
    }
    assert_eq!(admitted, 1);
}

#[test]
fn application_change_does_not_count_job_twice() {
    let quotas = [quota("q", Some("10Gi"), Some("2"))];
    let mut unestimated = running(1, Estimate::None);
    unestimated[0].uid = "new".into();
    let mut request = request();
    request.operation = Operation::ChangeApplication;
    request.name_exists = NameExists::Yes;
    let at = |usage: Usage| {
        decide(
            DIMENSIONS,
            &request,
            &quotas,
            &LedgerState::Current(usage),
            &unestimated,
        )
    };
    assert_eq!(at(used(GI, 1)), Decision::Admit(AdmitReason::WithinLimit));
    assert!(matches!(at(used(10 * GI, 1)), Decision::Reject { .. }));
    assert!(
        !at(used(GI, 1)).reserves(&request),
        "quota was already reserved at creation"
    );
}

#[test]
fn new_quota_below_usage_rejects_next_request() {
    assert_eq!(
        decide_with(&[], used(5 * GI, 5), &[]),
        Decision::Admit(AdmitReason::NoLimit)
    );
    assert!(matches!(
        decide_with(&[quota("q", Some("1Gi"), None)], used(5 * GI, 5), &[]),
        Decision::Reject { .. }
    ));
}

#[test]
fn message_names_first_quota_alphabetically() {
    let quotas = [
        quota("z", None, Some("1")),
        quota("a", None, Some("2")),
        quota("m", None, Some("1")),
    ];
    let usage = used(0, 1);
    let first = decide_with(&quotas, usage, &running(1, Estimate::None));
    assert!(message(&first).starts_with("exceeded quota: a, "));
    let mut reversed = quotas.clone();
    reversed.reverse();
    assert_eq!(decide_with(&reversed, usage, &running(1, Estimate::None)), first);
}

#[test]
fn decision_is_independent_of_user() {
    // A request has no user field, so system:masters is not exempt.
    let decision = decide_with(&[quota("q", None, Some("0"))], used(0, 0), &[]);
    assert_eq!(rejection(&decision), Some(RejectReason::ExceededQuota));
}

#[test]
fn reservation_of_uncreated_job_expires_after_90_seconds() {
    let mut reservations = Reservations::default();
    reservations.reserve(Reservation {
        uid: "x".into(),
        namespace: NS.into(),
        application: app("a"),
        at: Duration::from_secs(10),
    });
    assert!(
        reservations
            .expire(Duration::from_secs(99), Some(Duration::from_secs(99)))
            .is_empty()
    );
    assert_eq!(in_flight(&Ledger::default(), &reservations, NS).len(), 1);
    assert!(in_flight(&Ledger::default(), &reservations, "other").is_empty());
    assert_eq!(
        reservations
            .expire(Duration::from_secs(100), Some(Duration::from_secs(100)))
            .len(),
        1
    );
    assert!(reservations.is_empty());
}

#[test]
fn run_is_counted_once_from_reservation_to_backup() {
    let mut ledger = Ledger::default();
    let mut reservations = Reservations::default();
    let fact = run("r", "Etcd");
    reservations.reserve(Reservation {
        uid: fact.job.uid.clone(),
        namespace: NS.into(),
        application: fact.application.clone(),
        at: Duration::ZERO,
    });
    apply(&mut ledger, run_seen(&Ledger::default(), &fact, t(0)));
    assert_eq!(in_flight(&ledger, &reservations, NS).len(), 1);
    assert!(reservations.release(&fact.job.uid) && !reservations.release(&fact.job.uid));
    assert_eq!(in_flight(&ledger, &reservations, NS).len(), 1);
    // The Backup's record is written, the run's not yet removed.
    let changes = backup_seen(&ledger, &backup("r", GI), t(1));
    ledger.apply(&changes[0]);
    assert_eq!(ledger.usage(NS).in_flight(), 1);
    assert!(in_flight(&ledger, &reservations, NS).is_empty());
}

#[test]
fn invalid_limit_rejects_and_is_quoted() {
    let decision = decide_with(&[quota("q", None, Some("many"))], used(0, 0), &[]);
    assert_eq!(rejection(&decision), Some(RejectReason::LimitUnreadable));
    assert!(message(&decision).contains("\"many\""));
}

#[test]
fn estimate_prefers_application_size_over_namespace_maximum() {
    let mut ledger = Ledger::default();
    assert_eq!(ledger.estimate(NS, &app("control")), Estimate::None);
    observe(&mut ledger, &backup("old", 9 * GI), 0);
    observe(&mut ledger, &backup("new", 2 * GI), 50);
    observe(&mut ledger, &backup("unsized", 0), 60);
    assert_eq!(
        ledger.estimate(NS, &app("control")),
        Estimate::OfApplication(2 * GI)
    );
    assert_eq!(ledger.estimate(NS, &app("other")), Estimate::OfNamespace(9 * GI));
    assert_eq!(ledger.estimate("elsewhere", &app("control")), Estimate::None);
}

#[test]
fn limits_alias_is_enforced_next_to_plain_key_and_requests_key_is_not() {
    for (key, limit) in [(DIMENSIONS.count, "1"), (DIMENSIONS.size, "1Gi")] {
        let mut quotas = [quota("tenant-quota", Some("10Gi"), Some("10"))];
        quotas[0].hard.insert(format!("requests.{key}"), limit.into());
        assert_eq!(decide_with(&quotas, used(GI, 1), &[]).reason(), "WithinLimit");
        quotas[0].hard.insert(format!("limits.{key}"), limit.into());
        assert_eq!(decide_with(&quotas, used(0, 0), &[]).reason(), "WithinLimit");
        let decision = decide_with(&quotas, used(GI, 1), &[]);
        assert!(
            message(&decision).ends_with(&format!("limited: limits.{key}={limit}")),
            "{decision:?}"
        );
    }
}
