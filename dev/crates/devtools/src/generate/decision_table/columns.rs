//! The input columns of the deletion decision tables. Every variant of an input enum appears as a column
//! value.

use super::scenario::{BEFORE, BEFORE_TEXT, DELETED, DELETED_TEXT, LATER, NOW, Scenario};
use super::{Column, Part, Value};
use holdfast_core::deletion::{
    CacheSync, Cascade, HeldCondition, JobNamespace, LiveBatch, NamespaceState, OnNamespaceDelete, OwnMover,
    Owner, Policy, PrunedBy, QueueLatch, RecordedAcknowledgement, RepositoryKey, Resolution, Sharing,
};

pub(super) const PARTS: &[Part] = &[
    Part {
        title: "Preconditions and rules 1 to 3",
        columns: &[
            &OPERATOR, &JOB, &SKIP, &UNINSTALL, &RECORDED, &MOVER, &PRUNED_BY, &POLICY,
        ],
        until: 4,
    },
    Part {
        title: "Rule 4",
        columns: &[
            &NAMESPACE,
            &ON_NAMESPACE_DELETE,
            &RESOLVED,
            &JOB_NAMESPACE,
            &PRUNED_BY,
            &HELD_BEFORE,
            &POLICY,
            &OWNER,
        ],
        until: 5,
    },
    Part {
        title: "Rules 5 to 7",
        columns: &[&PRUNED_BY, &HELD_BEFORE, &POLICY, &TEARDOWN, &OWNER, &CASCADE],
        until: 8,
    },
    Part {
        title: "Rule 8",
        columns: &[&SHARING, &REPOSITORY, &PRUNE, &HELD_BEFORE],
        until: 9,
    },
    Part {
        title: "Rule 9, and prunes that passed rule 8",
        columns: &[&PRUNE, &ACKNOWLEDGEMENT, &THRESHOLD, &LATCH, &COUNT],
        until: 10,
    },
];

const OPERATOR: Column = Column {
    name: "operator",
    values: &[
        ("ready", |_| {}),
        ("cache not synced", |s| s.queue.cache = CacheSync::Cold),
        ("another operator is running", |s| s.queue.foreign_manager = true),
    ],
};

fn assign_to_job(scenario: &mut Scenario, started: bool) {
    scenario.queue.live = Some(LiveBatch {
        job: "snapdel-nas-0".into(),
        repository: super::scenario::key(),
        members: scenario
            .member()
            .map(|member| member.uid.clone())
            .into_iter()
            .collect(),
        started,
        created_at: NOW,
    });
}

const JOB: Column = Column {
    name: "delete Job",
    values: &[
        ("none", |_| {}),
        ("not started", |s| assign_to_job(s, false)),
        ("may have started", |s| assign_to_job(s, true)),
    ],
};

const SKIP: Column = Column {
    name: "`skip-snapshot-cleanup`",
    values: &[("no", |_| {}), ("yes", |s| s.change(|m| m.skip = true))],
};

const UNINSTALL: Column = Column {
    name: "CRD is deleted",
    values: &[("no", |_| {}), ("yes", |s| s.queue.crd_terminating = true)],
};

const RECORDED: Column = Column {
    name: "snapshot id",
    values: &[
        ("recorded", |_| {}),
        ("none", |s| s.change(|m| m.snapshot = None)),
    ],
};

const MOVER: Column = Column {
    name: "backup Job",
    values: &[
        ("none", |s| s.change(|m| m.mover = OwnMover::None)),
        ("runs", |s| s.change(|m| m.mover = OwnMover::Running)),
        ("result unread", |s| s.change(|m| m.mover = OwnMover::Unread)),
        ("not known", |s| s.change(|m| m.mover = OwnMover::Unknown)),
    ],
};

const NAMESPACE: Column = Column {
    name: "namespace",
    values: &[
        ("live", |s| s.change(|m| m.namespace_state = NamespaceState::Live)),
        ("terminating", |s| {
            s.change(|m| m.namespace_state = NamespaceState::Terminating);
        }),
        ("not readable", |s| {
            s.change(|m| m.namespace_state = NamespaceState::Unreadable);
        }),
    ],
};

/// The namespace states that pass rule 4 (`docs/design/deletion.md#deletion-rules`).
const TEARDOWN: Column = Column {
    name: "namespace",
    values: &[
        ("live", |_| {}),
        ("not readable", |s| {
            s.change(|m| m.namespace_state = NamespaceState::Unreadable);
        }),
        ("terminating with Delete", |s| {
            s.change(|m| m.namespace_state = NamespaceState::Terminating);
            s.repository(|r| r.on_namespace_delete = OnNamespaceDelete::Delete);
        }),
    ],
};

const ON_NAMESPACE_DELETE: Column = Column {
    name: "`onNamespaceDelete`",
    values: &[
        ("Orphan", |s| {
            s.repository(|r| r.on_namespace_delete = OnNamespaceDelete::Orphan);
        }),
        ("Delete", |s| {
            s.repository(|r| r.on_namespace_delete = OnNamespaceDelete::Delete);
        }),
        ("unknown", |s| {
            s.repository(|r| r.on_namespace_delete = OnNamespaceDelete::Unknown);
        }),
    ],
};

const HERE: Value = ("known", |_| {});
const GONE: Value = ("deleted", |s| s.change(|m| m.repository = Resolution::Gone));
const UNREADABLE: Value = ("not readable", |s| {
    s.change(|m| m.repository = Resolution::Unreadable);
});

const RESOLVED: Column = Column {
    name: "repository",
    values: &[HERE, GONE, UNREADABLE],
};

fn elsewhere() -> RepositoryKey {
    RepositoryKey::ClusterRepository {
        name: "elsewhere".into(),
    }
}

const REPOSITORY: Column = Column {
    name: "repository",
    values: &[
        HERE,
        ("resolved through the policy", |s| s.change(|m| m.pin = None)),
        ("differs from the recorded one", |s| {
            s.change(|m| m.pin = Some(elsewhere()));
        }),
        ("in another deletion queue", |s| {
            s.change(|m| {
                m.pin = Some(elsewhere());
                m.repository = Resolution::Resolved(elsewhere());
            });
        }),
        GONE,
        UNREADABLE,
    ],
};

const JOB_NAMESPACE: Column = Column {
    name: "namespace for the Job",
    values: &[
        ("fine", |s| s.change(|m| m.job_namespace = JobNamespace::Active)),
        ("terminating", |s| {
            s.change(|m| m.job_namespace = JobNamespace::Terminating)
        }),
        ("not set", |s| {
            s.change(|m| m.job_namespace = JobNamespace::NotSet)
        }),
        ("not readable", |s| {
            s.change(|m| m.job_namespace = JobNamespace::Unknown)
        }),
    ],
};

fn pruned_by(scenario: &mut Scenario, pruned_by: PrunedBy) {
    scenario.change(|member| {
        member.pruned_by = pruned_by;
        member.pruned_at = Some(DELETED);
    });
}

const PRUNED_BY: Column = Column {
    name: "`pruned-by`",
    values: &[
        ("none", |_| {}),
        ("another value", |s| pruned_by(s, PrunedBy::Unknown)),
        ("stale", |s| {
            pruned_by(s, PrunedBy::Retention);
            s.change(|m| m.pruned_at = Some(jiff::Timestamp::UNIX_EPOCH));
        }),
        ("`retention`", |s| pruned_by(s, PrunedBy::Retention)),
        ("`retention`, but a kept snapshot vanished", |s| {
            pruned_by(s, PrunedBy::Unjustified);
        }),
        ("`failed-history`", |s| pruned_by(s, PrunedBy::FailedHistory)),
        ("`policy-cascade`", |s| pruned_by(s, PrunedBy::PolicyCascade)),
        ("`replaced-run`", |s| pruned_by(s, PrunedBy::ReplacedRun)),
    ],
};

const PRUNE: Column = Column {
    name: "requested by",
    values: &[
        ("external client", |_| {}),
        ("retention", |s| pruned_by(s, PrunedBy::Retention)),
    ],
};

const HELD_BEFORE: Column = Column {
    name: "held before",
    values: &[
        ("no", |_| {}),
        ("yes", |s| {
            s.change(|m| m.held = HeldCondition::Held { since: DELETED });
        }),
    ],
};

const POLICY: Column = Column {
    name: "deletion policy",
    values: &[
        ("Delete", |s| s.change(|m| m.policy = Policy::Delete)),
        ("Retain", |s| s.change(|m| m.policy = Policy::Retain)),
        ("Orphan", |s| s.change(|m| m.policy = Policy::Orphan)),
        ("unknown", |s| s.change(|m| m.policy = Policy::Unknown)),
    ],
};

const OWNER: Column = Column {
    name: "schedule",
    values: &[
        ("none", |s| s.change(|m| m.owner = Owner::None)),
        ("alive", |s| s.change(|m| m.owner = Owner::Alive)),
        ("gone", |s| s.change(|m| m.owner = Owner::Gone)),
        ("replaced", |s| s.change(|m| m.owner = Owner::Replaced)),
        ("terminating", |s| s.change(|m| m.owner = Owner::Terminating)),
        ("not known", |s| s.change(|m| m.owner = Owner::Unknown)),
    ],
};

const CASCADE: Column = Column {
    name: "`onScheduleDelete`",
    values: &[
        ("Retain", |s| s.change(|m| m.cascade = Cascade::Retain)),
        ("Delete", |s| s.change(|m| m.cascade = Cascade::Delete)),
        ("unknown", |s| s.change(|m| m.cascade = Cascade::Unknown)),
    ],
};

const SHARING: Column = Column {
    name: "data shared with another Snapshot",
    values: &[
        ("no", |s| s.change(|m| m.sharing = Sharing::Alone)),
        ("yes", |s| {
            s.change(|m| m.sharing = Sharing::WithLive("app/b".into()))
        }),
        ("not known", |s| s.change(|m| m.sharing = Sharing::Unknown)),
    ],
};

const THRESHOLD: Column = Column {
    name: "threshold",
    values: &[
        ("set", |_| {}),
        ("0", |s| s.repository(|r| r.threshold = Some(0))),
        ("0, but set on an object deleted during the hold", |s| {
            s.repository(|r| r.threshold = Some(0));
            let gone = RepositoryKey::ClusterRepository { name: "gone".into() };
            s.queue.latch = Some(QueueLatch {
                latest_held_deletion_at: None,
                thresholds: [(gone, super::scenario::THRESHOLD)].into(),
            });
        }),
    ],
};

const COUNT: Column = Column {
    name: "pending deletions",
    values: &[
        ("below the threshold", |_| {}),
        ("at the threshold", Scenario::reach_threshold),
    ],
};

const LATCH: Column = Column {
    name: "held before",
    values: &[
        ("no", |_| {}),
        ("`DeletionHeld` is True", |s| {
            s.change(|m| m.held = HeldCondition::Held { since: DELETED });
        }),
        ("`DeletionHeld` is unreadable", |s| {
            s.change(|m| m.held = HeldCondition::Unreadable);
        }),
        ("not after `latestHeldDeletionAt`", |s| {
            s.repository(|r| r.latest_held_deletion_at = Some(DELETED));
        }),
        ("covered by the deletion queue's latch", |s| {
            let latch = s.queue.latch.get_or_insert_default();
            latch.latest_held_deletion_at = Some(DELETED);
        }),
    ],
};

fn acknowledge(scenario: &mut Scenario, value: &str, recorded: Option<jiff::Timestamp>) {
    scenario.repository(|repository| {
        repository.acknowledgement = Some(value.into());
        repository.recorded_acknowledgement = recorded.map(|effective| RecordedAcknowledgement {
            value: value.into(),
            effective,
            seen_at: effective,
        });
    });
}

const ACKNOWLEDGEMENT: Column = Column {
    name: "acknowledgement",
    values: &[
        ("none", |_| {}),
        ("covers the deletion", |s| {
            acknowledge(s, DELETED_TEXT, Some(DELETED))
        }),
        ("not recorded yet", |s| acknowledge(s, DELETED_TEXT, None)),
        ("earlier", |s| acknowledge(s, BEFORE_TEXT, Some(BEFORE))),
        ("invalid", |s| acknowledge(s, "yes", None)),
    ],
};

/// Situations that each delay an allowed deletion.
pub(super) const OBSTACLES: &[Value] = &[
    ("the Snapshot's namespace cannot be read", |s| {
        s.change(|m| m.namespace_state = NamespaceState::Unreadable);
    }),
    (
        "the owning schedule cannot be read, regardless of `onScheduleDelete`",
        |s| {
            s.change(|m| {
                m.owner = Owner::Unknown;
                m.cascade = Cascade::Delete;
            });
        },
    ),
    ("the backup Job is running", |s| {
        s.change(|m| m.mover = OwnMover::Running);
    }),
    ("the backup Job's result is not recorded", |s| {
        s.change(|m| m.mover = OwnMover::Unread);
    }),
    ("the backup Job's state is unknown", |s| {
        s.change(|m| m.mover = OwnMover::Unknown);
    }),
    ("the Snapshot has no source identity", |s| {
        s.change(|m| m.snapshot.iter_mut().for_each(|recorded| recorded.source = None));
    }),
    ("the repository's unique id is not known", |s| {
        s.repository(|r| r.connected = false);
    }),
    ("a repository object for the same storage is suspended", |s| {
        s.repository(|r| r.suspend = true);
    }),
    ("the repository object is read-only", |s| {
        s.repository(|r| r.read_only = true);
    }),
    ("`deletions.paused`", |s| s.settings.paused = true),
    ("the repository could not be reached", |s| {
        s.repository(|r| r.backoff_until = Some(LATER));
    }),
    ("the deletion failed and is backing off", |s| {
        s.change(|m| {
            m.attempts = 1;
            m.next_attempt_at = Some(LATER);
        });
    }),
    ("the Snapshot's metadata exceeds the job spec limit", |s| {
        s.change(|m| m.document_bytes = usize::MAX);
    }),
    ("the quiet window has not ended", |s| {
        s.change(|m| m.first_seen = NOW);
    }),
    ("the repository has another active delete Job", |s| {
        assign_to_job(s, true);
        s.queue
            .live
            .iter_mut()
            .for_each(|batch| batch.members = vec!["b".into()]);
    }),
    ("the delete Job has not started", |s| assign_to_job(s, false)),
    ("`maxConcurrentDeleteJobs` is reached", |s| {
        s.settings.max_jobs = 1;
        s.queue.live_jobs_in_cluster = 1;
    }),
    ("a maintenance Job is running", |s| s.queue.maintenance = true),
];
