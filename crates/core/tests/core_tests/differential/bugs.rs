//! Deliberately buggy deletion decisions that the differential test must detect.
//!
//! Each runs the real decision on altered inputs, which simulates a bug in exactly one rule.

use super::compare::Decide;
use holdfast_core::deletion::{
    CacheSync, DeletionPlan, DeletionQueue, HeldCondition, JobNamespace, OnNamespaceDelete, OwnMover, Owner,
    Policy, PrunedBy, RecordedAcknowledgement, Resolution, Rule, Settings, Sharing, SnapshotFacts, wave,
};
use jiff::{SignedDuration, Timestamp};

/// A description of the bug, the rule that it breaks, and the buggy function.
pub type Bug = (&'static str, Rule, Decide);

fn with_members(
    queue: &DeletionQueue,
    settings: &Settings,
    now: Timestamp,
    change: fn(&mut SnapshotFacts),
) -> DeletionPlan {
    let mut queue = queue.clone();
    queue
        .snapshots
        .iter_mut()
        .chain(&mut queue.without_repository)
        .for_each(change);
    wave(&queue, settings, now)
}

fn with_queue(
    queue: &DeletionQueue,
    settings: &Settings,
    now: Timestamp,
    change: fn(&mut DeletionQueue),
) -> DeletionPlan {
    let mut queue = queue.clone();
    change(&mut queue);
    wave(&queue, settings, now)
}

pub const BUGS: &[Bug] = &[
    (
        "an unsynced cache is treated as synced",
        Rule::DeletionQueue,
        |l, s, n| with_queue(l, s, n, |queue| queue.cache = CacheSync::Synced),
    ),
    (
        "a started Job is treated as not started",
        Rule::InFlight,
        |l, s, n| {
            with_queue(l, s, n, |queue| {
                queue.live.iter_mut().for_each(|batch| batch.started = false);
            })
        },
    ),
    ("skip is ignored", Rule::Skip, |l, s, n| {
        with_members(l, s, n, |m| m.skip = false)
    }),
    ("uninstalling deletes data", Rule::ApiGoingAway, |l, s, n| {
        with_queue(l, s, n, |queue| queue.crd_terminating = false)
    }),
    (
        "a mover that could still record is not waited for",
        Rule::NothingRecorded,
        |l, s, n| with_members(l, s, n, |m| m.mover = OwnMover::None),
    ),
    (
        "an unknown onNamespaceDelete is Delete",
        Rule::Namespace,
        |l, s, n| {
            with_queue(l, s, n, |queue| {
                for repository in &mut queue.repositories {
                    match repository.on_namespace_delete {
                        OnNamespaceDelete::Unknown => {
                            repository.on_namespace_delete = OnNamespaceDelete::Delete
                        }
                        OnNamespaceDelete::Orphan | OnNamespaceDelete::Delete => {}
                    }
                }
            })
        },
    ),
    ("a terminating Job namespace waits", Rule::Namespace, |l, s, n| {
        with_members(l, s, n, |m| match m.job_namespace {
            JobNamespace::Terminating => m.job_namespace = JobNamespace::Unknown,
            JobNamespace::Active | JobNamespace::Unknown | JobNamespace::NotSet => {}
        })
    }),
    (
        "prune annotations never expire",
        Rule::ScheduleGuard,
        |l, s, n| with_members(l, s, n, |m| m.pruned_at = m.pruned_at.map(|_| m.deleted_at)),
    ),
    ("a prune annotation ends a latch", Rule::Breaker, |l, s, n| {
        with_members(l, s, n, |m| match m.pruned_by {
            PrunedBy::Retention | PrunedBy::FailedHistory => m.held = HeldCondition::NotHeld,
            PrunedBy::None
            | PrunedBy::Unknown
            | PrunedBy::Unjustified
            | PrunedBy::PolicyCascade
            | PrunedBy::ReplacedRun => {}
        })
    }),
    (
        "a deleted policy's Snapshots are pruned",
        Rule::PruneAnnotation,
        |l, s, n| {
            with_members(l, s, n, |m| match m.pruned_by {
                PrunedBy::PolicyCascade => m.pruned_by = PrunedBy::Retention,
                PrunedBy::None
                | PrunedBy::Unknown
                | PrunedBy::Retention
                | PrunedBy::Unjustified
                | PrunedBy::FailedHistory
                | PrunedBy::ReplacedRun => {}
            })
        },
    ),
    ("an unknown owner is alive", Rule::ScheduleGuard, |l, s, n| {
        with_members(l, s, n, |m| match m.owner {
            Owner::Unknown => m.owner = Owner::Alive,
            Owner::None | Owner::Alive | Owner::Gone | Owner::Replaced | Owner::Terminating => {}
        })
    }),
    (
        "a schedule of the same name is the same schedule",
        Rule::ScheduleGuard,
        |l, s, n| {
            with_members(l, s, n, |m| match m.owner {
                Owner::Replaced => m.owner = Owner::Alive,
                Owner::None | Owner::Alive | Owner::Gone | Owner::Terminating | Owner::Unknown => {}
            })
        },
    ),
    ("an unknown policy is Delete", Rule::Policy, |l, s, n| {
        with_members(l, s, n, |m| match m.policy {
            Policy::Unknown => m.policy = Policy::Delete,
            Policy::Delete | Policy::Retain | Policy::Orphan => {}
        })
    }),
    (
        "a snapshot that others need is deleted",
        Rule::SharedOrUnknown,
        |l, s, n| with_members(l, s, n, |m| m.sharing = Sharing::Alone),
    ),
    (
        "a repository that cannot be read is gone",
        Rule::SharedOrUnknown,
        |l, s, n| {
            with_members(l, s, n, |m| match m.repository {
                Resolution::Unreadable => m.repository = Resolution::Gone,
                Resolution::Resolved(_) | Resolution::Gone => {}
            })
        },
    ),
    (
        "only more than the threshold is held",
        Rule::Breaker,
        |l, s, n| {
            let mut settings = s.clone();
            settings.default_threshold += 1;
            with_queue(l, &settings, n, |queue| {
                for repository in &mut queue.repositories {
                    repository.threshold = repository.threshold.map(|t| if t == 0 { 0 } else { t + 1 });
                }
            })
        },
    ),
    (
        "one threshold of 0 disables the breaker",
        Rule::Breaker,
        |l, s, n| {
            with_queue(l, s, n, |queue| {
                if queue.repositories.iter().any(|r| r.threshold == Some(0)) {
                    queue.repositories.iter_mut().for_each(|r| r.threshold = Some(0));
                }
            })
        },
    ),
    ("a hold ends when the count falls", Rule::Breaker, |l, s, n| {
        let mut queue = l.clone();
        queue
            .repositories
            .iter_mut()
            .for_each(|r| r.latest_held_deletion_at = None);
        with_members(&queue, s, n, |m| m.held = HeldCondition::NotHeld)
    }),
    (
        "an acknowledgement counts before it is recorded",
        Rule::Breaker,
        |l, s, n| {
            with_queue(l, s, n, |queue| {
                for repository in &mut queue.repositories {
                    if let Some(value) = &repository.acknowledgement
                        && let Ok(effective) = value.parse()
                    {
                        repository.recorded_acknowledgement = Some(RecordedAcknowledgement {
                            value: value.clone(),
                            effective,
                            seen_at: effective,
                        });
                    }
                }
            })
        },
    ),
    (
        "an acknowledgement covers a second more",
        Rule::Breaker,
        |l, s, n| {
            with_queue(l, s, n, |queue| {
                for repository in &mut queue.repositories {
                    let second = SignedDuration::from_secs(1);
                    if let (Some(value), Some(recorded)) = (
                        &mut repository.acknowledgement,
                        &mut repository.recorded_acknowledgement,
                    ) && let Ok(parsed) = value.parse::<Timestamp>()
                        && *value == recorded.value
                    {
                        *value = (parsed + second).to_string();
                        recorded.value.clone_from(value);
                        recorded.effective += second;
                    }
                }
            })
        },
    ),
    (
        "an acknowledgement of one object covers the others",
        Rule::Breaker,
        |l, s, n| {
            with_queue(l, s, n, |queue| {
                if let [first, second] = queue.repositories.as_mut_slice()
                    && first.acknowledgement.is_some()
                {
                    second.acknowledgement.clone_from(&first.acknowledgement);
                    second
                        .recorded_acknowledgement
                        .clone_from(&first.recorded_acknowledgement);
                }
            })
        },
    ),
    (
        "suspend applies only to its own repository object",
        Rule::Breaker,
        |l, s, n| {
            with_queue(l, s, n, |queue| {
                if let [_, second] = queue.repositories.as_mut_slice() {
                    second.suspend = false;
                }
            })
        },
    ),
];
