//! Writes the progress and results of bucket listings to a BackupStore's status.
//!
//! Patches are conditional on a freshly read resourceVersion and preserve unknown fields. A failed listing
//! keeps the results of the last complete listing.

use super::reason::ListingError;
use crate::QuotaContext;
use holdfast_api::conditions::{self, Kstatus};
use holdfast_api::diff;
use holdfast_api::ledger::{
    BackupStore, BackupStoreStatus, CompleteListing, ListingProgress, UnaccountedBytes, UnaccountedOther,
};
use holdfast_core::reasons::Reason;
use holdfast_quota_core::inventory::{CompletedListing, Sum};
use holdfast_runtime::Error;
use holdfast_runtime::write::WriteError;
use jiff::Timestamp;
use kube::Api;
use std::collections::BTreeMap;

/// Maximum number of namespaces in `status.unaccounted`.
const MAX_NAMESPACES: usize = 100;
/// Maximum length of `status.lastError`, in characters.
const MAX_ERROR_CHARS: usize = 1024;
/// Maximum attempts when status updates conflict.
const MAX_ATTEMPTS: usize = 5;

/// Applies `change` to a store's current status and generation, and returns the updated object.
///
/// # Errors
///
/// [`Error::Conflict`] if the store is deleted meanwhile or conflicts persist, or the error of a failed request.
pub async fn update(
    ctx: &QuotaContext,
    name: &str,
    change: impl Fn(&mut BackupStoreStatus, Option<i64>),
) -> Result<BackupStore, Error> {
    let api: Api<BackupStore> = Api::all(ctx.client.clone());

    for _ in 0..MAX_ATTEMPTS {
        let object = api.get(name).await?;
        let before = object.status.clone().unwrap_or_default();
        let mut after = before.clone();
        change(&mut after, object.metadata.generation);
        let Some(patch) = diff::merge_patch(&before, &after) else {
            return Ok(object);
        };

        let version = object.metadata.resource_version.as_deref().unwrap_or_default();
        match ctx.writer.patch_status(&api, name, version, patch).await {
            Ok(written) => {
                holdfast_runtime::log::Object::new(&api, name)
                    .conditions(&before.conditions, &after.conditions);
                return Ok(written);
            }
            Err(WriteError::Conflict) => {}
            Err(error) => return Err(error.into()),
        }
    }

    Err(Error::Conflict)
}

/// Sets `Ready`, `Reconciling` and `Stalled` as the reason implies.
fn set_readiness(
    status: &mut BackupStoreStatus,
    reason: Reason,
    message: &str,
    generation: Option<i64>,
    now: Timestamp,
) {
    let kstatus = Kstatus {
        ready: matches!(reason, Reason::Succeeded | Reason::Suspended),
        reconciling: false,
        stalled: reason == Reason::InvalidSpec,
    };
    kstatus.set(&mut status.conditions, reason, message, generation, now);
    status.observed_generation = generation;
}

/// Marks the store as suspended.
pub fn suspended(status: &mut BackupStoreStatus, generation: Option<i64>, now: Timestamp) {
    status.next_listing_at = None;
    status.progress = None;

    let message = "bucket listing is paused because spec.suspend is true; earlier measurements still apply";
    set_readiness(status, Reason::Suspended, message, generation, now);
}

/// Records the progress of a running listing.
pub fn in_progress(status: &mut BackupStoreStatus, started_at: Timestamp, last_key: Option<&str>, sum: Sum) {
    status.progress = Some(ListingProgress {
        started_at,
        last_key: last_key.map(str::to_owned),
        objects: sum.objects,
        bytes: sum.bytes,
    });
}

/// Records a failed attempt.
pub fn failed(
    status: &mut BackupStoreStatus,
    failure: &ListingError,
    generation: Option<i64>,
    now: Timestamp,
) {
    let message: String = failure.message.chars().take(MAX_ERROR_CHARS).collect();
    status.failures = status.failures.saturating_add(1);
    status.last_attempt_at = Some(now);

    let condition_message = format!("{message}. Quota usage is unchanged and the listing will be retried");
    set_readiness(status, failure.reason, &condition_message, generation, now);
    status.last_error = Some(message);
}

/// Records a complete listing whose ledger changes have been persisted.
pub fn complete(
    status: &mut BackupStoreStatus,
    listing: &CompletedListing,
    versioned: Option<bool>,
    generation: Option<i64>,
    now: Timestamp,
) {
    status.failures = 0;
    status.last_error = None;
    status.progress = None;
    status.last_attempt_at = Some(now);
    status.last_complete_listing = Some(CompleteListing {
        started_at: listing.started_at,
        completed_at: listing.completed_at,
        objects: listing.all.objects,
        bytes: listing.all.bytes,
    });

    set_unaccounted(status, &listing.unaccounted, listing.unaccounted_other);
    set_versioned(status, versioned, generation, now);

    let message = "the bucket was listed completely and quota usage was updated";
    set_readiness(status, Reason::Succeeded, message, generation, now);
}

/// Reports whether the bucket keeps old versions. An unknown result clears the previous value, which may be stale.
fn set_versioned(
    status: &mut BackupStoreStatus,
    versioned: Option<bool>,
    generation: Option<i64>,
    now: Timestamp,
) {
    status.versioned = versioned;
    let Some(enabled) = versioned else {
        conditions::clear(&mut status.conditions, conditions::VERSIONED);
        return;
    };

    let (reason, message) = if enabled {
        (
            Reason::BucketVersioningEnabled,
            "bucket versioning is or was enabled: listings do not see old object versions, so \
             their storage is not counted against any quota",
        )
    } else {
        (Reason::AsExpected, "the bucket keeps no old versions")
    };
    conditions::set(
        &mut status.conditions,
        conditions::VERSIONED,
        enabled.into(),
        reason,
        message,
        generation,
        now,
    );
}

/// Lists the largest namespaces in descending order, and sums the rest.
fn set_unaccounted(status: &mut BackupStoreStatus, all: &BTreeMap<String, Sum>, elsewhere: Sum) {
    let mut listed: Vec<UnaccountedBytes> = all
        .iter()
        .map(|(namespace, sum)| UnaccountedBytes {
            namespace: namespace.clone(),
            objects: sum.objects,
            bytes: sum.bytes,
        })
        .collect();
    listed.sort_by(|a, b| b.bytes.cmp(&a.bytes).then_with(|| a.namespace.cmp(&b.namespace)));

    let mut rest = UnaccountedOther {
        objects: elsewhere.objects,
        bytes: elsewhere.bytes,
    };
    for part in listed.iter().skip(MAX_NAMESPACES) {
        rest.objects = rest.objects.saturating_add(part.objects);
        rest.bytes = rest.bytes.saturating_add(part.bytes);
    }

    listed.truncate(MAX_NAMESPACES);
    status.unaccounted = listed;
    status.unaccounted_other = (rest.objects > 0).then_some(rest);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(count: i64) -> BTreeMap<String, Sum> {
        let sum = |bytes| Sum { objects: 1, bytes };
        (1..=count).map(|n| (format!("tenant-{n:04}"), sum(n))).collect()
    }

    #[test]
    fn status_lists_largest_hundred_namespaces_and_sums_the_rest() {
        let mut status = BackupStoreStatus::default();
        set_unaccounted(&mut status, &parts(100), Sum::default());
        assert_eq!(status.unaccounted.len(), 100);
        assert_eq!(status.unaccounted_other, None, "all namespaces are listed");

        set_unaccounted(
            &mut status,
            &parts(103),
            Sum {
                objects: 5,
                bytes: 50,
            },
        );
        assert_eq!(status.unaccounted.len(), 100);
        assert_eq!(status.unaccounted[0].bytes, 103);
        assert_eq!(
            status.unaccounted_other,
            Some(UnaccountedOther {
                objects: 8,
                bytes: 1 + 2 + 3 + 50
            })
        );
    }
}
