//! Detects stalled Kubernetes watches, so that quota admission does not rely on stale data (`docs/design.md`
//! 4.4).
//!
//! Watch requests have a short timeout, so even an idle watch gets regular responses from the API server. A
//! watch with no successful response for two timeouts is stalled. Times come from a monotonic clock.

use std::time::Duration;

/// The timeout of each watch request.
pub const LENGTH: Duration = Duration::from_secs(45);
/// Two watch timeouts, which tolerates one lost connection.
pub const SILENCE: Duration = Duration::from_secs(90);

/// Whether a watch has received nothing for `threshold`, or has never received anything.
#[must_use]
pub fn is_silent(told: Option<Duration>, now: Duration, patience: Duration) -> bool {
    told.is_none_or(|told| now.saturating_sub(told) >= patience)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watch_is_stalled_after_threshold_without_activity() {
        let at = Duration::from_secs;
        assert!(is_silent(None, at(0), SILENCE), "no activity yet");
        assert!(!is_silent(Some(at(10)), at(10), SILENCE));
        assert!(!is_silent(Some(at(10)), at(99), SILENCE));
        assert!(is_silent(Some(at(10)), at(100), SILENCE));
        assert!(
            !is_silent(Some(at(11)), at(10), SILENCE),
            "activity after `now` was sampled"
        );
    }
}
