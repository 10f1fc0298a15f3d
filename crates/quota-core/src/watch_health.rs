//! Detects stalled Kubernetes watches, so that quota admission does not rely on stale data
//! (`docs/design/quota.md#admission-webhook`).
//!
//! Watch requests have a short timeout, so even an idle watch gets regular responses from the API server. A
//! watch with no successful response for two timeouts is stalled. Times come from a monotonic clock.

use std::time::Duration;

/// The timeout of each watch request.
pub const WATCH_TIMEOUT: Duration = Duration::from_secs(45);
/// Two watch timeouts, which tolerates one lost connection.
pub const STALL_THRESHOLD: Duration = Duration::from_secs(90);

/// Whether a watch has received nothing for `threshold`, or has never received anything.
#[must_use]
pub fn is_stalled(last_activity: Option<Duration>, now: Duration, threshold: Duration) -> bool {
    last_activity.is_none_or(|last_activity| now.saturating_sub(last_activity) >= threshold)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watch_is_stalled_after_threshold_without_activity() {
        let at = Duration::from_secs;
        assert!(is_stalled(None, at(0), STALL_THRESHOLD), "no activity yet");
        assert!(!is_stalled(Some(at(10)), at(10), STALL_THRESHOLD));
        assert!(!is_stalled(Some(at(10)), at(99), STALL_THRESHOLD));
        assert!(is_stalled(Some(at(10)), at(100), STALL_THRESHOLD));
        assert!(
            !is_stalled(Some(at(11)), at(10), STALL_THRESHOLD),
            "activity after `now` was sampled"
        );
    }
}
