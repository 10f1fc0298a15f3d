//! The delete operation: deletes a batch of snapshots and checks that they are gone
//! (`docs/design/deletion.md#results`).
//!
//! Normally this is one engine call. After an error the batch is bisected until each id is deleted or has
//! failed alone. Results come only from a listing made after the last deletion; if that fails, nothing is
//! confirmed.

use crate::failure::{Failed, failure, failure_of};
use crate::log::log;
use crate::plan::{self, BatchPlan};
use holdfast_engine::{EngineError, ErrorClass, Repository};
use holdfast_protocol::outcome::{FailureClass, MISSING_LIMIT, OperationResult};
use holdfast_protocol::result_codes;
use holdfast_protocol::work::BatchMember;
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
    others: &[String],
) -> Result<OperationResult, Failed> {
    let listing = repository.list()?;
    let plan = plan::plan(members, kept, others, &listing, clusters);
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
        log(&missing(&plan));
    }
    let failed = delete_bisecting(repository, &plan)?;
    let readback = repository.list()?;
    let unsuccessful = failed.keys().cloned().collect();
    let result_codes = plan::result_codes(members, &plan, &unsuccessful, &readback);
    let confirmed = result_codes.iter().filter(|code| code.confirms()).count();
    log(&format!("{confirmed} of {} deletions confirmed", members.len()));
    let result = OperationResult::Batch {
        missing: plan.missing.iter().take(MISSING_LIMIT).cloned().collect(),
        result_codes: result_codes::write(&result_codes),
    };
    let unsuccessful = || {
        members
            .iter()
            .zip(&result_codes)
            .enumerate()
            .filter(|(_, (_, code))| **code == result_codes::ResultCode::Failed)
    };
    let Some((number, (first, _))) = unsuccessful().next() else {
        if result_codes.contains(&result_codes::ResultCode::KeptSnapshotMissing) {
            return Err(Failed {
                failure: failure(FailureClass::OperationFailed, missing(&plan)),
                result: Box::new(result),
            });
        }
        return Ok(result);
    };
    // Keep the first error's class, so that a read-only volume counts against the repository and not the
    // snapshots.
    let rewritten = plan.rewritten.get(&number).and_then(|id| failed.get(id));
    let why = failed.get(&first.snapshot_id).or(rewritten).map_or_else(
        || {
            let why = "the backup, or a backup that retention kept in its place, is unreadable";
            failure(FailureClass::OperationFailed, why)
        },
        failure_of,
    );
    Err(Failed {
        failure: why.map(|why| {
            format!(
                "{} of {} backups could not be deleted; first, backup {}: {why}",
                unsuccessful().count(),
                members.len(),
                first.snapshot_id,
            )
        }),
        result: Box::new(result),
    })
}

/// Explains why prunes were skipped.
fn missing(plan: &BatchPlan) -> String {
    let unjustified = plan
        .actions
        .iter()
        .filter(|action| **action == plan::Action::Keep(result_codes::ResultCode::KeptSnapshotMissing))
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
) -> Result<BTreeMap<String, EngineError>, Failed> {
    let mut failed = BTreeMap::new();
    let mut relists = 0;
    let mut queue: VecDeque<Vec<String>> = VecDeque::new();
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
        let listing = repository.list().map_err(|e| Failed::from(failure_of(&e)))?;
        group.retain(|id| listing.contains(id));
        let second = group.split_off(group.len() / 2);
        queue.extend([group, second].into_iter().filter(|half| !half.is_empty()));
    }
    Ok(failed)
}

fn attempt(repository: &dyn Repository, ids: &[String]) -> Result<(), EngineError> {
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
