//! Decides whether a SnapshotPolicy adopts a snapshot found in its repository, which makes the snapshot
//! subject to the policy's retention (`docs/design/retention.md#adoption`).
//!
//! A snapshot is not adopted if:
//! - it belongs to another live cluster, namespace or identity, or a Snapshot object already records it;
//! - two policies use its identity, or any input is unknown;
//! - its object was deleted with the data retained while this policy existed;
//! - it is untagged and newer than the policy, because another client is then still managing it.
//!
//! An adopted snapshot keeps its earlier Retain policy and any pin. Callers pass entries of a complete
//! listing.

use crate::deletion::Policy;
use crate::history::Origin;
use crate::identity::recorded_namespace;

/// Whether a Snapshot object records the snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Recorded {
    /// No object does, apart from discovered Snapshots.
    Free,
    /// An object records it, or may once its Job's result is read. Includes terminating objects.
    ByObject,
    /// The caches cannot answer.
    Unknown,
}

/// The journal's record of an earlier Snapshot object that was removed with its data retained.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum JournalEntry {
    /// There is no entry.
    Nothing,
    /// The settings of the removed object.
    Released {
        /// Effective deletion policy.
        policy: Policy,
        /// Whether the object was pinned.
        pinned: bool,
    },
    /// The journal cannot be read.
    Unreadable,
}

/// A snapshot's source, `username@hostname:path`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Identity<'a> {
    pub username: &'a str,
    pub hostname: &'a str,
    pub path: &'a str,
}

/// A snapshot in a repository listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Found<'a> {
    /// Who took the snapshot, [according to its tag](Origin::of_tag).
    pub origin: Origin,
    /// Whether an object records the snapshot.
    pub recorded: Recorded,
    /// The snapshot's source.
    pub identity: Identity<'a>,
    pub journal_entry: JournalEntry,
    /// The snapshot is pinned in the repository.
    pub pinned: bool,
    /// The data was retained while the adopting policy existed. Adoption would let retention prune data that
    /// was kept on purpose.
    pub retained: bool,
    /// The snapshot is newer than the adopting policy, or the order is unknown.
    pub taken_since: bool,
}

/// The SnapshotPolicy that may adopt the snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Adopter<'a> {
    pub namespace: &'a str,
    /// Identity of one of the policy's sources.
    pub identity: Identity<'a>,
    /// The repository is a ClusterRepository.
    pub shared: bool,
    /// The repository lets the policy's namespace use other hostnames.
    pub grants_hostname: bool,
    /// The deletion policy for the policy's Snapshots.
    pub policy: Policy,
    /// Another policy uses the same identity.
    pub contested: bool,
}

/// The adoption decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Adoption {
    /// The policy adopts the snapshot.
    Adopt {
        /// `spec.deletionPolicy` of the new object.
        policy: Policy,
        /// Whether the snapshot is exempt from retention.
        pinned: bool,
    },
    /// The snapshot remains a discovered Snapshot.
    Leave(SkipReason),
}

/// Why a snapshot is not adopted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SkipReason {
    /// Tagged by another cluster.
    OtherCluster,
    /// Already recorded by a Snapshot object.
    AlreadyRecorded,
    /// The source identity differs.
    OtherIdentity,
    /// The hostname belongs to another namespace of the ClusterRepository.
    OtherNamespace,
    /// Several policies use the identity.
    Contested,
    /// Retained on purpose while this policy existed.
    RetainedUnderPolicy,
    /// Created after the policy by another client, which may still be active.
    CreatedByOtherClient,
    /// An input is unknown; retried later.
    Unknown,
}

/// Decides whether `adopter` adopts `found`. The first matching rule wins.
#[must_use]
pub fn adopt(found: &Found<'_>, adopter: &Adopter<'_>) -> Adoption {
    check_cluster(found)
        .or_else(|| check_unrecorded(found))
        .or_else(|| check_identity(found, adopter))
        .or_else(|| check_conflicts(found, adopter))
        .map_or_else(|| adopt_with(found, adopter.policy), Adoption::Leave)
}

fn check_cluster(found: &Found<'_>) -> Option<SkipReason> {
    (found.origin == Origin::OtherCluster).then_some(SkipReason::OtherCluster)
}

fn check_unrecorded(found: &Found<'_>) -> Option<SkipReason> {
    match found.recorded {
        Recorded::Free => None,
        Recorded::ByObject => Some(SkipReason::AlreadyRecorded),
        Recorded::Unknown => Some(SkipReason::Unknown),
    }
}

fn check_identity(found: &Found<'_>, adopter: &Adopter<'_>) -> Option<SkipReason> {
    // The identity comparison below checks the cluster suffix.
    let owner = recorded_namespace(found.identity.hostname);
    if adopter.shared && !adopter.grants_hostname && owner != adopter.namespace {
        return Some(SkipReason::OtherNamespace);
    }
    (found.identity != adopter.identity).then_some(SkipReason::OtherIdentity)
}

fn check_conflicts(found: &Found<'_>, adopter: &Adopter<'_>) -> Option<SkipReason> {
    if adopter.contested {
        return Some(SkipReason::Contested);
    }
    if found.retained {
        return Some(SkipReason::RetainedUnderPolicy);
    }

    (found.origin == Origin::OtherTool && found.taken_since).then_some(SkipReason::CreatedByOtherClient)
}

/// Applies the stricter of the previous and the new deletion policy, and preserves any pin.
fn adopt_with(found: &Found<'_>, given: Policy) -> Adoption {
    match found.journal_entry {
        JournalEntry::Unreadable => Adoption::Leave(SkipReason::Unknown),
        JournalEntry::Nothing => Adoption::Adopt {
            policy: retain_if_unknown(given),
            pinned: found.pinned,
        },
        JournalEntry::Released { policy, pinned } => Adoption::Adopt {
            policy: match policy {
                Policy::Delete => retain_if_unknown(given),
                Policy::Orphan => Policy::Orphan,
                Policy::Retain | Policy::Unknown => Policy::Retain,
            },
            pinned: pinned || found.pinned,
        },
    }
}

/// An unrecognized policy keeps the data.
fn retain_if_unknown(policy: Policy) -> Policy {
    match policy {
        Policy::Unknown => Policy::Retain,
        Policy::Delete | Policy::Retain | Policy::Orphan => policy,
    }
}
