//! Decides which SnapshotPolicy adopts each snapshot that is in the repository but has no Snapshot object
//! (other than a read-only `discovered` one). An adopted snapshot becomes subject to the policy's retention.
//!
//! The rule is `holdfast_core::catalog::adopt`, applied to the policies with the same user, host and path
//! as the snapshot. Whether a policy also adopts what its retention prunes at once is decided by `may_prune_at_once`
//! (`docs/design/retention.md#adoption`).

use super::adopted;
use super::index::{Ambiguities, Protection};
use crate::cache::Cache;
use crate::cache::health::PvcState;
use crate::cache::keys::ObjectKey;
use crate::cache::retention::{Facts, Input};
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::repository_state::adoption;
use crate::repository_state::journal::{Entries, Entry};
use crate::targets;
use holdfast_api::SnapshotPolicy;
use holdfast_api::shared::{AdoptionMode, DeletionPolicy};
use holdfast_core::catalog::adopt::{
    Adopter, Adoption, Found, Identity, JournalEntry, Recorded, SkipReason, adopt,
};
use holdfast_core::deletion::Policy;
use holdfast_core::history::Origin;
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::work::SourceId;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// One source of a SnapshotPolicy with adoption enabled.
#[derive(Debug, Clone)]
pub struct AdoptingPolicy {
    pub policy: Arc<SnapshotPolicy>,
    /// The user, host and path that the policy backs up.
    pub source: SourceId,
    /// The policy's existing Snapshots.
    pub snapshots: Arc<[Arc<SnapshotView>]>,
    /// The PVC of the source, whose acceptances retention considers.
    pub pvc: Option<Arc<PvcState>>,
}

impl AdoptingPolicy {
    fn key(&self) -> ObjectKey {
        ObjectKey::of(self.policy.as_ref())
    }

    fn uid(&self) -> Option<&str> {
        self.policy.metadata.uid.as_deref()
    }
}

/// Returns the valid policies that adopt from this repository.
#[must_use]
pub fn adopters(cache: &Cache, repository: &RepositoryView) -> Vec<AdoptingPolicy> {
    let queue = cache.queue_of(&repository.key);
    let selected = cache
        .policies_naming(&repository.key)
        .into_iter()
        .filter(|policy| !cache.is_outsider(&queue, &ObjectKey::of(&**policy).namespace))
        .filter(|policy| {
            policy.metadata.deletion_timestamp.is_none()
                && holdfast_api::validate::policy(&policy.spec).is_empty()
                && adoption::mode(policy, repository) == AdoptionMode::Adopt
        });

    // The targets of a policy share one decoded copy of its Snapshots.
    let mut decoded = BTreeMap::new();
    selected
        .flat_map(|policy| targets::of(cache, &policy))
        .filter(|target| target.repository_key().as_ref() == Some(&repository.key))
        .filter_map(|target| {
            let policy = Arc::clone(&target.policy);
            let key = ObjectKey::of(policy.as_ref());
            let source = crate::identity::source(cache, &key, &target)?;
            let pvc = cache.pvc(&ObjectKey::new(&key.namespace, target.pvc_name()));
            let snapshots = decoded
                .entry(key)
                .or_insert_with_key(|key| Arc::from(cache.snapshots_of_policy(key)));
            Some(AdoptingPolicy {
                source,
                snapshots: Arc::clone(snapshots),
                pvc,
                policy,
            })
        })
        .collect()
}

/// A snapshot selected for adoption.
#[derive(Debug, Clone)]
pub struct Adoptee<'a> {
    pub listed: &'a ListedSnapshot,
    pub policy: Arc<SnapshotPolicy>,
    /// `spec.deletionPolicy` of the new Snapshot.
    pub deletion_policy: DeletionPolicy,
    /// `spec.pin` of the new Snapshot.
    pub pinned: bool,
    /// What the journal has about the snapshot, or an empty entry.
    pub journal_entry: Entry,
}

/// The result of adoption for one policy.
#[derive(Debug, Clone)]
pub struct PolicyReport {
    pub policy: Arc<SnapshotPolicy>,
    /// Number of snapshots adopted in this scan.
    pub adopted: usize,
    /// Number of snapshots skipped because retention would prune them immediately.
    pub skipped: usize,
    /// Other policies that match the same adoptable snapshots.
    pub contested_with: BTreeSet<String>,
    /// Set if snapshots could be adopted but adoption is paused.
    pub paused: Option<PauseReason>,
}

/// Why adoption is paused for a policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PauseReason {
    /// The journal of retained snapshots is missing entries.
    JournalIncomplete,
    /// This Snapshot has no status yet, so any listed snapshot could belong to it.
    StatusPending(ObjectKey),
    /// This Snapshot has lost its status, so any listed snapshot could belong to it.
    StatusLost(ObjectKey),
    /// This Snapshot has an unlisted ID and no start time, so it may be listed under a new ID.
    Renamed(ObjectKey),
}

impl PauseReason {
    /// Whether the pause will end without user action, so that another scan is worthwhile.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::StatusPending(_))
    }
}

/// Inputs of the adoption decision.
pub struct Inputs<'a> {
    pub repository: &'a RepositoryView,
    pub adopters: &'a [AdoptingPolicy],
    /// Journal entries of retained snapshots.
    pub journal: &'a Entries,
    /// Whether the journal is missing entries.
    pub incomplete: bool,
    /// Whether a pruned snapshot moves to a recycle bin.
    pub has_bin: bool,
    /// UID of this cluster.
    pub cluster: &'a str,
    pub now: Timestamp,
}

/// The result of [`decide`].
pub struct Decision<'a> {
    pub adoptees: Vec<Adoptee<'a>>,
    pub reports: Vec<PolicyReport>,
    /// The snapshots that the policy with their source will not adopt, each with the UID of that policy.
    pub declined: HashMap<&'a SnapshotId, String>,
}

/// Selects the snapshots to adopt and returns a report for every policy. `protection_of` returns the
/// protection that users set on the discovered Snapshot with a given ID.
#[must_use]
pub fn decide<'a>(
    inputs: &Inputs<'_>,
    unowned: &[&'a ListedSnapshot],
    protection_of: impl Fn(&SnapshotId) -> Protection,
    ambiguities: &Ambiguities,
) -> Decision<'a> {
    let mut by_source: HashMap<&SourceId, Vec<&ListedSnapshot>> = HashMap::new();
    for listed in unowned {
        by_source.entry(&listed.source).or_default().push(listed);
    }
    let mut policies: HashMap<&SourceId, Vec<ObjectKey>> = HashMap::new();
    for adopter in inputs.adopters {
        policies.entry(&adopter.source).or_default().push(adopter.key());
    }

    let mut adoptees: Vec<Adoptee<'a>> = Vec::new();
    let mut reports = Vec::new();
    let mut declined = HashMap::new();
    for adopter in inputs.adopters {
        let key = adopter.key();
        let matching = &policies[&adopter.source];
        let ambiguity = ambiguities.pause_reason(&key, &adopter.source);

        let mut selected = Vec::new();
        let mut contested = false;
        let mut paused = None;
        let of_source = by_source.get(&adopter.source).cloned().unwrap_or_default();
        for listed in candidates(inputs, of_source.clone()) {
            let protection = protection_of(&listed.snapshot_id);
            match evaluate(inputs, adopter, listed, matching, ambiguity) {
                Adoption::Adopt { policy, pinned } => selected.push(Adoptee {
                    listed,
                    policy: Arc::clone(&adopter.policy),
                    deletion_policy: protection.apply_to(to_api_policy(policy)),
                    pinned: pinned || protection.pin,
                    journal_entry: inputs.journal.get(listed).unwrap_or_default(),
                }),
                Adoption::Leave(SkipReason::Contested) => contested = true,
                Adoption::Leave(SkipReason::Unknown) => {
                    paused = ambiguity.or(Some(&PauseReason::JournalIncomplete))
                }
                Adoption::Leave(_) => {}
            }
        }

        let pruned = pruned_immediately(inputs, adopter, &selected);
        selected.retain(|adoptee| !pruned.contains(&adoptee.listed.snapshot_id));
        if !contested && paused.is_none() {
            let left = of_source.into_iter().filter(|listed| is_final(inputs, listed));
            let uid = adopter.uid().unwrap_or_default();
            declined.extend(left.map(|listed| (&listed.snapshot_id, uid.to_owned())));
        }

        let rivals = matching.iter().filter(|other| contested && **other != key);
        reports.push(PolicyReport {
            policy: Arc::clone(&adopter.policy),
            adopted: selected.len(),
            skipped: pruned.len(),
            contested_with: rivals.map(ToString::to_string).collect(),
            paused: paused.cloned(),
        });
        adoptees.extend(selected);
    }

    reports.dedup_by(merge_reports);
    for adoptee in &adoptees {
        declined.remove(&adoptee.listed.snapshot_id);
    }
    Decision {
        adoptees,
        reports,
        declined,
    }
}

/// Whether a snapshot that this scan does not adopt stays so. The next scan adopts what a schedule left, and so does the
/// scan that follows the declaration that a cluster is replaced.
fn is_final(inputs: &Inputs<'_>, listed: &ListedSnapshot) -> bool {
    origin(inputs, listed) != Origin::OtherCluster
        && cascade_stage(inputs, listed) != Some(CascadeStage::AwaitingDiscovery)
}

/// Adds `next` to `report` and returns true if both are about sources of the same policy.
fn merge_reports(next: &mut PolicyReport, report: &mut PolicyReport) -> bool {
    let same = Arc::ptr_eq(&next.policy, &report.policy);
    if same {
        report.adopted += next.adopted;
        report.skipped += next.skipped;
        report.contested_with.append(&mut next.contested_with);
        report.paused = report.paused.take().or(next.paused.take());
    }
    same
}

/// Leaves out the untagged snapshots of a source that another cluster also backs up. They may be that cluster's history
/// from before its migration to Holdfast.
///
/// Also leaves out inconsistent snapshots, which would displace good ones in retention.
fn candidates<'a>(inputs: &Inputs<'_>, mut of_source: Vec<&'a ListedSnapshot>) -> Vec<&'a ListedSnapshot> {
    if of_source
        .iter()
        .any(|listed| origin(inputs, listed) == Origin::OtherCluster)
    {
        of_source.retain(|listed| listed.cluster.is_some());
    }
    of_source.retain(|listed| !listed.metadata.inconsistent);
    of_source
}

/// Applies the adoption rule to one snapshot. `matching` are all policies with its source, including the adopter.
fn evaluate(
    inputs: &Inputs<'_>,
    adopter: &AdoptingPolicy,
    listed: &ListedSnapshot,
    matching: &[ObjectKey],
    ambiguity: Option<&PauseReason>,
) -> Adoption {
    let origin = origin(inputs, listed);
    let entry = inputs.journal.get(listed);
    let journal_entry = if inputs.incomplete {
        JournalEntry::Unreadable
    } else {
        entry
            .as_ref()
            .map_or(JournalEntry::Nothing, |entry| JournalEntry::Released {
                policy: to_core_policy(entry.policy),
                pinned: entry.pinned,
            })
    };

    let found = Found {
        origin,
        recorded: if ambiguity.is_some() {
            Recorded::Unknown
        } else {
            Recorded::Free
        },
        identity: identity(&listed.source),
        journal_entry,
        pinned: listed.pinned,
        taken_since: taken_since(adopter, listed),
        retained: cascade_stage(inputs, listed) != Some(CascadeStage::Discovered)
            && deleted_under_policy(adopter, listed, origin, entry.as_ref()),
    };

    let key = adopter.key();
    let rules = Adopter {
        namespace: &key.namespace,
        identity: identity(&adopter.source),
        shared: inputs.repository.key.namespace().is_none(),
        // Resolving the policy's identity has checked that the pattern assigns it to this namespace.
        grants_hostname: inputs.repository.identity_pattern.is_some(),
        policy: to_core_policy(adopter.policy.spec.default_deletion_policy),
        contested: matching.len() > 1,
    };
    adopt(&found, &rules)
}

/// The progress of a snapshot that was retained when its schedule was deleted. One scan discovers it and the next
/// adopts it, so that each deletion of a schedule has the visible effect that its event announces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CascadeStage {
    /// This is the first scan since the deletion.
    AwaitingDiscovery,
    /// An earlier scan has seen the snapshot, so its policy may adopt it again.
    Discovered,
}

/// Returns `None` if no deletion of a schedule retained the snapshot, or if no policy adopts from its source.
#[must_use]
pub fn cascade_stage(inputs: &Inputs<'_>, listed: &ListedSnapshot) -> Option<CascadeStage> {
    let entry = inputs
        .journal
        .get(listed)
        .filter(|entry| entry.cascade && entry.at.is_some())?;
    let has_adopter = inputs
        .adopters
        .iter()
        .any(|adopter| adopter.source == listed.source);
    if !has_adopter {
        return None;
    }

    let catalog = inputs.repository.status.catalog.as_ref();
    let last_scan = catalog.and_then(|catalog| catalog.last_scan_started_at);
    if last_scan.is_some_and(|started| entry.is_older(started)) {
        Some(CascadeStage::Discovered)
    } else {
        Some(CascadeStage::AwaitingDiscovery)
    }
}

/// Whether the snapshot's object was deleted during this policy's lifetime: either the journal says so or, without an
/// entry, this cluster took the snapshot after the policy was created. A backup that a user moved to the recycle bin counts
/// for every policy, because it could displace one that the user kept.
///
/// For a safety backup, only the journal counts. A rollback that gives up cancels its safety backup, whose Job may have
/// saved a snapshot that nobody chose to keep.
fn deleted_under_policy(
    adopter: &AdoptingPolicy,
    listed: &ListedSnapshot,
    origin: Origin,
    entry: Option<&Entry>,
) -> bool {
    match entry.filter(|entry| !entry.is_amendment()) {
        Some(entry) if entry.is_deleted() && entry.policy == DeletionPolicy::Delete => true,
        Some(entry) => entry.policy_uid.is_some() && entry.policy_uid.as_deref() == adopter.uid(),
        None if entry.is_some_and(Entry::is_deleted) => true,
        None => origin == Origin::ThisCluster && taken_since(adopter, listed) && !listed.metadata.safety,
    }
}

/// Whether the snapshot may have started after the policy was created.
fn taken_since(adopter: &AdoptingPolicy, listed: &ListedSnapshot) -> bool {
    let created = adopter.policy.metadata.creation_timestamp.as_ref();
    created.is_none_or(|created| listed.start_time >= created.0)
}

/// Returns the IDs of the adoptees that retention would prune immediately.
fn pruned_immediately(
    inputs: &Inputs<'_>,
    adopter: &AdoptingPolicy,
    selected: &[Adoptee<'_>],
) -> BTreeSet<SnapshotId> {
    if selected.is_empty() {
        return BTreeSet::new();
    }

    let mut facts = Facts::of(&adopter.policy, &adopter.snapshots);
    for adoptee in selected {
        facts.sizes.extend(adoptee.journal_entry.sizes.as_deref());
        facts
            .snapshots
            .push(Arc::new(adopted::view(inputs.repository, adoptee, inputs.now)));
    }
    // Only the adoptees' result is used, so the policy's other sources need not have the right PVC.
    let pruned: BTreeSet<_> = Input::new(facts, |_| adopter.pvc.clone(), inputs.now)
        .retain()
        .prune
        .into_iter()
        .collect();

    selected
        .iter()
        .filter(|adoptee| !may_prune_at_once(inputs, adoptee))
        .map(|adoptee| adoptee.listed.snapshot_id.clone())
        .filter(|id| pruned.contains(&adopted::uid(id)))
        .collect()
}

/// Whether to adopt a snapshot even if retention prunes it at once. A user must be able to undo the prune, or must have
/// agreed to it. It must also delete the data, because a prune that keeps the data would lead to another adoption.
fn may_prune_at_once(inputs: &Inputs<'_>, adoptee: &Adoptee<'_>) -> bool {
    let is_allowed = match origin(inputs, adoptee.listed) {
        Origin::ReplacedCluster => true,
        Origin::ThisCluster => inputs.has_bin,
        Origin::OtherCluster | Origin::OtherTool | Origin::NamedCluster | Origin::OtherNamespace => false,
    };
    is_allowed && adoptee.deletion_policy == DeletionPolicy::Delete
}

fn origin(inputs: &Inputs<'_>, listed: &ListedSnapshot) -> Origin {
    let replaced = inputs.repository.replaced_clusters();
    Origin::of_tag(listed.cluster.as_deref(), inputs.cluster, &replaced)
}

fn identity(source: &SourceId) -> Identity<'_> {
    Identity {
        username: &source.username,
        hostname: &source.hostname,
        path: &source.path,
    }
}

fn to_core_policy(policy: DeletionPolicy) -> Policy {
    match policy {
        DeletionPolicy::Delete => Policy::Delete,
        DeletionPolicy::Retain => Policy::Retain,
        DeletionPolicy::Orphan => Policy::Orphan,
        DeletionPolicy::Unknown => Policy::Unknown,
    }
}

fn to_api_policy(policy: Policy) -> DeletionPolicy {
    match policy {
        Policy::Delete => DeletionPolicy::Delete,
        Policy::Orphan => DeletionPolicy::Orphan,
        Policy::Retain | Policy::Unknown => DeletionPolicy::Retain,
    }
}
