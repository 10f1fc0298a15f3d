//! Lists Restic snapshots consistently while other clients write to the repository.
//!
//! A snapshot that exists throughout is included even if pinning gives it a new id meanwhile. A snapshot that
//! is listed but cannot be fetched counts as present.

use crate::threads::with_threads;
use crate::{Listing, SnapshotInfo};
use holdfast_protocol::ids::SnapshotId;
use rayon::prelude::*;
use std::collections::BTreeSet;

pub(super) const CONTEXT: &str = "cannot list backups";

/// The number of small files that are read at the same time. The storage's latency, not the CPU, limits such reads.
pub(super) const CONCURRENT_READS: usize = 16;

/// Reads every listed snapshot, and lists again whenever one disappeared before it was read.
///
/// `read` returns `None` for a snapshot that has disappeared, and the ID as the error for an unreadable one.
pub(super) fn read_all<I, E>(
    mut list: impl FnMut() -> Result<Vec<I>, E>,
    read: impl Fn(I) -> Option<Result<SnapshotInfo, SnapshotId>> + Sync,
    hex: impl Fn(I) -> SnapshotId,
) -> Result<Listing, E>
where
    I: Copy + Ord + Send + Sync,
{
    let mut listing = Listing::default();
    let mut unread = list()?;
    let mut seen: BTreeSet<I> = unread.iter().copied().collect();

    while !unread.is_empty() {
        let rows: Vec<_> = with_threads(CONCURRENT_READS.min(unread.len()), || {
            unread.par_iter().map(|id| (*id, read(*id))).collect()
        });

        let mut disappeared = BTreeSet::new();
        for (id, row) in rows {
            match row {
                Some(Ok(info)) => listing.snapshots.push(info),
                Some(Err(id)) => listing.unreadable.push(id),
                None => {
                    disappeared.insert(id);
                }
            }
        }
        if disappeared.is_empty() {
            break;
        }

        // A missing snapshot was deleted or rewritten under a new id. If it is still listed, it counts as
        // unreadable.
        let now = list()?;
        let still_listed = now.iter().copied().filter(|id| disappeared.contains(id));
        listing.unreadable.extend(still_listed.map(&hex));
        unread = now.into_iter().filter(|id| seen.insert(*id)).collect();
    }

    listing.snapshots.sort_by(|a, b| a.id.cmp(&b.id));
    listing.unreadable.sort();
    Ok(listing)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::SourceId;
    use jiff::Timestamp;
    use std::collections::BTreeMap;

    fn info(id: u32) -> SnapshotInfo {
        SnapshotInfo {
            id: id.to_string().into(),
            source: SourceId {
                username: String::new(),
                hostname: String::new(),
                path: String::new(),
            },
            start: Timestamp::UNIX_EPOCH,
            end: None,
            cluster: None,
            snapshot_uid: None,
            pinned: false,
            pin_is_ours: false,
            root: None,
            tags: BTreeMap::new(),
            sizes: None,
        }
    }

    /// Readable and unreadable ids, given the results of successive listings.
    fn listed(listings: &[&[u32]], readable: &[u32]) -> (Vec<SnapshotId>, Vec<SnapshotId>) {
        let mut listings = listings.iter();
        let listing = read_all(
            || Ok::<_, ()>(listings.next().expect("unexpected extra listing").to_vec()),
            |id| readable.contains(&id).then(|| Ok(info(id))),
            |id| id.to_string().into(),
        );
        assert!(listings.next().is_none(), "too few listings");
        let listing = listing.unwrap();
        let ids = listing
            .snapshots
            .into_iter()
            .map(|snapshot| snapshot.id)
            .collect();
        (ids, listing.unreadable)
    }

    fn texts(ids: &[u32]) -> Vec<SnapshotId> {
        ids.iter().map(|id| id.to_string().into()).collect()
    }

    #[test]
    fn concurrently_rewritten_snapshot_appears_under_new_id() {
        assert_eq!(listed(&[&[1, 2]], &[1, 2]), (texts(&[1, 2]), vec![]));
        assert_eq!(listed(&[&[1, 2], &[2, 3]], &[2, 3]), (texts(&[2, 3]), vec![]));
        // The snapshot is rewritten again while its first replacement is read.
        assert_eq!(
            listed(&[&[1, 2], &[2, 3], &[2, 4]], &[2, 4]),
            (texts(&[2, 4]), vec![])
        );
    }

    #[test]
    fn deleted_snapshot_is_omitted_and_listed_but_missing_is_unreadable() {
        assert_eq!(listed(&[&[1, 2], &[2]], &[2]), (texts(&[2]), vec![]));
        assert_eq!(listed(&[&[1, 2], &[1, 2]], &[2]), (texts(&[2]), texts(&[1])));
    }
}
