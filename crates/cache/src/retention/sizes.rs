//! Reads and writes `status.retention.sizes`, which has each source's recent sizes and its exemptions.

use crate::views::SnapshotView;
use holdfast_api::SnapshotPolicy;
use holdfast_api::policy::{BackupSize, SourceSizes};
use holdfast_core::history::Sizes;
use holdfast_core::retention::shrink::{Backup, Exemption, SizeHistory, Term};
use std::sync::Arc;

/// The entries of the policy's `status.retention.sizes`.
pub fn sizes_of(policy: &SnapshotPolicy) -> impl Iterator<Item = &SourceSizes> {
    let retention = policy.status.iter().flat_map(|status| &status.retention);
    retention.flat_map(|retention| &retention.sizes)
}

/// Converts the entries for one [`group`](super::group). A renamed repository keeps the entries that were stored under
/// its former name.
#[must_use]
pub fn stored_sizes<'a>(stored: impl Iterator<Item = &'a SourceSizes>, group: &str) -> Sizes {
    merged(stored.filter(|sizes| without_repository_name(&sizes.source) == without_repository_name(group)))
}

/// The sizes that deleted policies have left on the discovered Snapshots of a PVC.
#[must_use]
pub fn discovered_sizes(snapshots: &[Arc<SnapshotView>]) -> Sizes {
    merged(
        snapshots
            .iter()
            .filter_map(|view| view.discovered()?.sizes.as_deref()),
    )
}

/// A lineage has several entries after an adoption, and while a renamed repository has both names.
fn merged<'a>(entries: impl Iterator<Item = &'a SourceSizes>) -> Sizes {
    let mut entries: Vec<_> = entries.collect();
    entries.sort_by_key(|entry| entry.recent.last().map(|newest| newest.ended_at));

    let mut sizes = Sizes::new();
    for entry in entries.into_iter().rev() {
        sizes
            .entry(entry.lineage.clone())
            .or_default()
            .merge(size_history(entry));
    }
    sizes
}

/// The unique ID and the path of a group.
fn without_repository_name(group: &str) -> Option<&str> {
    group.split_once('|').map(|(_, rest)| rest)
}

fn size_history(stored: &SourceSizes) -> SizeHistory {
    let exempt = stored.exempt.iter().map(|size| Exemption {
        backup: backup(size),
        term: if size.accepted {
            Term::Accepted
        } else {
            size.expires_at.map_or(Term::Open, Term::Until)
        },
        dropped_after: size.dropped_after,
        recovered_at: size.recovered_at,
        missing_since: size.missing_since,
    });
    SizeHistory {
        recent: stored.recent.iter().map(backup).collect(),
        exempt: exempt.collect(),
        expired_through: stored.expired_through,
    }
}

fn backup(size: &BackupSize) -> Backup {
    Backup {
        id: size.id.clone(),
        ended_at: size.ended_at,
        bytes: size.bytes.try_into().unwrap_or_default(),
    }
}

/// Converts the sizes of one lineage to an entry.
pub(super) fn entry(source: &str, lineage: String, history: SizeHistory) -> SourceSizes {
    let recent = history.recent.into_iter().map(|backup| Exemption {
        backup,
        ..Exemption::default()
    });
    SourceSizes {
        source: source.to_owned(),
        lineage,
        recent: recent.map(backup_size).collect(),
        exempt: history.exempt.into_iter().map(backup_size).collect(),
        expired_through: history.expired_through,
    }
}

fn backup_size(exemption: Exemption) -> BackupSize {
    BackupSize {
        id: exemption.backup.id,
        ended_at: exemption.backup.ended_at,
        bytes: exemption.backup.bytes.try_into().unwrap_or(i64::MAX),
        dropped_after: exemption.dropped_after,
        recovered_at: exemption.recovered_at,
        accepted: exemption.term == Term::Accepted,
        expires_at: if let Term::Until(end) = exemption.term {
            Some(end)
        } else {
            None
        },
        missing_since: exemption.missing_since,
    }
}
