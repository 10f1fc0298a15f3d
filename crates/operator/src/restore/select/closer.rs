//! Finds the backup in the recycle bin that a Restore's `asOf` passes over (`docs/design/history.md#choosing-a-backup`).

use crate::cache::Cache;
use crate::restore::facts::{RestoreFacts, SourceLookup};
use holdfast_core::restore::is_exact_time;
use kube::ResourceExt as _;

/// Sentences that name the closest such backup. `None` if there is none, or the lookup has not ended.
///
/// Only `fromPolicy` skips the recycle bin. Both a lookup and a selected snapshot imply access to the source's namespace.
#[must_use]
pub fn describe(cache: &Cache, facts: &RestoreFacts) -> Option<String> {
    let spec = &facts.restore.spec;
    let from = spec.source.from_policy.as_ref()?;
    let as_of = from.as_of?;

    let (path, unique_id) = match (facts.resolved(), &facts.source) {
        (Some(resolved), _) => (&resolved.identity.as_ref()?.source_path, &resolved.unique_id),
        (None, Some(SourceLookup::Query(query))) if super::has_found_nothing(facts) => {
            (query.wanted.path.as_ref()?, &query.unique_id)
        }
        (None, _) => return None,
    };
    let selected = facts.resolved().and_then(|resolved| resolved.start_time);
    if selected.is_some_and(|start| is_exact_time(as_of, start)) {
        return None;
    }

    let entries = cache.bin_entries_in(facts.source_namespace());
    let of_source = entries.iter().filter(|entry| {
        let binned = &entry.spec.snapshot;
        // Without `spec.repository`, the policy's former repositories count too.
        let is_in_repository = spec.repository.is_none() || unique_id.as_ref() == Some(&binned.unique_id);
        is_in_repository
            && binned.namespace == facts.source_namespace()
            && binned.policy.as_ref() == Some(&from.name)
            && binned.identity.source_path == *path
    });
    let (start, name) = of_source
        .filter_map(|entry| Some((entry.start_if_usable()?, entry.name_any())))
        .filter(|(start, _)| *start <= as_of && Some(*start) > selected)
        .max()?;

    Some(format!(
        "The recycle bin has a closer match for asOf: DeletedSnapshot {name}. To restore that backup, use {start} as asOf."
    ))
}
