//! Tests the scheduling, blocking conditions and ownership of repository maintenance.
use holdfast_core::periodic::maintenance::ReasonClass;
use holdfast_core::periodic::maintenance::lease::{Found, Lease, Takeover, lease};
use holdfast_core::periodic::maintenance::{
    Choice, DeletionQueue, Effort, Facts, MaintenanceReason, Plan, Repository, Request, Track, decide,
};
use holdfast_core::schedule::Timetable;
use jiff::{SignedDuration, Timestamp};

fn t(text: &str) -> Timestamp {
    text.parse().unwrap()
}

fn track(cron: &str) -> Track {
    Track {
        timetable: Timetable::new(cron, None, SignedDuration::ZERO, "uid").unwrap(),
        pinned: None,
        last: None,
        changed: false,
        next_attempt_at: None,
    }
}

/// Hourly quick runs and daily full runs at 03:00, both scheduled for their next time after midnight.
fn facts() -> Facts {
    let mut facts = Facts {
        created_at: t("2026-11-29T12:30:00Z"),
        quick: track("0 * * * *"),
        full: track("0 3 * * *"),
        request: None,
        repository: Repository::Usable,
        another: false,
        queue: DeletionQueue::default(),
        quick_frees: false,
    };
    facts.quick.pinned = Some(t("2026-11-30T01:00:00Z"));
    facts.full.pinned = Some(t("2026-11-30T03:00:00Z"));
    facts
}

fn at(facts: &Facts, now: &str) -> Plan {
    decide(facts, t(now)).unwrap()
}

fn run(effort: Effort, slot: &str) -> Option<Choice> {
    Some(Choice {
        effort,
        slot: t(slot),
        requested: false,
    })
}

type Change = fn(&mut DeletionQueue);

#[test]
fn new_maintenance_waits_for_first_slot() {
    let mut new = facts();
    (new.quick.pinned, new.full.pinned) = (None, None);
    let plan = at(&new, "2026-11-30T00:10:00Z");
    assert_eq!((plan.run, plan.wait), (None, None));
    assert_eq!(plan.quick, t("2026-11-30T01:00:00Z"));
    assert_eq!(plan.full, t("2026-11-30T03:00:00Z"));
    assert_eq!(plan.wake_at, Some(plan.quick));
}

#[test]
fn missed_runs_are_made_up_once() {
    let facts = facts();
    let mut late = facts.clone();
    late.full.pinned = Some(t("2026-12-30T03:00:00Z"));
    let plan = at(&late, "2026-12-20T00:30:00Z");
    assert_eq!(plan.run, run(Effort::Quick, "2026-11-30T01:00:00Z"));
    assert_eq!(
        plan.quick,
        t("2026-11-30T01:00:00Z"),
        "the slot stays until it is handled"
    );
    late.quick.last = Some(t("2026-11-30T01:00:00Z"));
    let plan = at(&late, "2026-12-20T00:31:00Z");
    assert_eq!(
        (plan.run, plan.quick),
        (None, t("2026-12-20T01:00:00Z")),
        "no second catch-up run"
    );
}

#[test]
fn priority_is_manual_then_full_then_quick() {
    let mut facts = facts();
    let now = "2026-11-30T03:00:01Z";
    assert_eq!(at(&facts, now).run, run(Effort::Full, "2026-11-30T03:00:00Z"));
    facts.request = Some(Request {
        effort: Effort::Quick,
        at: t("2026-11-30T02:59:00Z"),
    });
    let requested = at(&facts, now).run.unwrap();
    assert!(requested.requested);
    assert_eq!(
        (requested.effort, requested.slot),
        (Effort::Quick, t("2026-11-30T02:59:00Z"))
    );
}

#[test]
fn failed_run_backs_off_without_blocking_other_mode() {
    let mut facts = facts();
    facts.full.next_attempt_at = Some(t("2026-11-30T03:30:00Z"));
    let plan = at(&facts, "2026-11-30T03:10:00Z");
    assert_eq!(plan.run, run(Effort::Quick, "2026-11-30T01:00:00Z"));
    facts.quick.last = facts.quick.pinned;
    let plan = at(&facts, "2026-11-30T03:10:00Z");
    assert_eq!(
        (plan.run, plan.wait),
        (None, Some(MaintenanceReason::MaintenanceFailed))
    );
    assert_eq!(plan.wake_at, Some(t("2026-11-30T03:30:00Z")));
    let plan = at(&facts, "2026-11-30T03:30:00Z");
    assert_eq!(plan.run, run(Effort::Full, "2026-11-30T03:00:00Z"));
    // A retry time from a wrong clock is ignored.
    facts.full.next_attempt_at = Some(t("2027-11-30T03:30:00Z"));
    assert!(at(&facts, "2026-11-30T03:10:00Z").run.is_some());
}

#[test]
fn only_space_reclaiming_runs_wait_for_unresolved_deletions() {
    let blockers: [(Change, MaintenanceReason); 3] = [
        (|l| l.paused = true, MaintenanceReason::DeletionsPaused),
        (|l| l.held = true, MaintenanceReason::MassDeletionHeld),
        (
            |l| l.recheck_at = Some(t("2026-11-30T03:15:00Z")),
            MaintenanceReason::VerificationScanDue,
        ),
    ];
    let now = "2026-11-30T03:00:01Z";
    for (block, reason) in blockers {
        let mut facts = facts();
        block(&mut facts.queue);
        let plan = at(&facts, now);
        assert_eq!(plan.wait, Some(reason));
        assert_eq!(plan.run, run(Effort::Quick, "2026-11-30T01:00:00Z"), "{reason:?}");
        facts.quick_frees = true;
        let plan = at(&facts, now);
        assert_eq!((plan.run, plan.wait), (None, Some(reason)));
        facts.request = Some(Request {
            effort: Effort::Full,
            at: t(now),
        });
        assert_eq!(at(&facts, now).run, None, "manual runs wait too");
    }
}

#[test]
fn distant_verification_scan_does_not_block() {
    let mut facts = facts();
    facts.queue.recheck_at = Some(t("2026-11-30T20:00:00Z"));
    let plan = at(&facts, "2026-11-30T03:00:01Z");
    assert_eq!(
        (plan.run.map(|r| r.effort), plan.wait),
        (Some(Effort::Full), None)
    );
}

#[test]
fn maintenance_never_overlaps_delete_job_or_other_run() {
    let others: [(Change, MaintenanceReason); 2] = [
        (|l| l.deleting = true, MaintenanceReason::DeletionsRunning),
        (
            |l| l.other_running = true,
            MaintenanceReason::OtherMaintenanceRunning,
        ),
    ];
    for (other, reason) in others {
        let mut facts = facts();
        other(&mut facts.queue);
        let plan = at(&facts, "2026-11-30T03:00:01Z");
        assert_eq!((plan.run, plan.wait), (None, Some(reason)));
    }
}

#[test]
fn unusable_repository_or_duplicate_blocks_all_runs() {
    let mut facts = facts();
    facts.repository = Repository::Unusable(MaintenanceReason::BackendUnreachable);
    facts.another = true;
    let plan = at(&facts, "2026-11-30T00:10:00Z");
    assert_eq!(
        (plan.run, plan.wait),
        (None, Some(MaintenanceReason::BackendUnreachable))
    );
    facts.repository = Repository::Usable;
    let plan = at(&facts, "2026-11-30T03:10:00Z");
    assert_eq!(
        (plan.run, plan.wait),
        (None, Some(MaintenanceReason::DuplicateMaintenance))
    );
}

#[test]
fn an_edited_schedule_begins_with_its_next_slot() {
    let mut facts = facts();
    facts.quick.changed = true;
    let plan = at(&facts, "2026-11-30T02:10:00Z");
    assert_eq!((plan.run, plan.quick), (None, t("2026-11-30T03:00:00Z")));
}

#[test]
fn only_force_replaces_owner() {
    use Takeover::{Force, Never, Prompt};
    for takeover in [Never, Prompt, Force] {
        assert_eq!(lease(Found::Unsupported, "we", takeover), Lease::Owned);
        assert_eq!(lease(Found::Unowned, "we", takeover), Lease::Claim);
        assert_eq!(lease(Found::Owner("we"), "we", takeover), Lease::Owned);
        let expected = match takeover {
            Force => Lease::Claim,
            Never | Prompt => Lease::Yield,
        };
        assert_eq!(lease(Found::Owner("they"), "we", takeover), expected);
    }
}

#[test]
fn only_a_required_takeover_stalls_skipped_maintenance() {
    assert_eq!(MaintenanceReason::MaintainedElsewhere.class(), ReasonClass::Ready);
    assert_eq!(MaintenanceReason::TakeoverRequired.class(), ReasonClass::Stalled);
}
