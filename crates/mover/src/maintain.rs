//! The maintenance operation: frees repository data that no snapshot references.
//!
//! It is skipped if another client owns maintenance, unless the job spec takes over. The operator ensures
//! that no delete Job runs concurrently.

use crate::failure::Failed;
use crate::log::log;
use holdfast_core::periodic::maintenance::lease::{Found, Lease, Takeover, lease};
use holdfast_core::units;
use holdfast_engine::{Effort, Maintainer, Repository};
use holdfast_protocol::outcome::OperationResult;
use holdfast_protocol::work::{Abandoned, Ownership};

/// Runs maintenance unless another client owns it. `clusters` are the IDs under which this cluster took snapshots.
pub(crate) fn run(
    repository: &mut dyn Repository,
    clusters: &[&str],
    effort: Effort,
    ownership: &Ownership,
    abandoned: Option<&Abandoned>,
) -> Result<OperationResult, Failed> {
    // This runs even if another client owns maintenance, because only this cluster knows that its backups have ended.
    if effort == Effort::Full
        && let Some(abandoned) = abandoned
        && let Some(kopia) = repository.as_kopia()
    {
        let count = kopia.delete_incomplete(clusters, abandoned)?;
        log(&format!("deleted {count} partial results of interrupted backups"));
    }

    let recorded = repository.maintainer()?;
    let is_successor = recorded
        .as_ref()
        .is_some_and(|owner| ownership.predecessors.contains(&owner.name));
    let takeover = if ownership.take_over || is_successor {
        Takeover::Force
    } else {
        Takeover::Never
    };

    match lease(current_owner(recorded.as_ref()), &ownership.owner, takeover) {
        Lease::Owned => {}
        Lease::Claim => {
            log(&format!("setting the maintenance owner to {}", ownership.owner));
            repository.set_maintainer(&ownership.owner)?;
        }
        Lease::Yield => {
            let last_run = recorded.as_ref().and_then(|maintainer| maintainer.last_run);
            let owner = recorded.map(|maintainer| maintainer.name).unwrap_or_default();
            log(&format!("skipping maintenance: the owner is {owner}"));
            // The owner is reported even if the size is unreadable.
            let stored_bytes = repository.stored_bytes().ok();
            return Ok(OperationResult::NotOwner {
                stored_bytes,
                owner,
                last_run,
            });
        }
    }

    let reclaimed = repository.reclaim(effort, Some(&ownership.owner))?;
    log(&format!(
        "freed {}, marked {}",
        units::bytes(reclaimed.freed_bytes),
        units::bytes(reclaimed.marked_bytes)
    ));

    Ok(OperationResult::Maintained {
        freed_bytes: reclaimed.freed_bytes,
        marked_bytes: reclaimed.marked_bytes,
        // Maintenance succeeded even if the size is unreadable.
        stored_bytes: repository.stored_bytes().ok(),
        // Only some repository formats record an owner.
        owner: recorded.map(|_| ownership.owner.clone()),
    })
}

fn current_owner(recorded: Option<&Maintainer>) -> Found<'_> {
    match recorded {
        None => Found::Unsupported,
        Some(maintainer) if maintainer.name.is_empty() || maintainer.is_default => Found::Unowned,
        Some(maintainer) => Found::Owner(&maintainer.name),
    }
}
