//! Admits an occasional backup above the quota for drivers that delete old data only after a new backup.
//!
//! MariaDB prunes during a run, and CNPG keeps its last base backup with all later WAL. Without this floor,
//! such an application could never get back under its limit.

use super::admission::{AdmitReason, Decision, InFlight, Operation, Request};
use super::identity::StrategyKind;
use super::ledger::Ledger;
use jiff::{SignedDuration, Timestamp};

/// Whether the application has charged backups of such a driver and no run within `period`. `strategy` is the
/// driver of the new job, which must be the same. A zero period disables the floor.
#[must_use]
pub fn is_due(
    ledger: &Ledger,
    request: &Request,
    strategy: &StrategyKind,
    period: SignedDuration,
    now: Timestamp,
) -> bool {
    let records = || {
        ledger
            .of_namespace(&request.namespace)
            .filter(|record| *record.application == request.application)
    };

    let needs_run = records().any(|record| {
        record.state.is_charged()
            && record.subject.strategy() == Some(strategy)
            && record.capabilities.unwrap_or_default().prunes_after_backup
    });
    let last_run = records()
        .filter_map(|record| record.times.admitted_at.or(record.backup_time()))
        .max();

    period.is_positive() && needs_run && last_run.is_some_and(|at| now.duration_since(at) >= period)
}

/// Turns an exceeded-quota rejection of a new job into an admission if the application is idle and due.
pub fn apply(
    decision: Decision,
    request: &Request,
    in_flight: &[InFlight],
    is_due: impl FnOnce() -> bool,
) -> Decision {
    let idle = in_flight.iter().all(|run| !run.has_application_of(request));

    if decision.exceeds_quota() && idle && request.operation == Operation::Create && is_due() {
        Decision::Admit(AdmitReason::AllowedForPruning)
    } else {
        decision
    }
}
