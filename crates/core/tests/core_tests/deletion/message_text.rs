//! Tests the condition and event messages of snapshot deletion.

use crate::deletion::support::*;
use holdfast_core::deletion::messages::*;
use holdfast_core::deletion::*;

pub const KEYS: AnnotationKeys<'static> = AnnotationKeys {
    allow_mass_deletion: "kopiur.home-operations.com/allow-mass-deletion",
    skip_snapshot_cleanup: "kopiur.home-operations.com/skip-snapshot-cleanup",
};

#[test]
fn approval_command_has_namespace_only_for_repository() {
    assert_eq!(
        acknowledge_command(KEYS, &nas(), t(0)),
        "kubectl -n backup annotate kopiarepo/nas kopiur.home-operations.com/allow-mass-deletion=\"2027-01-15T08:00:00Z\" --overwrite --field-manager=holdfast-cli"
    );
    let cluster = RepositoryKey::ClusterRepository { name: "nas".into() };
    assert_eq!(
        acknowledge_command(KEYS, &cluster, t(0)),
        "kubectl annotate clusterrepository/nas kopiur.home-operations.com/allow-mass-deletion=\"2027-01-15T08:00:00Z\" --overwrite --field-manager=holdfast-cli"
    );
}

#[test]
fn hold_message_has_count_threshold_and_commands() {
    let queue = queue(members(12, 0));
    let plan = decide(&queue);
    let message = describe(
        KEYS,
        &queue.snapshots[0],
        &plan.decisions[0],
        Some(&plan.repositories[0]),
    );
    for part in [
        "12 deletions",
        "threshold is 10",
        "backup/nas",
        "2027-01-15T08:00:00Z",
        KEYS.skip_snapshot_cleanup,
        &acknowledge_command(KEYS, &nas(), t(0)),
        "kopiasnap/m0000",
    ] {
        assert!(message.contains(part), "{part} is missing in: {message}");
    }
    assert!(message.len() < 1024, "fits an event");
    let condition = mass_deletion(KEYS, &plan.repositories[0]).unwrap();
    assert!(
        condition.contains("app (12)") && condition.contains("annotate kopiarepo/nas"),
        "{condition}"
    );
    for text in [&message, &condition] {
        let (_, first) = text.split_once("kubectl ").unwrap();
        assert!(first.starts_with("holdfast undelete repository/nas"), "{text}");
    }

    let mut earlier = queue;
    earlier.snapshots[3].held = HeldCondition::Held { since: t(-60) };
    let condition = mass_deletion(KEYS, &decide(&earlier).repositories[0]).unwrap();
    assert!(
        condition.contains("12 held for approval since 2027-01-15T07:59:00Z"),
        "{condition}"
    );
}

#[test]
fn hold_below_threshold_is_explained() {
    let mut queue = queue(members(3, 0));
    queue.repositories[0].latest_held_deletion_at = Some(t(0));
    let plan = decide(&queue);
    let message = messages::held(KEYS, &plan.repositories[0], &queue.snapshots[0]).unwrap();
    assert!(
        message.contains("3 deletions") && message.contains("mass deletion that is already held"),
        "{message}"
    );
}

#[test]
fn message_reports_no_completed_backup() {
    let early = SnapshotFacts {
        owner: Owner::Gone,
        snapshot: None,
        ..member("a", 0)
    };
    let queue = queue(vec![early]);
    let plan = decide(&queue);
    let message = describe(KEYS, &queue.snapshots[0], &plan.decisions[0], None);
    assert!(message.contains("never completed a backup"), "{message}");
    assert!(!message.contains("kept"), "{message}");
}

#[test]
fn the_retain_message_promises_no_timer() {
    for owner in [Owner::Gone, Owner::Replaced, Owner::Terminating] {
        let m = SnapshotFacts {
            owner,
            ..member("a", 0)
        };
        for reason in RetainReason::ALL {
            let message = retained(&m, *reason);
            for promise in ["minute", "hour", "soon", "interval", "automatically", "refresh"] {
                assert!(!message.contains(promise), "{promise}: {message}");
            }
        }
        let message = retained(&m, RetainReason::ScheduleDelete);
        assert!(message.contains("onScheduleDelete: Delete") && message.contains("origin: discovered"));
    }
}

#[test]
fn invalid_acknowledgement_is_quoted_and_truncated() {
    let message = invalid_acknowledgement(KEYS, &"\n".repeat(5000));
    assert!(
        message.len() < 512 && message.contains("stays active"),
        "{message}"
    );
}

#[test]
fn waits_that_share_a_reason_have_different_messages() {
    let messages: std::collections::BTreeSet<_> = waits().into_iter().map(waiting).collect();
    assert_eq!(messages.len(), waits().len());
}

#[test]
fn every_wait_has_a_message() {
    for wait in waits() {
        let text = waiting(wait);
        assert!(text.len() > 30, "{wait:?}: {text}");
    }
    assert!(waiting(Wait::BackingOff(t(0))).contains("2027-01-15T08:00:00Z"));
}

fn waits() -> Vec<Wait> {
    vec![
        Wait::ConflictingOperator,
        Wait::CacheNotSynced,
        Wait::BackupJobRunning,
        Wait::BackupResultPending,
        Wait::BackupJobUnknown,
        Wait::JobNamespaceUnknown,
        Wait::UnknownDeletionPolicy,
        Wait::UnknownOnScheduleDelete,
        Wait::OwnerUnknown,
        Wait::SharingUnknown,
        Wait::SharedWithPending,
        Wait::RepositoryUnreadable,
        Wait::RepositoryMismatch,
        Wait::NamespaceUnreadable,
        Wait::SourceNotRecorded,
        Wait::RepositoryNotConnected,
        Wait::RepositorySuspended,
        Wait::RepositoryReadOnly,
        Wait::DeletionsPaused,
        Wait::RepositoryBackingOff(t(0)),
        Wait::BackingOff(t(0)),
        Wait::MetadataTooLarge,
        Wait::QuietWindow(t(0)),
        Wait::BatchRunning,
        Wait::JobNotStarted,
        Wait::JobCancelling,
        Wait::JobLimitReached,
        Wait::MaintenanceRunning,
        Wait::NextBatch,
        Wait::BatchIsolated,
    ]
}

#[test]
fn repository_without_hold_reports_count_or_disabled() {
    let message_for = |queue: &DeletionQueue| mass_deletion(KEYS, &decide(queue).repositories[0]);
    assert_eq!(
        message_for(&queue(members(4, 0))).as_deref(),
        Some("4 pending deletions, threshold 10; nothing is held for approval by mass-deletion protection.")
    );
    assert_eq!(
        message_for(&queue_with_threshold(0, members(4, 0))).as_deref(),
        Some("Mass-deletion protection is disabled: the threshold is 0.")
    );
    let mut cold = queue(members(4, 0));
    cold.cache = CacheSync::Cold;
    assert_eq!(message_for(&cold), None);
}

#[test]
fn a_hold_lists_at_most_eight_namespaces() {
    let message_for = |namespaces: usize| {
        let mut pending = members(20, 0);
        for (n, member) in pending.iter_mut().enumerate() {
            member.namespace = format!("ns{}", n % namespaces);
        }
        mass_deletion(KEYS, &decide(&queue(pending)).repositories[0]).unwrap()
    };
    let eight = message_for(8);
    assert!(
        eight.contains("ns0 (3), ns1 (3)") && eight.contains("ns7 (2)."),
        "{eight}"
    );
    assert!(!eight.contains("more"), "{eight}");
    let ten = message_for(10);
    assert!(ten.contains("ns7 (2), 2 more."), "{ten}");
}

#[test]
fn in_flight_message_reports_late_skip_annotation() {
    let message_for = |skip: bool| {
        let mut in_flight = queue(vec![SnapshotFacts {
            skip,
            ..member("a", 0)
        }]);
        in_flight.live = Some(live("snapdel-nas-0", &["a"], true));
        let plan = decide(&in_flight);
        describe(KEYS, &in_flight.snapshots[0], &plan.decisions[0], None)
    };
    assert!(
        message_for(true).contains("was set too late"),
        "{}",
        message_for(true)
    );
    assert!(
        !message_for(false).contains("too late")
            && message_for(false).contains("waiting for the Job's result")
    );
}

#[test]
fn orphan_message_gives_cause() {
    let message_for = |change: fn(&mut SnapshotFacts)| {
        let mut snapshot = member("a", 0);
        change(&mut snapshot);
        let queue = queue(vec![snapshot]);
        let plan = decide(&queue);
        describe(KEYS, &queue.snapshots[0], &plan.decisions[0], None)
    };
    let skipped = message_for(|m| m.skip = true);
    assert!(skipped.contains(KEYS.skip_snapshot_cleanup), "{skipped}");
    assert!(skipped.contains("was not contacted"), "{skipped}");
    for (message, text) in [
        (
            message_for(|m| m.policy = Policy::Orphan),
            "deletionPolicy is Orphan",
        ),
        (
            message_for(|m| m.namespace_state = NamespaceState::Terminating),
            "set onNamespaceDelete: Delete",
        ),
        (
            message_for(|m| m.job_namespace = JobNamespace::Terminating),
            "cannot create a delete Job",
        ),
        (
            message_for(|m| m.repository = Resolution::Gone),
            "no longer exists",
        ),
    ] {
        assert!(message.contains(text), "{text}: {message}");
        assert!(message.contains("its data is kept"), "{message}");
    }
}

#[test]
fn cancelled_job_message_gives_cause() {
    assert!(withdrawn(Withdraw::NotStarted).contains("the delete Job did not start in time"));
    assert!(withdrawn(Withdraw::MemberNotDeletable).contains("no longer eligible for deletion"));
}

#[test]
fn future_and_malformed_acknowledgements_are_distinguished() {
    let ahead = invalid_acknowledgement(KEYS, "2099-01-01T00:00:00Z");
    assert!(ahead.contains("future-dated"), "{ahead}");
    let garbage = invalid_acknowledgement(KEYS, "yes");
    assert!(garbage.contains("not an RFC 3339 time"), "{garbage}");
}

#[test]
fn plan_has_threshold_only_when_synced() {
    assert_eq!(decide(&queue(members(1, 0))).repositories[0].threshold, Some(10));
    let off = queue_with_threshold(0, members(1, 0));
    assert_eq!(decide(&off).repositories[0].threshold, Some(0));
    let mut cold = queue(members(1, 0));
    cold.cache = CacheSync::Cold;
    assert_eq!(decide(&cold).repositories[0].threshold, None);
}
