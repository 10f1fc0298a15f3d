//! Builds the Snapshot object for a snapshot that a SnapshotPolicy adopts from the repository.
//!
//! The name is deterministic, so creation is idempotent. The object has the cleanup finalizer from the start,
//! and its status contains only data from the repository listing.

use super::adopt::Adoptee;
use super::discovered;
use crate::cache::keys::ObjectKey;
use crate::cache::views::{RepositoryView, SnapshotSpecView, SnapshotStatusView, SnapshotView};
use holdfast_api::bin::Cause;
use holdfast_api::conditions::ConditionStatus;
use holdfast_api::shared::{Origin, PolicyRef};
use holdfast_api::snapshot::{Snapshot, SnapshotPhase, SnapshotSpec};
use holdfast_api::{conditions, names};
use holdfast_core::catalog::adopted_suffix;
use holdfast_core::jobs::job_name;
use holdfast_core::reasons::Reason;
use holdfast_protocol::ids::SnapshotId;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::ObjectMeta;
use serde_json::Value;

/// How much of the policy's name is used. With the time and the hash, the name fits in a label value.
const MAX_PREFIX_CHARS: usize = 32;

/// Returns the key `<policy>-<start time>-<hash>` in the policy's namespace.
#[must_use]
pub fn key(repository: &RepositoryView, adoptee: &Adoptee<'_>) -> ObjectKey {
    let policy = ObjectKey::of(adoptee.policy.as_ref());
    let hash = adopted_suffix(repository.uid(), &adoptee.listed.snapshot_id);
    let prefix: String = policy.name.chars().take(MAX_PREFIX_CHARS).collect();
    let prefix = prefix.trim_end_matches(['-', '.']);
    let when = adoptee.listed.start_time.strftime("%Y%m%d%H%M%S");
    ObjectKey::new(policy.namespace, format!("{prefix}-{when}-{hash}"))
}

#[must_use]
pub fn object(repository: &RepositoryView, adoptee: &Adoptee<'_>) -> Snapshot {
    let key = key(repository, adoptee);
    let policy = adoptee.policy.metadata.name.clone().unwrap_or_default();
    let mut metadata = discovered::metadata(repository, &key, adoptee.listed, Origin::Adopted);
    let labels = metadata.labels.get_or_insert_default();
    labels.insert(names::CONFIG_LABEL.to_owned(), job_name(&policy));
    metadata.finalizers = Some(vec![names::FINALIZER.to_owned()]);
    if adoptee.journal_entry.binned == Some(Cause::Routine) {
        // Retention repeats the prune with this cause, or removes the annotation if its rules keep the backup.
        let annotations = metadata.annotations.get_or_insert_default();
        annotations.insert(names::PRUNE_CAUSE.to_owned(), Cause::Routine.as_str().to_owned());
    }

    Snapshot {
        metadata,
        spec: SnapshotSpec {
            policy_ref: Some(PolicyRef {
                name: policy,
                namespace: None,
            }),
            deletion_policy: Some(adoptee.deletion_policy),
            pin: adoptee.pinned,
            ..SnapshotSpec::default()
        },
        status: None,
    }
}

/// A placeholder UID for evaluating retention before the object exists.
#[must_use]
pub fn uid(id: &SnapshotId) -> String {
    format!("adopted:{id}")
}

/// The object as it would appear in the cache.
#[must_use]
pub fn view(repository: &RepositoryView, adoptee: &Adoptee<'_>, now: Timestamp) -> SnapshotView {
    let object = object(repository, adoptee);
    SnapshotView {
        metadata: ObjectMeta {
            uid: Some(uid(&adoptee.listed.snapshot_id)),
            creation_timestamp: Some(Time(now)),
            ..object.metadata
        },
        spec: SnapshotSpecView {
            policy_ref: object.spec.policy_ref,
            deletion_policy: object.spec.deletion_policy,
            pin: object.spec.pin,
            ..SnapshotSpecView::default()
        },
        status: serde_json::from_value(status(repository, adoptee, None, now)).ok(),
    }
}

/// Returns the status as a merge patch.
#[must_use]
pub fn status(
    repository: &RepositoryView,
    adoptee: &Adoptee<'_>,
    generation: Option<i64>,
    now: Timestamp,
) -> Value {
    let listed = adoptee.listed;
    let namespace = adoptee.policy.metadata.namespace.as_deref().unwrap_or_default();
    let pvc = adoptee.policy.spec.pvc_at(namespace, &listed.source.path);
    let mut status = discovered::listed_status(repository, listed, pvc);
    // Retention ignores a Snapshot without an end time, which the backups of some tools lack.
    status.timing.get_or_insert_default().end_time = listed.end_time.or(Some(listed.start_time));

    let mut list = Vec::new();
    if adoptee.listed.partial {
        let message = "The backup is incomplete: some files could not be read.";
        let kind = conditions::SECURITY_CONTEXT_COMPATIBLE;
        conditions::set(
            &mut list,
            kind,
            ConditionStatus::False,
            Reason::SnapshotIncompleteUnreadableEntries,
            message,
            generation,
            now,
        );
    }

    let status = SnapshotStatusView {
        phase: Some(SnapshotPhase::Succeeded),
        origin: Some(Origin::Adopted),
        conditions: list,
        ..status
    };
    let message = format!(
        "This backup was found in the repository and adopted by SnapshotPolicy {}, which backs up the \
         same source.",
        ObjectKey::of(adoptee.policy.as_ref())
    );
    let mut patch = discovered::ready_patch(
        status,
        listed,
        Reason::SnapshotsAdopted,
        &message,
        generation,
        now,
    );
    if adoptee.journal_entry.is_deleted() {
        patch["discovered"]["deleted"] = true.into();
    }
    patch
}
