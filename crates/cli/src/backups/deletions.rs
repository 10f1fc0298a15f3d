//! Reads the deleted Snapshots whose data still exists, and requests their undeletion or purge.
//!
//! [`Deletion`] is one view of a terminating Snapshot and of an entry in the recycle bin.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use holdfast_api::audit::{Counts, DeletedBy, summarize};
use holdfast_api::bin::Cause;
use holdfast_api::shared::DeletionPolicy;
use holdfast_api::{DeletedSnapshot, Snapshot, SnapshotSchedule, conditions, names};
pub use holdfast_cache::history::pvc_of_deleted as pvc_of;
use holdfast_cache::keys::{ObjectKey, resolve};
use holdfast_cache::standing;
use holdfast_cache::views::SnapshotView;
use holdfast_core::command::Command;
use holdfast_core::deletion::RepositoryKey;
use holdfast_core::history::{Place, Standing};
use holdfast_core::units;
use jiff::Timestamp;
use kube::{Resource as _, ResourceExt as _};
use serde::{Serialize, Serializer};
use serde_with::skip_serializing_none;

use crate::backups::runs::Run as _;
use crate::backups::snapshots;
use crate::client::connect::Connection;
use crate::client::kinds::Kind;
use crate::client::objects;
use crate::client::patch::MergePatch;

/// The values of [`Deletion::kind`].
const SNAPSHOT: &str = "Snapshot";
const DELETED_SNAPSHOT: &str = "DeletedSnapshot";

/// How far a deletion has progressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum State {
    /// The breaker holds the Snapshot. An approval deletes its data at once.
    Held,
    /// The snapshot is in the bin and does not expire without approval.
    ExpiryHeld,
    /// The Snapshot is terminating, and is neither held nor in a delete Job.
    Pending,
    /// The snapshot is in the bin until it expires.
    Recoverable,
    /// Like `Recoverable`, but the repository lacked the backup when its Snapshot was deleted.
    Vanished,
    /// A user asked for the Snapshot back.
    Undeleting,
    /// The data is being deleted.
    Deleting,
}

impl State {
    /// Whether the deletion waits for an approver.
    pub fn is_held(self) -> bool {
        matches!(self, Self::Held | Self::ExpiryHeld)
    }
}

/// A terminating Snapshot or a DeletedSnapshot.
#[skip_serializing_none]
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Deletion {
    /// `Snapshot` or `DeletedSnapshot`.
    pub kind: &'static str,
    /// Namespace of the object.
    pub namespace: String,
    /// Name of the object.
    pub name: String,
    /// Namespace of the deleted Snapshot. Its entry is in the operator's namespace if this one cannot hold it.
    pub snapshot_namespace: String,
    /// Name of the deleted Snapshot.
    pub snapshot: String,
    /// UID of the deleted Snapshot.
    pub uid: String,
    pub policy: Option<String>,
    /// The PVC that was backed up or, if that is unknown, the source path.
    pub pvc: Option<String>,
    #[serde(serialize_with = "as_text")]
    pub repository: Option<RepositoryKey>,
    /// The time that the backup's data is from.
    pub started_at: Option<Timestamp>,
    /// Logical size.
    pub size_bytes: i64,
    pub pinned: bool,
    pub state: State,
    /// A value of [`Cause`].
    pub cause: String,
    pub deleted_at: Option<Timestamp>,
    /// Unset for a prune.
    pub deleted_by: Option<DeletedBy>,
    /// Set for a snapshot in the bin.
    pub expires_at: Option<Timestamp>,
    /// When the hold on a snapshot in the bin began.
    pub held_since: Option<Timestamp>,
    /// See [`snapshots::standing`].
    #[serde(skip)]
    pub standing: Standing,
    /// The doubtful databases that the backup's own record does not accept.
    #[serde(skip)]
    pub doubts: holdfast_protocol::doubts::Doubts,
}

fn as_text<S: Serializer>(key: &Option<RepositoryKey>, serializer: S) -> Result<S::Ok, S::Error> {
    key.as_ref().map(ToString::to_string).serialize(serializer)
}

impl Deletion {
    /// Describes a Snapshot as if it were being deleted.
    pub fn of_snapshot(snapshot: &Snapshot) -> Self {
        let status = snapshot.status.as_ref();
        let annotations = snapshot.annotations();
        let namespace = snapshot.namespace().unwrap_or_default();

        let deletion = status.and_then(|status| status.deletion.as_ref());
        let state = if deletion.is_some_and(|d| d.job.is_some() && d.outcome.is_none()) {
            State::Deleting
        } else if annotations.contains_key(names::UNDELETE) {
            State::Undeleting
        } else if conditions::is_true(snapshot.conditions(), conditions::DELETION_HELD) {
            State::Held
        } else {
            State::Pending
        };

        let cause = annotations.get(names::PRUNE_CAUSE).map(String::as_str);
        let view = SnapshotView::from(snapshot);
        Self {
            kind: SNAPSHOT,
            name: snapshot.name_any(),
            snapshot: snapshot.name_any(),
            snapshot_namespace: namespace.clone(),
            uid: snapshot.uid().unwrap_or_default(),
            policy: snapshots::policy(snapshot).map(str::to_owned),
            pvc: snapshots::pvc(snapshot)
                .or(snapshots::path(snapshot))
                .map(str::to_owned),
            repository: status.and_then(|s| resolve(s.resolved.as_ref()?.repository.as_ref()?, &namespace)),
            started_at: snapshots::data_time(snapshot),
            size_bytes: status
                .and_then(|s| s.stats.as_ref())
                .map_or(0, |stats| stats.size_bytes.max(0)),
            pinned: snapshot.spec.pin || status.and_then(|status| status.pinned) == Some(true),
            state,
            cause: cause.unwrap_or(Cause::External.as_str()).to_owned(),
            deleted_at: snapshot.metadata.deletion_timestamp.as_ref().map(|time| time.0),
            deleted_by: deletion.and_then(|deletion| deletion.deleted_by.as_deref().cloned()),
            expires_at: None,
            held_since: None,
            standing: view.standing(None),
            doubts: view.doubts(None),
            namespace,
        }
    }

    /// Describes an entry of the bin.
    pub fn of_entry(entry: &DeletedSnapshot) -> Self {
        let binned = &entry.spec.snapshot;

        let state = if entry.has_delete_job() {
            State::Deleting
        } else if entry.is_undelete_requested() {
            State::Undeleting
        } else if entry.is_delete_now_requested() {
            State::Deleting
        } else if entry.hold().is_some() {
            State::ExpiryHeld
        } else if binned.vanished {
            State::Vanished
        } else {
            State::Recoverable
        };

        Self {
            kind: DELETED_SNAPSHOT,
            namespace: entry.namespace().unwrap_or_default(),
            name: entry.name_any(),
            snapshot_namespace: binned.namespace.clone(),
            snapshot: binned.name.clone(),
            uid: binned.uid.clone(),
            policy: binned.policy.clone(),
            pvc: Some(pvc_of(entry).unwrap_or(&binned.identity.source_path).to_owned()),
            repository: resolve(entry.repository(), &binned.namespace),
            started_at: entry.data_time(),
            size_bytes: entry.size_bytes(),
            pinned: entry.is_pinned(),
            state,
            cause: entry.spec.cause.as_str().to_owned(),
            deleted_at: Some(binned.deleted_at),
            deleted_by: binned.deleted_by.as_deref().cloned(),
            expires_at: Some(entry.spec.expires_at),
            held_since: entry.hold().map(|hold| hold.since),
            standing: standing::of_entry(entry, None),
            doubts: standing::doubts_of_entry(entry, None),
        }
    }

    /// Whether the object is an entry of the recycle bin, as opposed to a Snapshot.
    pub fn is_in_bin(&self) -> bool {
        self.kind == DELETED_SNAPSHOT
    }

    /// The command that brings the Snapshot back.
    pub fn undelete_command(&self) -> Command {
        let object = format!("{}/{}", self.kind.to_lowercase(), self.name);
        Command::new("undelete").arg(object).namespace(&self.namespace)
    }

    /// The cause in a table. A held Snapshot has none there, because [`explain_holds`] says what happened.
    pub fn cause_in_table(&self) -> &str {
        if self.state == State::Held {
            "-"
        } else {
            &self.cause
        }
    }

    /// The user who deleted the Snapshot, or the policy that pruned it.
    pub fn deleter(&self) -> String {
        let user = self.deleted_by.as_ref().and_then(|by| by.user.clone());
        let policy = self.policy.as_ref().map(|policy| format!("policy {policy}"));
        let is_prune = self.deleted_by.is_none() && self.cause != Cause::External.as_str();
        (if is_prune { policy } else { user }).unwrap_or_else(|| "unknown".to_owned())
    }

    /// Whether retention pruned the snapshot in the ordinary course.
    pub fn is_routine(&self) -> bool {
        self.cause == Cause::Routine.as_str()
    }

    /// Whether the deletion may be an accident, and can be undone. Routine prunes would all come back pinned, so they
    /// are undeleted only by name.
    pub fn is_unusual(&self) -> bool {
        self.state != State::Deleting && (!self.is_routine() || self.state.is_held())
    }

    /// Sets a request annotation on the object. Fails if the object was replaced by another of the same name.
    pub async fn annotate(&self, connection: &Connection, key: &str) -> Result<()> {
        let mut patch = MergePatch::annotation(key, true);
        if !self.is_in_bin() {
            patch = patch.if_uid(&self.uid);
        }

        let kind = Kind::named(self.kind)?;
        kind.patch(connection, Some(&self.namespace), &self.name, &patch)
            .await?;
        Ok(())
    }
}

/// The Snapshots and DeletedSnapshots of one or all namespaces.
#[derive(Debug, Default)]
pub struct Listing {
    pub snapshots: Vec<Snapshot>,
    pub entries: Vec<DeletedSnapshot>,
}

impl Listing {
    /// Lists both kinds in `namespace`, or (`None`) everywhere.
    pub async fn read(connection: &Connection, namespace: Option<&str>) -> Result<Self> {
        // An entry is created before its Snapshot is removed, so this order misses no snapshot that enters the bin.
        Ok(Self {
            snapshots: objects::list(connection, namespace, None).await?,
            entries: objects::list(connection, namespace, None).await?,
        })
    }

    /// The result of [`explain_holds`]. Without permission to list schedules, it does not say that one exists again.
    pub async fn explain_holds(
        &self,
        connection: &Connection,
        namespace: Option<&str>,
    ) -> BTreeMap<RepositoryKey, String> {
        let schedules = objects::list(connection, namespace, None).await;
        explain_holds(&self.snapshots, &schedules.unwrap_or_default(), Counts::Shown)
    }

    /// The deletions that would destroy data, oldest backup first.
    pub fn deletions(&self) -> Vec<Deletion> {
        let mut all: Vec<Deletion> = self.entries.iter().map(Deletion::of_entry).collect();
        let binned: BTreeSet<String> = all.iter().map(|deletion| deletion.uid.clone()).collect();

        let terminating = self.snapshots.iter().filter(|snapshot| destroys_data(snapshot));
        all.extend(
            terminating
                .map(Deletion::of_snapshot)
                .filter(|deletion| !binned.contains(&deletion.uid)),
        );

        all.sort_by_key(|deletion| deletion.started_at);
        all
    }
}

/// The sentences with which each view of a hold begins. `None` if no deletion is held.
pub fn summarize_holds(holder: &str, deletions: &[Deletion]) -> Option<String> {
    let held = || deletions.iter().filter(|deletion| deletion.state.is_held());
    let is_intact = held().all(|deletion| deletion.standing.place != Place::Vanished);
    let intact = if is_intact { "The backups are intact. " } else { "" };
    let count = units::count(held().count(), "backup");

    let summary = format!("{intact}{holder} holds the deletion of {count} until you decide.");
    held().next().is_some().then_some(summary)
}

/// For each repository with held Snapshots, a paragraph that says what happened and what an approval does.
pub fn explain_holds<'a>(
    snapshots: impl IntoIterator<Item = &'a Snapshot>,
    schedules: &[SnapshotSchedule],
    counts: Counts,
) -> BTreeMap<RepositoryKey, String> {
    let existing = schedules
        .iter()
        .filter(|schedule| schedule.metadata.deletion_timestamp.is_none());
    let uids: BTreeMap<_, _> = existing
        .map(|schedule| (ObjectKey::of(schedule), schedule.uid()))
        .collect();

    let mut holds = BTreeMap::<_, (Vec<Deletion>, BTreeSet<String>)>::new();
    for snapshot in snapshots.into_iter().filter(|snapshot| destroys_data(snapshot)) {
        let deletion = Deletion::of_snapshot(snapshot);
        let (State::Held, Some(repository)) = (deletion.state, deletion.repository.clone()) else {
            continue;
        };
        let (held, details) = holds.entry(repository).or_default();

        if let Some(by) = &deletion.deleted_by {
            details.extend(by.setting().map(str::to_owned));
        } else {
            // A hold of format 1 has no record.
            details.insert(
                "An earlier version held some Snapshots, and their condition DeletionHeld says why."
                    .to_owned(),
            );
        }
        let is_recreated = snapshot.owner_references().iter().any(|owner| {
            let current = uids.get(&ObjectKey::new(&deletion.namespace, &owner.name));
            owner.kind == SnapshotSchedule::kind(&())
                && current.is_some_and(|uid| uid.as_ref() != Some(&owner.uid))
        });
        if is_recreated {
            details.insert("The schedule now exists again.".to_owned());
        }
        held.push(deletion);
    }

    let paragraphs = holds.into_iter().map(|(repository, (held, details))| {
        let who =
            Some(summarize(records(&held, repository.namespace()), counts)).filter(|text| !text.is_empty());
        let approval = "Only an approval deletes the backups, at once and permanently.".to_owned();
        let sentences: Vec<_> = who.into_iter().chain(details).chain([approval]).collect();
        (repository, sentences.join(" "))
    });
    paragraphs.collect()
}

/// Says for each user what they deleted, unless no deletion has a record. Names each namespace other than `within`.
pub fn who_deleted<'a>(
    deletions: impl IntoIterator<Item = &'a Deletion>,
    within: Option<&str>,
) -> Option<String> {
    Some(summarize(records(deletions, within), Counts::Shown)).filter(|text| !text.is_empty())
}

fn records<'a>(
    deletions: impl IntoIterator<Item = &'a Deletion>,
    within: Option<&str>,
) -> impl Iterator<Item = (Option<&'a str>, &'a DeletedBy)> {
    deletions.into_iter().filter_map(move |deletion| {
        let namespace = Some(deletion.snapshot_namespace.as_str()).filter(|&name| Some(name) != within);
        Some((namespace, deletion.deleted_by.as_ref()?))
    })
}

/// Whether the Snapshot is being deleted together with its data.
pub fn destroys_data(snapshot: &Snapshot) -> bool {
    let has_data = snapshots::id(snapshot).is_some();
    let has_finalizer = snapshot
        .finalizers()
        .iter()
        .any(|finalizer| finalizer == names::FINALIZER);
    let keeps_data = snapshot.annotations().contains_key(names::SKIP_SNAPSHOT_CLEANUP)
        || matches!(
            snapshot.spec.deletion_policy,
            Some(DeletionPolicy::Retain | DeletionPolicy::Orphan)
        );

    snapshot.metadata.deletion_timestamp.is_some() && has_data && has_finalizer && !keeps_data
}

/// The entry whose Snapshot had this name. Fails if there are several.
pub fn by_snapshot_name<'a>(
    entries: &'a [DeletedSnapshot],
    name: &str,
) -> Result<Option<&'a DeletedSnapshot>> {
    let mut all: Vec<_> = entries
        .iter()
        .filter(|entry| entry.spec.snapshot.name == name)
        .collect();

    if all.len() > 1 {
        let names: Vec<String> = all.iter().map(|entry| entry.name_any()).collect();
        bail!(
            "several deleted Snapshots were named {name}: choose one of {}",
            names.join(", ")
        );
    }
    Ok(all.pop())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{entry, of_pvc};
    use serde_json::json;

    #[test]
    fn snapshot_is_listed_once_and_only_if_its_data_is_at_stake() {
        let deleted = Some(("2026-01-02T01:00:00Z", "False"));
        let mut retained = of_pvc("retained", "data", deleted);
        retained.spec.deletion_policy = Some(DeletionPolicy::Retain);
        let listing = Listing {
            snapshots: vec![retained, of_pvc("one", "data", deleted)],
            entries: vec![entry("one", 1, |_| {})],
        };
        let all = json!(listing.deletions());
        assert_eq!(all.as_array().unwrap().len(), 1, "{all}");
        assert_eq!(
            [&all[0]["state"], &all[0]["repository"]],
            ["Recoverable", "repository a/main"]
        );
    }
}
