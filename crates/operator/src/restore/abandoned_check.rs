//! Deletes the dry runs that a killed client has left behind (`docs/design/restores.md#checks-before-writing`).

use holdfast_api::restore::RestorePhase;
use holdfast_api::{Restore, conditions};
use holdfast_core::reasons::{Reason, Severity};
use jiff::{SignedDuration, Timestamp};

/// How long a client has to read the result. The plugin gives up on a blocked check sooner.
const LIFETIME: SignedDuration = SignedDuration::from_secs(60);

/// The time at which to delete a dry run that has ended, or that waits for a user. `None` unless its name was generated,
/// because a GitOps controller would create a named one again.
pub fn expires_at(restore: &Restore) -> Option<Timestamp> {
    if !restore.spec.dry_run || restore.metadata.generate_name.is_none() {
        return None;
    }

    let status = restore.status.as_ref()?;
    let ready = conditions::get(&status.conditions, conditions::READY)?;
    let is_idle = match status.phase? {
        RestorePhase::Completed | RestorePhase::Failed => true,
        RestorePhase::Pending => Reason::parse(&ready.reason)?.severity() == Severity::Error,
        RestorePhase::Resolving | RestorePhase::Restoring | RestorePhase::Unknown => false,
    };
    if !is_idle {
        return None;
    }

    let changes = status
        .conditions
        .iter()
        .map(|condition| condition.last_transition_time.0);
    changes.max()?.checked_add(LIFETIME).ok()
}
