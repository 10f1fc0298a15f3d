//! Finds a snapshot's current ID in a repository listing. Rewriting a snapshot, as pinning does, changes its
//! ID.
//!
//! The recorded ID wins if it is listed. Otherwise exactly one entry must match the source and start time,
//! not be recorded by any object, and not be tagged for another existing object or cluster. A start time in
//! whole seconds is too coarse, so the entry must then be tagged for this object. Delete Jobs use a stricter
//! rule, because they do not know which objects exist.

use crate::ids::SnapshotId;
use jiff::Timestamp;

/// The snapshot as recorded in a Snapshot object.
#[derive(Debug, Clone, Copy)]
pub struct Recorded<'a> {
    pub uid: &'a str,
    /// The recorded snapshot ID.
    pub id: &'a SnapshotId,
    /// Start time reported by the repository.
    pub start: Option<Timestamp>,
    pub cluster: &'a str,
}

/// A listed snapshot with the same source.
#[derive(Debug, Clone, Copy)]
pub struct Found<'a> {
    pub id: &'a SnapshotId,
    pub start: Timestamp,
    /// Value of the cluster tag.
    pub cluster: Option<&'a str>,
    pub object: Option<TaggedObject<'a>>,
    /// Some Snapshot object records this ID.
    pub recorded: bool,
}

/// The Snapshot object that a snapshot's tag names.
#[derive(Debug, Clone, Copy)]
pub struct TaggedObject<'a> {
    pub uid: &'a str,
    pub exists: bool,
}

/// Returns the current ID, or `None` if `same_source` has no unambiguous match.
#[must_use]
pub fn resolve_id<'a>(
    recorded: &Recorded<'_>,
    same_source: impl Iterator<Item = Found<'a>> + Clone,
) -> Option<&'a SnapshotId> {
    if let Some(found) = same_source.clone().find(|found| found.id == recorded.id) {
        return Some(found.id);
    }

    let start = recorded.start?;
    let mut candidates = same_source.filter(|found| is_same_backup(recorded, start, found));
    let only = candidates.next()?;
    (candidates.next().is_none() && !only.recorded).then_some(only.id)
}

/// Whether `found` can be a rewritten copy of the recorded snapshot, which started at `start`.
fn is_same_backup(recorded: &Recorded<'_>, start: Timestamp, found: &Found<'_>) -> bool {
    if found.cluster.is_some_and(|tagged| tagged != recorded.cluster) {
        return false;
    }

    let is_own = found.object.is_some_and(|object| object.uid == recorded.uid);
    if start.subsec_nanosecond() == 0 {
        return is_own && found.start.as_second() == start.as_second();
    }

    // This object may have adopted a snapshot tagged for a deleted object.
    let is_unowned = found.object.is_none_or(|object| !object.exists);
    found.start == start && (is_own || is_unowned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start() -> Timestamp {
        Timestamp::new(50, 7).expect("a time")
    }

    fn id(text: &str) -> &'static SnapshotId {
        Box::leak(Box::new(text.into()))
    }

    fn rewritten() -> Found<'static> {
        Found {
            id: id("new"),
            start: Timestamp::UNIX_EPOCH,
            cluster: Some("here"),
            object: Some(TaggedObject {
                uid: "u",
                exists: true,
            }),
            recorded: false,
        }
    }

    fn resolve(start: Option<Timestamp>, found: &[Found<'static>]) -> Option<&'static str> {
        let recorded = Recorded {
            uid: "u",
            id: id("old"),
            start,
            cluster: "here",
        };
        resolve_id(&recorded, found.iter().copied()).map(SnapshotId::as_str)
    }

    #[test]
    fn listed_recorded_id_wins() {
        let new = Found {
            start: start(),
            ..rewritten()
        };
        let old = Found { id: id("old"), ..new };
        assert_eq!(resolve(Some(start()), &[new, old]), Some("old"));
        assert_eq!(resolve(None, &[old]), Some("old"));
    }

    #[test]
    fn new_id_requires_unambiguous_match() {
        let new = Found {
            start: start(),
            ..rewritten()
        };
        assert_eq!(resolve(Some(start()), &[new]), Some("new"));
        let adopted = Found {
            object: Some(TaggedObject {
                uid: "gone",
                exists: false,
            }),
            ..new
        };
        assert_eq!(resolve(Some(start()), &[adopted]), Some("new"));
        let rejected = [
            vec![],
            vec![
                new,
                Found {
                    id: id("newer"),
                    ..new
                },
            ],
            vec![Found {
                recorded: true,
                ..new
            }],
            vec![Found {
                object: Some(TaggedObject {
                    uid: "other",
                    exists: true,
                }),
                ..new
            }],
            vec![Found {
                cluster: Some("there"),
                ..new
            }],
            vec![Found {
                start: Timestamp::UNIX_EPOCH,
                ..new
            }],
        ];
        for found in rejected {
            assert_eq!(resolve(Some(start()), &found), None, "{found:?}");
        }
        assert_eq!(resolve(None, &[new]), None, "a source alone proves nothing");
    }

    #[test]
    fn second_precision_requires_own_tag() {
        let coarse = Timestamp::from_second(50).expect("a time");
        let new = Found {
            start: start(),
            ..rewritten()
        };
        assert_eq!(resolve(Some(coarse), &[new]), Some("new"));
        assert_eq!(resolve(Some(coarse), &[Found { object: None, ..new }]), None);
        let adopted = Found {
            object: Some(TaggedObject {
                uid: "gone",
                exists: false,
            }),
            ..new
        };
        assert_eq!(resolve(Some(coarse), &[adopted]), None);
    }
}
