//! The delete operation: deletes a batch of snapshots and checks that they are gone
//! (`docs/design/deletion.md#results`).
//!
//! Normally this is one engine call. After an error the batch is bisected until each id is deleted or has
//! failed alone. Results come only from a listing made after the last deletion; if that fails, nothing is
//! confirmed.

pub(crate) mod plan;

use crate::failure::{Failed, failure_of, operation_failed};
use crate::log::log;
use holdfast_engine::{EngineError, ErrorClass, Repository};
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::outcome::{Failure, MISSING_LIMIT, OperationResult};
use holdfast_protocol::result_codes::{self, ResultCode};
use holdfast_protocol::work::BatchMember;
use plan::BatchPlan;
use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Maximum listings spent on bisecting. Remaining ids are then tried one by one, which bounds the cost when
/// every deletion fails.
const MAX_RELISTS: usize = 16;

/// Deletes the snapshots and returns one result code per deletion.
///
/// # Errors
/// Without result codes if a listing fails. With them if a deletion failed, or a snapshot that justifies a prune is
/// missing.
pub(crate) fn run(
    repository: &dyn Repository,
    clusters: &[&str],
    members: &[BatchMember],
    kept: &[Vec<String>],
    others: &[SnapshotId],
) -> Result<OperationResult, Failed> {
    let listing = repository.list()?;
    let plan = plan::plan(members, kept, others, &listing, clusters);
    log_plan(&plan, members);

    let errors = delete_bisecting(repository, &plan)?;

    let readback = repository.list()?;
    let failed_ids = errors.keys().cloned().collect();
    let codes = plan::result_codes(members, &plan, &failed_ids, &readback);
    let confirmed = codes.iter().filter(|code| code.confirms()).count();
    log(&format!("{confirmed} of {} deletions confirmed", members.len()));

    let result = OperationResult::Batch {
        missing: plan.missing.iter().take(MISSING_LIMIT).cloned().collect(),
        result_codes: result_codes::write(&codes),
    };
    if let Some(failure) = first_failure(members, &plan, &codes, &errors) {
        return Err(Failed::new(failure, result));
    }
    if codes.contains(&ResultCode::KeptSnapshotMissing) {
        return Err(Failed::new(
            operation_failed(explain_skipped_prunes(&plan)),
            result,
        ));
    }
    Ok(result)
}

fn log_plan(plan: &BatchPlan, members: &[BatchMember]) {
    log(&format!(
        "{} deletions requested, {} backups to delete",
        members.len(),
        plan.ids.len()
    ));

    for (number, id) in &plan.rewritten {
        let recorded = &members[*number].snapshot_id;
        log(&format!("backup {recorded} was rewritten with id {id}"));
    }
    if !plan.missing.is_empty() {
        log(&explain_skipped_prunes(plan));
    }
}

/// Explains the first failed deletion, if there is one. `errors` holds the engine's error for each snapshot ID.
fn first_failure(
    members: &[BatchMember],
    plan: &BatchPlan,
    codes: &[ResultCode],
    errors: &BTreeMap<SnapshotId, EngineError>,
) -> Option<Failure> {
    let number = codes.iter().position(|code| *code == ResultCode::Failed)?;
    let id = &members[number].snapshot_id;

    // The error keeps its class, so that a read-only volume counts against the repository and not the snapshots.
    let under_new_id = plan.rewritten.get(&number).and_then(|new_id| errors.get(new_id));
    let cause = match errors.get(id).or(under_new_id) {
        Some(error) => failure_of(error),
        None => operation_failed("the backup, or a backup that retention kept in its place, is unreadable"),
    };

    let count = codes.iter().filter(|code| **code == ResultCode::Failed).count();
    let total = members.len();
    Some(
        cause
            .map(|why| format!("{count} of {total} backups could not be deleted; first, backup {id}: {why}")),
    )
}

fn explain_skipped_prunes(plan: &BatchPlan) -> String {
    let unjustified = plan
        .actions
        .iter()
        .filter(|action| **action == plan::Action::Keep(ResultCode::KeptSnapshotMissing))
        .count();
    let named = plan.missing.iter().take(MISSING_LIMIT);
    format!(
        "{unjustified} backups were not pruned, because {} backups that retention meant to keep \
         are not in the repository: {}",
        plan.missing.len(),
        named.map(String::as_str).collect::<Vec<_>>().join(", ")
    )
}

/// Deletes the planned ids and returns those that failed on their own.
fn delete_bisecting(
    repository: &dyn Repository,
    plan: &BatchPlan,
) -> Result<BTreeMap<SnapshotId, EngineError>, Failed> {
    let mut failed = BTreeMap::new();
    let mut relists = 0;
    let mut queue: VecDeque<Vec<SnapshotId>> = VecDeque::new();
    if !plan.ids.is_empty() {
        queue.push_back(plan.ids.clone());
    }

    while let Some(mut group) = queue.pop_front() {
        let Err(error) = attempt(repository, &group) else {
            continue;
        };
        if let [id] = &group[..] {
            log(&format!("backup {id} could not be deleted: {error}"));
            failed.insert(id.clone(), error);
            continue;
        }

        log(&format!(
            "deleting {} backups failed; retrying in smaller groups: {error}",
            group.len()
        ));
        if relists == MAX_RELISTS {
            queue.extend(group.into_iter().map(|id| vec![id]));
            continue;
        }

        relists += 1;
        let listing = repository.list()?;
        group.retain(|id| listing.contains(id));
        let second = group.split_off(group.len() / 2);
        queue.extend([group, second].into_iter().filter(|half| !half.is_empty()));
    }
    Ok(failed)
}

/// Turns a panic of the engine into an error, so that the other deletions are still confirmed.
fn attempt(repository: &dyn Repository, ids: &[SnapshotId]) -> Result<(), EngineError> {
    catch_unwind(AssertUnwindSafe(|| repository.delete(ids))).unwrap_or_else(|_| {
        Err(EngineError::new(
            ErrorClass::Failed,
            "the deletion was interrupted",
            "the engine panicked",
            "Please report this bug with the pod's log",
        ))
    })
}

#[cfg(test)]
mod tests;
