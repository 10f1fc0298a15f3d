//! Builds the Snapshot that replaces an undeleted bin entry (`docs/design/bin.md#undeleting`).

use crate::cache::Cache;
use crate::cache::retention::Input;
use crate::cache::views::SnapshotStatusView;
use holdfast_api::bin::BinnedSnapshot;
use holdfast_api::conditions::{self, ConditionStatus, Kstatus, Reason};
use holdfast_api::hooks::HooksStatus;
use holdfast_api::shared::{DeletionPolicy, Origin, PolicyRef};
use holdfast_api::snapshot::{
    DisplayValues, PinStatus, RecordedSnapshot, Resolved, ResolvedSource, SnapshotPhase, SnapshotSpec,
};
use holdfast_api::{DeletedSnapshot, Snapshot, SnapshotPolicy, diff, names};
use holdfast_core::jobs::job_name;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A Snapshot to create.
#[derive(Debug, Clone)]
pub struct Undeleted {
    /// The object, with the name of the deleted Snapshot.
    pub object: Snapshot,
    /// Its status, as a merge patch.
    pub status: Value,
    /// The message of its Ready condition.
    pub message: String,
}

/// How an undeleted backup relates to its SnapshotPolicy.
#[derive(Debug, Clone, Copy)]
pub struct Placement {
    /// The policy still exists.
    pub has_policy: bool,
    /// The policy's retention would prune the backup again.
    pub pruned_again: bool,
}

/// What `policy` would prune because `entries` are undeleted together: the UIDs of the Snapshots that they displace,
/// and the `spec.snapshot.uid` of the entries that it does not keep. The entries that retention has asked for are left out,
/// because its rules have the last word on them.
#[must_use]
pub fn caused_prunes(
    cache: &Cache,
    policy: &SnapshotPolicy,
    entries: &[Arc<DeletedSnapshot>],
    now: Timestamp,
) -> BTreeSet<String> {
    let mut input = Input::of_policy(cache, policy, now);
    let before: BTreeSet<_> = input.retain().prune.into_iter().collect();

    for entry in entries.iter().filter(|entry| !entry.is_wanted_by_retention()) {
        input.backups.extend(input.of_entry(entry));
    }
    let pruned = input.retain().prune.into_iter();
    pruned.filter(|uid| !before.contains(uid)).collect()
}

fn annotations(entry: &DeletedSnapshot, now: Timestamp) -> BTreeMap<String, String> {
    let snapshot = &entry.spec.snapshot;
    let mut all = BTreeMap::from([(names::UNDELETED_FROM.to_owned(), snapshot.uid.clone())]);
    if let Some(time) = entry.hold_ended_at(now) {
        all.insert(names::HOLD_ENDED_AT.to_owned(), time);
    }
    if let Some(name) = &snapshot.original_name {
        all.insert(names::ORIGINAL_NAME.to_owned(), name.clone());
    }
    if snapshot.safety_backup {
        all.insert(names::SAFETY_BACKUP.to_owned(), "true".to_owned());
    }
    all
}

fn labels(snapshot: &BinnedSnapshot, origin: Origin, policy: Option<&PolicyRef>) -> BTreeMap<String, String> {
    let mut all = BTreeMap::from([(names::ORIGIN_LABEL.to_owned(), origin.as_str().to_owned())]);
    if let Some(policy) = policy {
        all.insert(names::CONFIG_LABEL.to_owned(), job_name(&policy.name));
    }
    if let Some(run) = &snapshot.run {
        all.insert(names::RUN_LABEL.to_owned(), run.clone());
    }
    all
}

/// The status of the undeleted Snapshot, whose origin is either `Adopted` or `Discovered`.
fn status(entry: &DeletedSnapshot, origin: Origin, now: Timestamp) -> SnapshotStatusView {
    let snapshot = &entry.spec.snapshot;
    let mut status = recorded_status(entry);
    status.origin = Some(origin);
    status.phase = Some(if origin == Origin::Discovered {
        SnapshotPhase::Discovered
    } else if snapshot.restarted_pod.is_some() {
        SnapshotPhase::Failed
    } else {
        SnapshotPhase::Succeeded
    });

    if snapshot.restarted_pod.is_some() {
        status.hooks = Some(Box::new(HooksStatus {
            restarted_pod: snapshot.restarted_pod.clone(),
            ..HooksStatus::default()
        }));
    }

    status.pinned = snapshot.pinned.then_some(true);
    status.pin = snapshot.pinned_by_operator.then(|| PinStatus {
        set_by_operator: true,
        ..PinStatus::default()
    });

    if snapshot.partial {
        let list = &mut status.conditions;
        let kind = conditions::SECURITY_CONTEXT_COMPATIBLE;
        let message = "The backup is incomplete: some files could not be read.";
        conditions::set(
            list,
            kind,
            ConditionStatus::False,
            Reason::SnapshotIncompleteUnreadableEntries,
            message,
            None,
            now,
        );
    }
    if snapshot.vanished {
        let (kind, reason) = (conditions::VANISHED, Reason::SnapshotVanished);
        let message = "The repository lacked this backup when its Snapshot was deleted. Scan the repository again. If \
                       the data is permanently lost, delete this object.";
        conditions::set(
            &mut status.conditions,
            kind,
            ConditionStatus::True,
            reason,
            message,
            None,
            now,
        );
    }

    status
}

/// The Snapshot for an entry. It is discovered if its policy is gone, and pinned if retention would prune it again.
/// It gets no owner, and none of the labels with which a GitOps tool may have selected it for deletion.
#[must_use]
pub fn undeleted(entry: &DeletedSnapshot, placement: Placement, now: Timestamp) -> Undeleted {
    let snapshot = &entry.spec.snapshot;
    let policy = if placement.has_policy {
        policy_ref(snapshot)
    } else {
        None
    };
    let origin = if policy.is_some() {
        Origin::Adopted
    } else {
        Origin::Discovered
    };

    let has_failed = placement.has_policy && snapshot.restarted_pod.is_some();
    let message = if has_failed {
        "The backup was undeleted. It may be inconsistent, because a pod restarted between its hooks, so only \
         a Restore that names this Snapshot uses it."
    } else if policy.is_none() {
        "The backup was undeleted. It is discovered, because its SnapshotPolicy no longer exists."
    } else if placement.pruned_again {
        "The backup was undeleted and pinned, because its SnapshotPolicy would prune it again. To let \
         retention prune it, set spec.pin to false."
    } else {
        "The backup was undeleted and returned to its SnapshotPolicy."
    };

    let mut status = status(entry, origin, now);

    let ready = Kstatus {
        ready: !has_failed,
        reconciling: false,
        stalled: has_failed,
    };
    let reason = if has_failed {
        Reason::SnapshotFailed
    } else {
        Reason::Undeleted
    };
    ready.set(&mut status.conditions, reason, message, None, now);

    let object = Snapshot {
        metadata: ObjectMeta {
            name: Some(snapshot.name.clone()),
            namespace: Some(snapshot.namespace.clone()),
            labels: Some(labels(snapshot, origin, policy.as_ref())),
            annotations: Some(annotations(entry, now)),
            finalizers: policy.is_some().then(|| vec![names::FINALIZER.to_owned()]),
            ..ObjectMeta::default()
        },
        spec: SnapshotSpec {
            deletion_policy: Some(if policy.is_some() {
                DeletionPolicy::Delete
            } else {
                DeletionPolicy::Retain
            }),
            policy_ref: policy,
            pin: snapshot.pin || placement.pruned_again,
            ..SnapshotSpec::default()
        },
        status: None,
    };

    let mut patch = diff::merge_patch(&SnapshotStatusView::default(), &status).unwrap_or_default();
    let size = snapshot.stats.as_ref().map(|stats| stats.size_bytes);
    patch["display"] = json!(DisplayValues::new(
        status.snapshot.as_ref(),
        size,
        status.timing.as_ref()
    ));

    Undeleted {
        object,
        status: patch,
        message: message.to_owned(),
    }
}

/// The status fields that identify a binned snapshot and its repository.
fn recorded_status(entry: &DeletedSnapshot) -> SnapshotStatusView {
    let snapshot = &entry.spec.snapshot;
    let source = snapshot.pvc.clone().map(|pvc| ResolvedSource {
        pvc,
        source_path: snapshot.identity.source_path.clone(),
    });

    SnapshotStatusView {
        snapshot: Some(RecordedSnapshot {
            kopia_snapshot_id: snapshot.id.clone(),
            identity: Some(snapshot.identity.clone()),
            description: snapshot.description.clone(),
        }),
        data_time: snapshot.data_time,
        timing: Some(snapshot.timing.clone()),
        stats: snapshot.stats.clone(),
        provenance: snapshot.provenance.clone(),
        resolved: Some(Resolved {
            repository: Some(entry.repository().clone()),
            storage: Some(snapshot.storage.clone()),
            unique_id: (!snapshot.unverified).then(|| snapshot.unique_id.clone()),
            sources: source.into_iter().collect(),
            ..Resolved::default()
        }),
        ..SnapshotStatusView::default()
    }
}

fn policy_ref(snapshot: &BinnedSnapshot) -> Option<PolicyRef> {
    let name = snapshot.policy.clone()?;
    Some(PolicyRef {
        name,
        namespace: None,
    })
}
