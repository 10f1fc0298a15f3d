//! Tells a user that a restored volume may have only a dump of a database, which Holdfast never loads.

use holdfast_api::hooks::Hooks;

/// Whether a policy's intended hooks may write a dump. Those whose content was not recorded are empty.
pub fn may_write(hooks: Option<Hooks>) -> bool {
    hooks.is_some_and(|hooks| !hooks.before_snapshot.is_empty() || hooks.after_snapshot.is_empty())
}

/// The remark about a backup for which [`may_write`] holds.
pub const REMARK: &str = "The policy has a beforeSnapshot hook. If that writes a dump, you may still have to load it into \
    the database (see docs/database.md#load-the-dump).";

/// The [`REMARK`] about these PVCs, if there are any.
pub fn note(pvcs: &[String]) -> Option<String> {
    (!pvcs.is_empty()).then(|| format!("PVC {}: {REMARK}", pvcs.join(", ")))
}
