//! Decides when a repository's S3 object locks are extended, and records how long its data is protected.
//!
//! The health probe Job extends the locks, so extension continues while deletions are paused or maintenance is
//! blocked (`docs/design/engines.md#object-lock`).

use super::decide::Connection;
use crate::cache::views::RepositoryView;
use crate::context::Context;
use crate::metrics::LockTimes;
use holdfast_api::format::{BlobRetention, BlobRetentionStatus, ObjectLock};
use holdfast_api::repository::RepositoryStatus;
use holdfast_core::repository::health::Probe;
use jiff::{SignedDuration, Timestamp};

/// Time limit of one extension, added to the probe's deadline.
pub const EXTENSION_SECONDS: u32 = 3_600;
const MAX_PROBE_INTERVAL: SignedDuration = SignedDuration::from_hours(1);
/// The retention mode with which kopia stops locking new data.
const MODE_DISABLED: &str = "none";

/// The lock mode and period, if the spec or the repository itself turns on Object Lock.
pub fn configured(view: &RepositoryView) -> Option<ObjectLock> {
    view.spec.object_lock(&view.status)
}

/// The mode, and the period in seconds, to pass to the mover. `None` leaves the repository's setting unchanged.
pub fn retention(view: &RepositoryView) -> Option<(String, u64)> {
    if view.spec.parameters.as_ref()?.blob_retention.as_ref()?.disabled {
        return Some((MODE_DISABLED.to_owned(), 0));
    }
    configured(view).map(|ObjectLock { mode, period }| (mode.to_owned(), period.as_secs().unsigned_abs()))
}

/// Ignores a status from other settings: after the period is shortened, new data expires before the recorded time.
fn protected_until(view: &RepositoryView) -> Option<Timestamp> {
    let status = view.status.blob_retention.as_ref()?;
    status
        .matches(configured(view)?)
        .then_some(status.protected_until)
}

/// Whether less than three quarters of the period remain. Each extension costs one request per object.
pub fn is_due(view: &RepositoryView, now: Timestamp) -> bool {
    configured(view).is_some_and(|ObjectLock { period, .. }| {
        protected_until(view).is_none_or(|until| until.duration_since(now) < period / 4 * 3)
    })
}

/// A repository with locks is probed at least hourly, even if `spec.health.probe` disables probes.
pub fn ensure_probes(view: &RepositoryView, mut probe: Probe) -> Probe {
    if configured(view).is_some() {
        probe.enabled = true;
        probe.interval = probe.interval.min(MAX_PROBE_INTERVAL);
    }
    probe
}

/// Updates `status.storedBlobRetention` and `status.blobRetention`.
pub fn record(status: &mut RepositoryStatus, view: &RepositoryView, connection: &Connection) {
    // After an error, the Job may have been unable to read the setting.
    if connection.blob_retention.is_some() || connection.parameters_error.is_none() {
        let stored = connection.blob_retention.as_ref();
        status.stored_blob_retention = stored.and_then(|(mode, seconds)| BlobRetention::new(mode, *seconds));
    }

    let earlier = status.blob_retention.take();
    status.blob_retention = view
        .spec
        .object_lock(status)
        .and_then(|lock| match connection.protected_until {
            Some(protected_until) => Some(BlobRetentionStatus {
                mode: lock.mode.to_owned(),
                period_seconds: lock.period.as_secs(),
                protected_until,
            }),
            None => earlier.filter(|earlier| earlier.matches(lock)),
        });
}

/// Makes a probe due at once if the existing objects are not yet locked with the current settings.
pub fn request_first_extension(status: &mut RepositoryStatus, view: &RepositoryView) {
    if view.spec.object_lock(status).is_some() && status.blob_retention.is_none() {
        status.health.get_or_insert_default().last_probe_at = None;
    }
}

pub fn export_metrics(ctx: &Context, view: &RepositoryView) {
    let lock = configured(view).map(|ObjectLock { period, .. }| LockTimes {
        protected_until: protected_until(view).map_or(0, Timestamp::as_second),
        period_seconds: period.as_secs(),
    });
    ctx.metrics.object_lock(&view.key, lock);
}
