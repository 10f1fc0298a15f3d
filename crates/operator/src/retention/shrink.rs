//! Exempts a Snapshot from its policy's retention when later backups of the source are much smaller
//! (`docs/design/retention.md#sources-that-shrink`). The recent sizes are stored in the policy's status.

use super::decide::{PolicyDecision, PolicyFacts};
use crate::cache::retention::{counts, ended_at, group, size_history};
use crate::cache::views::SnapshotView;
use holdfast_api::policy::{BackupSize, SourceSizes};
use holdfast_core::retention::shrink::{Backup, SizeHistory};
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

fn store(source: String, history: SizeHistory) -> SourceSizes {
    let size = |Backup { id, ended_at, bytes }, recovered_at| BackupSize {
        id,
        ended_at,
        bytes: bytes.try_into().unwrap_or(i64::MAX),
        recovered_at,
    };
    let exempt = history.exempt.into_iter();
    SourceSizes {
        source,
        recent: history
            .recent
            .into_iter()
            .map(|backup| size(backup, None))
            .collect(),
        exempt: exempt.map(|e| size(e.backup, e.recovered_at)).collect(),
    }
}

/// Updates the sizes in `decision`, and returns the UIDs of the Snapshots that are exempt.
pub(super) fn exempt(facts: &PolicyFacts, decision: &mut PolicyDecision, now: Timestamp) -> BTreeSet<String> {
    let backup = |view: &&SnapshotView| {
        Some(Backup {
            id: view.snapshot_id()?.to_owned(),
            ended_at: ended_at(view, now)?,
            bytes: view.status.as_ref()?.stats.as_ref()?.size_bytes.try_into().ok()?,
        })
    };
    let mut groups: BTreeMap<String, Vec<&SnapshotView>> = BTreeMap::new();
    // A safety backup also holds the excluded files, so its size is not comparable.
    for view in facts
        .snapshots
        .iter()
        .filter(|view| counts(view) && !view.is_safety_backup())
    {
        groups
            .entry(group(view).unwrap_or_default())
            .or_default()
            .push(view);
    }
    let stored = std::mem::take(&mut decision.sizes);
    let mut exempt = BTreeMap::new();
    for (source, mut views) in groups {
        let known = stored.iter().find(|sizes| sizes.source == source);
        let mut history = known.map(size_history).unwrap_or_default();
        let pvc = views.iter().find_map(|view| view.recorded_pvc());
        let volume = pvc.and_then(|pvc| facts.volumes.get(pvc));
        let unrestored_since = volume
            .filter(|volume| volume.lacks_earlier_data())
            .map(|volume| volume.created_at);
        history.update(views.iter().filter_map(backup).collect(), unrestored_since, now);
        views.retain(|view| view.snapshot_id().is_some_and(|id| history.is_exempt(id)));
        exempt.extend(views.iter().map(|view| (view.key().name, view.uid().to_owned())));
        if !history.recent.is_empty() {
            decision.sizes.push(store(source, history));
        }
    }
    let names: Vec<&str> = exempt.keys().map(String::as_str).collect();
    decision.shrank = (!names.is_empty()).then(|| format!(
        "Retention keeps Snapshot {}, because a later backup was much smaller or is of a re-created PVC. Check \
         whether the volume lost data. The exemption ends when you delete the Snapshot, or seven days after the PVC \
         has its data back.",
        names.join(" and ")
    ));
    exempt.into_values().collect()
}
