//! Decides when a healthy repository is probed, and whether the probe connects fully or only compares the repository's
//! fingerprint (`docs/design/engines.md#health-probes`).

use super::object_lock;
use super::observe::RepositoryFacts;
use crate::cache::views::RepositoryView;
use crate::repository_state::access;
use holdfast_api::names;
use holdfast_core::repository::health::{self, Due, Trigger};
use jiff::{SignedDuration, Timestamp};

/// How often a full connection lists the snapshots without a cache, and refreshes the statistics and warnings. A backup
/// with a persistent cache succeeds even if the storage has lost that list, so `spec.health.probe` cannot delay this.
const REFRESH_INTERVAL: SignedDuration = SignedDuration::from_hours(24);

/// When the next probe runs.
pub fn due(facts: &RepositoryFacts, now: Timestamp) -> Due {
    let view = &facts.view;
    let last_probe = view.status.health.as_ref().and_then(|h| h.last_probe_at);
    // Other Jobs do not notice that an attacker has turned off Object Lock.
    let can_postpone = !is_connection_due(view, now) && object_lock::configured(view).is_none();
    let last_success = facts.last_success.filter(|at| can_postpone && *at <= now);
    let settings = object_lock::ensure_probes(view, access::probe(view));
    let trigger = if is_requested(view) {
        Trigger::Request
    } else {
        Trigger::Interval
    };
    let probe = health::due(settings, last_probe.max(last_success), trigger, now);

    let connected_at = view.status.connection.as_ref().and_then(|c| c.connected_at);
    let Some(refresh) = connected_at.and_then(|at| at.checked_add(REFRESH_INTERVAL).ok()) else {
        return probe;
    };
    if refresh <= now {
        return Due::Now;
    }
    match probe {
        Due::Now => Due::Now,
        Due::At(at) => Due::At(at.min(refresh)),
        Due::Never => Due::At(refresh),
    }
}

/// Whether a probe at `now` has to open the repository.
pub fn connects_fully(view: &RepositoryView, now: Timestamp) -> bool {
    fingerprint(view).is_none() || is_connection_due(view, now)
}

/// The fingerprint that the last full connection recorded.
pub fn fingerprint(view: &RepositoryView) -> Option<&str> {
    view.status.connection.as_ref()?.fingerprint.as_deref()
}

/// Whether work is due that only a full connection does.
fn is_connection_due(view: &RepositoryView, now: Timestamp) -> bool {
    let connected_at = view.status.connection.as_ref().and_then(|c| c.connected_at);
    let is_fresh = connected_at.is_some_and(|at| at <= now && now.duration_since(at) < REFRESH_INTERVAL);
    !is_fresh || is_requested(view) || object_lock::is_due(view, now)
}

fn is_requested(view: &RepositoryView) -> bool {
    let honored = view
        .status
        .health
        .as_ref()
        .and_then(|h| h.reverify_honored.as_deref());
    view.annotation(names::REVERIFY_REQUESTED_AT)
        .is_some_and(|request| Some(request) != honored)
}
