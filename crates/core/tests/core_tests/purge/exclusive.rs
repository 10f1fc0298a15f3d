//! Tests how delete Jobs and backups take turns on a repository that needs exclusive access for deletion.

use crate::deletion::support::*;
use holdfast_core::deletion::*;
use holdfast_core::purge::exclusive::{Turn, Writers, turn};

fn writers(running: usize, queued: usize) -> Writers {
    Writers {
        running,
        queued,
        ..Writers::default()
    }
}

#[test]
fn batch_waits_at_most_ten_minutes_for_backups() {
    let mut w = writers(2, 0);
    assert_eq!(turn(&w, t(0)), Turn::AfterWriters(t(600)), "the wait starts now");
    w.waiting_since = Some(t(0));
    assert_eq!(turn(&w, t(599)), Turn::AfterWriters(t(600)));
    assert_eq!(turn(&w, t(600)), Turn::ConcurrentWithWriters);
    w.running = 0;
    assert_eq!(turn(&w, t(1)), Turn::Alone);
}

#[test]
fn deferred_backups_have_priority_for_five_minutes() {
    let mut w = writers(0, 1);
    w.batch_ended = Some(t(0));
    assert_eq!(turn(&w, t(0)), Turn::BackupsHavePriority(t(300)));
    assert_eq!(turn(&w, t(299)), Turn::BackupsHavePriority(t(300)));
    assert_eq!(
        turn(&w, t(300)),
        Turn::Alone,
        "a stuck backup does not block deletions"
    );
    w.queued = 0;
    assert_eq!(turn(&w, t(1)), Turn::Alone);
    w.running = 1;
    w.waiting_since = Some(t(0));
    assert_eq!(
        turn(&w, t(10)),
        Turn::AfterWriters(t(600)),
        "a started backup is awaited as usual"
    );
}

#[test]
fn unstarted_backup_has_priority_only_after_batch() {
    let mut w = Writers {
        not_started: 1,
        ..Writers::default()
    };
    assert_eq!(turn(&w, t(0)), Turn::Alone, "the backup is suspended instead");
    w.batch_ended = Some(t(0));
    assert_eq!(
        turn(&w, t(299)),
        Turn::BackupsHavePriority(t(300)),
        "the backup was deferred"
    );
    assert_eq!(
        turn(&w, t(300)),
        Turn::Alone,
        "a stuck backup does not block deletions"
    );
    w.running = 1;
    w.waiting_since = Some(t(0));
    assert_eq!(turn(&w, t(300)), Turn::AfterWriters(t(600)));
    assert_eq!(turn(&w, t(600)), Turn::ConcurrentWithWriters);
}

#[test]
fn suspended_backup_resumes_after_batch() {
    let mut w = Writers {
        suspended: 1,
        ..Writers::default()
    };
    assert_eq!(
        turn(&w, t(0)),
        Turn::Alone,
        "the operator crashed before submitting the batch"
    );
    w.batch_ended = Some(t(0));
    assert_eq!(turn(&w, t(1)), Turn::BackupsHavePriority(t(300)));
}

#[test]
fn clock_set_back_does_not_extend_waits() {
    let mut w = writers(1, 1);
    w.waiting_since = Some(t(9_000));
    w.batch_ended = Some(t(9_000));
    assert_eq!(turn(&w, t(0)), Turn::BackupsHavePriority(t(300)));
    w.queued = 0;
    assert_eq!(turn(&w, t(0)), Turn::AfterWriters(t(600)));
}

#[test]
fn plan_reports_wait_for_backups_and_requeues() {
    let mut queue = queue(members(2, 100));
    queue.writers = Some(writers(1, 0));
    let plan = decide(&queue);
    assert_eq!(plan.submit, None);
    assert_eq!(
        decision_for(&plan, "m0000").deferred_by,
        Some(Wait::BackupsRunning(t(1600)))
    );
    assert_eq!(
        decision_for(&plan, "m0000").waits_for(),
        Some(Wait::BackupsRunning(t(1600)))
    );
    assert!(plan.waits_for_writers());
    assert_eq!(plan.wake_at, Some(t(1015)), "a finished backup triggers no event");
    queue.writers = Some(Writers {
        waiting_since: Some(t(400)),
        ..writers(1, 0)
    });
    assert_eq!(submitted(&decide(&queue)).len(), 2, "the wait timed out");
    queue.writers = Some(writers(0, 0));
    assert_eq!(submitted(&decide(&queue)).len(), 2);
    queue.writers = None;
    assert!(!decide(&queue).waits_for_writers());
}

#[test]
fn held_deletions_do_not_wait_for_backups() {
    let mut queue = queue(members(12, 100));
    queue.writers = Some(writers(1, 0));
    assert!(
        !decide(&queue).waits_for_writers(),
        "the breaker is evaluated first"
    );
}

#[test]
fn batch_never_overlaps_maintenance() {
    let mut queue = queue(members(2, 0));
    queue.maintenance = true;
    let plan = wave(&queue, &Settings::default(), t(1_000_000));
    assert!(plan.submit.is_none() && plan.waits_for_writers());
    assert_eq!(
        decision_for(&plan, "m0000").deferred_by,
        Some(Wait::MaintenanceRunning)
    );
    assert!(plan.wake_at.is_some(), "requeued without an event");
    queue.maintenance = false;
    assert!(wave(&queue, &Settings::default(), t(1_000_000)).submit.is_some());
}
