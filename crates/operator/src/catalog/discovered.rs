//! Builds a Snapshot object with origin `discovered`: a read-only placeholder for a snapshot that is in the
//! repository but has no other object.
//!
//! The name is deterministic, so creation is idempotent. Deleting the object never deletes data: it has no
//! finalizer, and its spec, label and status each imply Retain.

use crate::cache::keys::{self, ObjectKey};
use crate::cache::views::{RepositoryView, SnapshotStatusView};
use holdfast_api::protection::RecordedProtection;
use holdfast_api::shared::{DeletionPolicy, Identity, Origin};
use holdfast_api::snapshot::{
    Discovered, DisplayValues, PinStatus, RecordedSnapshot, Resolved, ResolvedSource, Snapshot,
    SnapshotPhase, SnapshotSpec, Timing,
};
use holdfast_api::{conditions, names};
use holdfast_core::catalog::discovered_name;
use holdfast_core::history::Provenance;
use holdfast_core::reasons::Reason;
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::ids::SnapshotId;
use jiff::Timestamp;
use kube::api::ObjectMeta;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const MAX_LABEL_LENGTH: usize = 63;

/// Returns `<repository>-<ID prefix>-<hash>`.
#[must_use]
pub fn name(repository: &RepositoryView, id: &SnapshotId) -> String {
    discovered_name(repository.key.name(), repository.uid(), id)
}

/// Converts a snapshot ID to a valid label value.
#[must_use]
pub fn label(id: &SnapshotId) -> String {
    let kept: String = id
        .chars()
        .filter(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'))
        .take(MAX_LABEL_LENGTH)
        .collect();
    kept.trim_matches(['-', '_', '.']).to_owned()
}

/// The metadata of a discovered or adopted Snapshot, with the name, the run and the safety mark of the original Snapshot.
#[must_use]
pub fn metadata(
    repository: &RepositoryView,
    key: &ObjectKey,
    listed: &ListedSnapshot,
    origin: Origin,
) -> ObjectMeta {
    let mut labels = vec![
        (names::ORIGIN_LABEL, origin.as_str().to_owned()),
        (names::SNAPSHOT_ID_LABEL, label(&listed.snapshot_id)),
        (names::REPOSITORY_UID_LABEL, repository.uid().to_owned()),
        (names::MANAGED_BY_LABEL, names::MANAGED_BY.to_owned()),
    ];
    labels.extend(listed.metadata.run.clone().map(|run| (names::RUN_LABEL, run)));

    let mut annotations = BTreeMap::new();
    if let Some(name) = &listed.metadata.name {
        annotations.insert(names::ORIGINAL_NAME.to_owned(), name.clone());
    }
    if listed.metadata.safety {
        annotations.insert(names::SAFETY_BACKUP.to_owned(), "true".to_owned());
    }

    ObjectMeta {
        name: Some(key.name.clone()),
        namespace: Some(key.namespace.clone()),
        labels: Some(labels.into_iter().map(|(k, v)| (k.to_owned(), v)).collect()),
        annotations: (!annotations.is_empty()).then_some(annotations),
        ..ObjectMeta::default()
    }
}

#[must_use]
pub fn object(repository: &RepositoryView, key: &ObjectKey, listed: &ListedSnapshot) -> Snapshot {
    Snapshot {
        metadata: metadata(repository, key, listed, Origin::Discovered),
        spec: SnapshotSpec {
            deletion_policy: Some(DeletionPolicy::Retain),
            ..SnapshotSpec::default()
        },
        status: None,
    }
}

/// Returns the status as a merge patch. `cluster` is this cluster's UID.
#[must_use]
pub fn status(
    repository: &RepositoryView,
    listed: &ListedSnapshot,
    cluster: &str,
    generation: Option<i64>,
    now: Timestamp,
) -> Value {
    let foreign = listed.cluster.as_deref().filter(|c| *c != cluster);
    let message = match foreign {
        None => {
            "This backup was found in the repository with no other Snapshot object. Deleting this object \
             does not delete the data."
                .to_owned()
        }
        Some(other) => format!(
            "This backup was found in the repository; created by cluster {other}. Deleting this \
             object does not delete the data."
        ),
    };

    let status = listed_status(repository, listed, listed.metadata.pvc.as_deref());
    let mut patch = ready_patch(status, listed, Reason::Discovered, &message, generation, now);
    if let Some(cluster) = foreign {
        patch["discovered"]["otherCluster"] = json!(cluster);
        patch["discovered"]["clusterReplaced"] = json!(repository.replaces(cluster));
    }
    patch
}

/// The status fields that follow from the listing. `pvc` is the PVC that was backed up.
pub fn listed_status(
    repository: &RepositoryView,
    listed: &ListedSnapshot,
    pvc: Option<&str>,
) -> SnapshotStatusView {
    let source = pvc.map(|pvc| ResolvedSource {
        pvc: pvc.to_owned(),
        source_path: listed.source.path.clone(),
    });

    SnapshotStatusView {
        phase: Some(SnapshotPhase::Discovered),
        origin: Some(Origin::Discovered),
        snapshot: Some(RecordedSnapshot {
            kopia_snapshot_id: listed.snapshot_id.clone(),
            identity: Some(Identity {
                username: listed.source.username.clone(),
                hostname: listed.source.hostname.clone(),
                source_path: listed.source.path.clone(),
            }),
            description: None,
        }),
        data_time: listed.metadata.data_time,
        timing: Some(Timing {
            start_time: Some(listed.start_time),
            end_time: listed.end_time,
            ..Timing::default()
        }),
        resolved: Some(Resolved {
            repository: Some(keys::reference_to(&repository.key)),
            unique_id: repository.unique_id().cloned(),
            storage: repository.status.storage.clone(),
            sources: source.into_iter().collect(),
            ..Resolved::default()
        }),
        pinned: listed.pinned.then_some(true),
        pin: listed.pin_is_ours.then(|| PinStatus {
            set_by_operator: true,
            ..PinStatus::default()
        }),
        ..SnapshotStatusView::default()
    }
}

/// Marks the status Ready and converts it to a merge patch, with the fields that the cache does not hold.
pub fn ready_patch(
    mut status: SnapshotStatusView,
    listed: &ListedSnapshot,
    reason: Reason,
    message: &str,
    generation: Option<i64>,
    now: Timestamp,
) -> Value {
    let ready = conditions::Kstatus {
        ready: true,
        reconciling: false,
        stalled: false,
    };
    ready.set(&mut status.conditions, reason, message, generation, now);
    let provenance = listed.metadata.provenance.as_deref().and_then(Provenance::parse);
    status.provenance = provenance.map(|record| record.to_string());

    let mut patch =
        holdfast_api::diff::merge_patch(&SnapshotStatusView::default(), &status).unwrap_or_default();
    let record = listed
        .metadata
        .protection
        .as_deref()
        .and_then(RecordedProtection::decode);
    let scheduled = record.is_some_and(|record| !record.schedules.is_empty());
    patch["observedGeneration"] = json!(generation);
    patch["discovered"] = json!(Discovered {
        volume: crate::jobs::volumes::recorded::listed(&listed.metadata),
        protection: listed.metadata.protection.clone(),
        inconsistent: listed.metadata.inconsistent,
        scheduled,
        ..Discovered::default()
    });

    if listed.metadata.restore_needs_root {
        patch["stats"]["restoreNeedsRoot"] = json!(true);
    }
    if listed.metadata.incomplete {
        patch["stats"]["incomplete"] = json!(true);
    }
    if let Some(file) = &listed.metadata.changed_database {
        patch["stats"]["changedDatabase"] = json!(file);
    }
    if !listed.metadata.doubtful_databases.is_empty() {
        patch["stats"]["doubtfulDatabases"] = json!(listed.metadata.doubtful_databases);
    }
    if let Some(kind) = listed.metadata.database {
        patch["stats"]["database"] = json!(kind);
    }
    if let Some(resolved) = &listed.metadata.resolved {
        patch["source"] = json!(crate::jobs::volumes::recorded::source(resolved));
    }

    // The listing has no file counts.
    let size = listed
        .size_bytes
        .map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX));
    if let Some(size) = size {
        patch["stats"]["sizeBytes"] = json!(size);
    }
    patch["display"] = json!(DisplayValues::new(status.snapshot.as_ref(), size, None));
    patch
}
