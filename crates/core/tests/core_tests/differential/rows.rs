//! The snapshot deletion rules (`docs/design/deletion.md#deletion-rules`) as an unordered reference table.
//!
//! Every input matches exactly one alternative of one row. Columns that a row does not mention can have any
//! value.

use super::columns::{Columns, JobPlacement, NamespaceEffect, Others, Requester, Run, Schedule, Store};
use holdfast_core::deletion::{
    DeletionVerdict, NoDataReason, OrphanReason, Policy, RetainReason, Rule, Wait,
};

/// A condition on one column.
#[derive(Debug, Clone, Copy)]
pub enum Is {
    InFlight(bool),
    Skip(bool),
    Uninstall(bool),
    Run(Run),
    NamespaceEffect(&'static [NamespaceEffect]),
    JobPlacement(JobPlacement),
    Requester(&'static [Requester]),
    Policy(Policy),
    Schedule(Schedule),
    Others(Others),
    Store(Store),
}

impl Is {
    fn true_of(self, columns: &Columns) -> bool {
        match self {
            Self::InFlight(value) => columns.in_flight == value,
            Self::Skip(value) => columns.skip == value,
            Self::Uninstall(value) => columns.uninstall == value,
            Self::Run(value) => columns.run == value,
            Self::NamespaceEffect(values) => values.contains(&columns.namespace_effect),
            Self::JobPlacement(value) => columns.placement == value,
            Self::Requester(values) => values.contains(&columns.requester),
            Self::Policy(value) => columns.policy == value,
            Self::Schedule(value) => columns.schedule == value,
            Self::Others(value) => columns.others == value,
            Self::Store(value) => columns.store == value,
        }
    }
}

/// The outcome of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// A final verdict.
    Is(DeletionVerdict),
    /// Delete, bypassing the breaker.
    Prune,
    /// The breaker decides.
    AskBreaker,
}

/// A row matches if all condition groups of one alternative hold.
pub struct Row {
    pub rule: Rule,
    pub outcome: Outcome,
    pub when: &'static [&'static [&'static [Is]]],
}

const fn row(rule: Rule, verdict: DeletionVerdict, when: &'static [&'static [&'static [Is]]]) -> Row {
    Row {
        rule,
        outcome: Outcome::Is(verdict),
        when,
    }
}

/// Not in flight, not skipped, and the CRD is not terminating.
const OPEN: &[Is] = &[Is::InFlight(false), Is::Skip(false), Is::Uninstall(false)];
/// A snapshot ID is recorded.
const WRITTEN: &[Is] = &[Is::Run(Run::Written)];
/// Namespace deletion does not orphan the data.
const NAMESPACE_ALLOWS: &[Is] = &[Is::NamespaceEffect(&[
    NamespaceEffect::Stays,
    NamespaceEffect::OptedIn,
])];
/// There is data to delete and a Job can run.
const DELETABLE: &[Is] = &[
    Is::Run(Run::Written),
    Is::NamespaceEffect(&[NamespaceEffect::Stays, NamespaceEffect::OptedIn]),
    Is::JobPlacement(JobPlacement::Active),
];
const EXTERNAL: &[Is] = &[Is::Requester(&[Requester::External])];
/// A latched prune is treated as external.
const AS_EXTERNAL: &[Is] = &[Is::Requester(&[Requester::External, Requester::LatchedPrune])];
/// Requested by the operator, with a valid annotation.
const BY_OPERATOR: &[Is] = &[Is::Requester(&[
    Requester::Prune,
    Requester::LatchedPrune,
    Requester::PolicyDeleted,
    Requester::Replaced,
    Requester::VoidPrune,
])];
const PRUNE: &[Is] = &[Is::Requester(&[Requester::Prune])];
const DELETE: &[Is] = &[Is::Policy(Policy::Delete)];
/// An external deletion of data that its schedule could keep.
const SCHEDULE_APPLIES: &[Is] = &[
    Is::Requester(&[Requester::External, Requester::LatchedPrune]),
    Is::Policy(Policy::Delete),
    Is::NamespaceEffect(&[NamespaceEffect::Stays]),
];
/// An external deletion that its schedule does not keep.
const SCHEDULE_ALLOWS: &[Is] = &[
    Is::NamespaceEffect(&[NamespaceEffect::Stays]),
    Is::Schedule(Schedule::Allows),
];
/// A namespace deletion that bypasses the schedule rule.
const TEARDOWN: &[Is] = &[Is::NamespaceEffect(&[NamespaceEffect::OptedIn])];

/// The three ways in which a deletion reaches rule 8.
macro_rules! reaches_rule_8 {
    ($($more:expr),+) => {
        &[
            &[OPEN, DELETABLE, DELETE, AS_EXTERNAL, SCHEDULE_ALLOWS, $($more),+],
            &[OPEN, DELETABLE, DELETE, AS_EXTERNAL, TEARDOWN, $($more),+],
            &[OPEN, DELETABLE, DELETE, PRUNE, $($more),+],
        ]
    };
}

const NOT_SHARED: &[Is] = &[Is::Others(Others::None)];

pub const ROWS: &[Row] = &[
    row(
        Rule::InFlight,
        DeletionVerdict::InFlight,
        &[&[&[Is::InFlight(true)]]],
    ),
    row(
        Rule::Skip,
        DeletionVerdict::Orphan(OrphanReason::Skip),
        &[&[&[Is::InFlight(false), Is::Skip(true)]]],
    ),
    row(
        Rule::ApiGoingAway,
        DeletionVerdict::Orphan(OrphanReason::ApiGoingAway),
        &[&[&[Is::InFlight(false), Is::Skip(false), Is::Uninstall(true)]]],
    ),
    row(
        Rule::NothingRecorded,
        DeletionVerdict::NoData(NoDataReason::NothingRecorded),
        &[&[OPEN, &[Is::Run(Run::Nothing)]]],
    ),
    row(
        Rule::NothingRecorded,
        DeletionVerdict::Wait(Wait::BackupJobRunning),
        &[&[OPEN, &[Is::Run(Run::Running)]]],
    ),
    row(
        Rule::NothingRecorded,
        DeletionVerdict::Wait(Wait::BackupResultPending),
        &[&[OPEN, &[Is::Run(Run::Unread)]]],
    ),
    row(
        Rule::NothingRecorded,
        DeletionVerdict::Wait(Wait::BackupJobUnknown),
        &[&[OPEN, &[Is::Run(Run::Unknown)]]],
    ),
    row(
        Rule::Namespace,
        DeletionVerdict::Orphan(OrphanReason::NamespaceTerminating),
        &[&[
            OPEN,
            WRITTEN,
            &[Is::NamespaceEffect(&[NamespaceEffect::TornDown])],
        ]],
    ),
    row(
        Rule::Namespace,
        DeletionVerdict::Orphan(OrphanReason::JobNamespaceUnavailable),
        &[&[
            OPEN,
            WRITTEN,
            NAMESPACE_ALLOWS,
            &[Is::JobPlacement(JobPlacement::None)],
        ]],
    ),
    row(
        Rule::Namespace,
        DeletionVerdict::Wait(Wait::JobNamespaceUnknown),
        &[&[
            OPEN,
            WRITTEN,
            NAMESPACE_ALLOWS,
            &[Is::JobPlacement(JobPlacement::Unknown)],
        ]],
    ),
    row(
        Rule::PruneAnnotation,
        DeletionVerdict::Retain(RetainReason::Policy),
        &[&[OPEN, DELETABLE, BY_OPERATOR, &[Is::Policy(Policy::Retain)]]],
    ),
    row(
        Rule::PruneAnnotation,
        DeletionVerdict::Orphan(OrphanReason::Policy),
        &[&[OPEN, DELETABLE, BY_OPERATOR, &[Is::Policy(Policy::Orphan)]]],
    ),
    row(
        Rule::PruneAnnotation,
        DeletionVerdict::Wait(Wait::UnknownDeletionPolicy),
        &[&[OPEN, DELETABLE, BY_OPERATOR, &[Is::Policy(Policy::Unknown)]]],
    ),
    row(
        Rule::PruneAnnotation,
        DeletionVerdict::Retain(RetainReason::PolicyDelete),
        &[&[
            OPEN,
            DELETABLE,
            DELETE,
            &[Is::Requester(&[Requester::PolicyDeleted])],
        ]],
    ),
    row(
        Rule::PruneAnnotation,
        DeletionVerdict::Retain(RetainReason::PruneCancelled),
        &[&[OPEN, DELETABLE, DELETE, &[Is::Requester(&[Requester::VoidPrune])]]],
    ),
    row(
        Rule::PruneAnnotation,
        DeletionVerdict::Retain(RetainReason::ReplacedRun),
        &[&[OPEN, DELETABLE, DELETE, &[Is::Requester(&[Requester::Replaced])]]],
    ),
    row(
        Rule::ScheduleGuard,
        DeletionVerdict::Retain(RetainReason::ScheduleDelete),
        &[&[
            OPEN,
            DELETABLE,
            SCHEDULE_APPLIES,
            &[Is::Schedule(Schedule::Keeps)],
        ]],
    ),
    row(
        Rule::ScheduleGuard,
        DeletionVerdict::Wait(Wait::OwnerUnknown),
        &[&[
            OPEN,
            DELETABLE,
            SCHEDULE_APPLIES,
            &[Is::Schedule(Schedule::Unknown)],
        ]],
    ),
    row(
        Rule::ScheduleGuard,
        DeletionVerdict::Wait(Wait::UnknownOnScheduleDelete),
        &[&[
            OPEN,
            DELETABLE,
            SCHEDULE_APPLIES,
            &[Is::Schedule(Schedule::Unreadable)],
        ]],
    ),
    row(
        Rule::Policy,
        DeletionVerdict::Retain(RetainReason::Policy),
        &[&[OPEN, DELETABLE, EXTERNAL, &[Is::Policy(Policy::Retain)]]],
    ),
    row(
        Rule::Policy,
        DeletionVerdict::Orphan(OrphanReason::Policy),
        &[&[OPEN, DELETABLE, EXTERNAL, &[Is::Policy(Policy::Orphan)]]],
    ),
    row(
        Rule::Policy,
        DeletionVerdict::Wait(Wait::UnknownDeletionPolicy),
        &[&[OPEN, DELETABLE, EXTERNAL, &[Is::Policy(Policy::Unknown)]]],
    ),
    row(
        Rule::SharedOrUnknown,
        DeletionVerdict::Retain(RetainReason::SharedSnapshot),
        reaches_rule_8!(&[Is::Others(Others::Live)]),
    ),
    row(
        Rule::SharedOrUnknown,
        DeletionVerdict::Wait(Wait::SharingUnknown),
        reaches_rule_8!(&[Is::Others(Others::Unknown)]),
    ),
    row(
        Rule::SharedOrUnknown,
        DeletionVerdict::Orphan(OrphanReason::RepositoryUnknown),
        reaches_rule_8!(NOT_SHARED, &[Is::Store(Store::Gone)]),
    ),
    row(
        Rule::SharedOrUnknown,
        DeletionVerdict::Wait(Wait::RepositoryUnreadable),
        reaches_rule_8!(NOT_SHARED, &[Is::Store(Store::Unreadable)]),
    ),
    row(
        Rule::SharedOrUnknown,
        DeletionVerdict::Wait(Wait::RepositoryMismatch),
        reaches_rule_8!(NOT_SHARED, &[Is::Store(Store::Other)]),
    ),
    Row {
        rule: Rule::PruneAnnotation,
        outcome: Outcome::Prune,
        when: &[&[
            OPEN,
            DELETABLE,
            DELETE,
            PRUNE,
            NOT_SHARED,
            &[Is::Store(Store::Here)],
        ]],
    },
    Row {
        rule: Rule::Breaker,
        outcome: Outcome::AskBreaker,
        when: &[
            &[
                OPEN,
                DELETABLE,
                DELETE,
                AS_EXTERNAL,
                SCHEDULE_ALLOWS,
                NOT_SHARED,
                &[Is::Store(Store::Here)],
            ],
            &[
                OPEN,
                DELETABLE,
                DELETE,
                AS_EXTERNAL,
                TEARDOWN,
                NOT_SHARED,
                &[Is::Store(Store::Here)],
            ],
        ],
    },
];

/// Returns the only row that matches `columns`.
pub fn matching_row(columns: &Columns) -> &'static Row {
    let mut found = None;
    for row in ROWS {
        for alternative in row.when {
            if alternative
                .iter()
                .all(|group| group.iter().all(|is| is.true_of(columns)))
            {
                assert!(found.is_none(), "two rows match {columns:?}");
                found = Some(row);
            }
        }
    }
    found.unwrap_or_else(|| panic!("no row matches {columns:?}"))
}
