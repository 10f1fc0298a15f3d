//! Detects objects that the Kopiur operator, which serves the same CRDs, has recently written, using `managedFields`.
//!
//! Such a write pauses only that object, because any tenant can choose a field manager name
//! (`docs/design/runtime.md#other-operators`).

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, ObjectMeta, Time};

/// How long a write by Kopiur pauses an object.
const RECENT: SignedDuration = SignedDuration::from_mins(2);

/// Matches the Kopiur operator but not its CLI, whose field managers start with `kubectl`.
const MANAGER_PREFIX: &str = "kopiur";

fn is_foreign(entry: &ManagedFieldsEntry) -> bool {
    let manager = entry.manager.as_deref().unwrap_or_default();
    manager.starts_with(MANAGER_PREFIX)
}

fn written_at(entry: &ManagedFieldsEntry) -> Option<Timestamp> {
    entry.time.as_ref().map(|Time(at)| *at)
}

/// Drops all `managedFields` entries except Kopiur's, to save memory in the cache. Also drops future-dated entries.
pub fn trim_managed_fields(metadata: &mut ObjectMeta, now: Timestamp) {
    let entries = metadata.managed_fields.take().into_iter().flatten();
    let kept: Vec<_> = entries
        .filter(is_foreign)
        .filter(|entry| written_at(entry).is_some_and(|at| at <= now + RECENT))
        .collect();
    metadata.managed_fields = (!kept.is_empty()).then_some(kept);
}

/// Whether Kopiur owns any field of the object.
#[must_use]
pub fn has_written(metadata: &ObjectMeta) -> bool {
    metadata.managed_fields.iter().flatten().any(is_foreign)
}

/// The Kopiur field manager that wrote the object within two minutes of `now`, if any.
#[must_use]
pub fn recent_writer(metadata: &ObjectMeta, now: Timestamp) -> Option<&str> {
    metadata
        .managed_fields
        .iter()
        .flatten()
        .filter(|entry| is_foreign(entry))
        .filter(|entry| written_at(entry).is_some_and(|at| now.duration_since(at).abs() <= RECENT))
        .find_map(|entry| entry.manager.as_deref())
}

/// Explains why an object with a [`recent_writer`] is not being reconciled.
#[must_use]
pub fn paused_message(manager: &str) -> String {
    format!(
        "The field manager {manager}, which looks like the Kopiur operator, recently wrote this object. Holdfast resumes work on it two minutes after the last such write. Stop Kopiur, or rename the field manager."
    )
}

/// When the pause after Kopiur's last write ends.
#[must_use]
pub fn paused_until(metadata: &ObjectMeta) -> Option<Timestamp> {
    let entries = metadata.managed_fields.iter().flatten().filter(|e| is_foreign(e));
    let last = entries.filter_map(written_at).max()?;
    last.checked_add(RECENT).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn now() -> Timestamp {
        "2026-01-01T00:10:00Z".parse().unwrap()
    }

    fn fields(manager: &str, written: &str) -> Vec<ManagedFieldsEntry> {
        serde_json::from_value(json!([
            { "manager": "holdfast", "operation": "Update", "time": "2026-01-01T00:09:59Z" },
            { "manager": manager, "operation": "Update", "time": written },
        ]))
        .unwrap()
    }

    #[test]
    fn kopiur_write_pauses_the_object_for_two_minutes() {
        let is_paused = |manager, written| {
            let mut metadata = ObjectMeta {
                managed_fields: Some(fields(manager, written)),
                ..ObjectMeta::default()
            };
            trim_managed_fields(&mut metadata, now());
            assert!(paused_until(&metadata).is_none_or(|until| until <= now() + RECENT));
            recent_writer(&metadata, now()) == Some(manager)
        };
        assert!(!is_paused("kubectl-kopiur", "2026-01-01T00:09:50Z"));
        assert!(!is_paused("kopiur-controller", "2026-01-01T00:07:59Z"));
        assert!(is_paused("kopiur-controller", "2026-01-01T00:08:00Z"));
        assert!(!is_paused("kopiur-controller", "2027-01-01T00:00:00Z"));
    }
}
