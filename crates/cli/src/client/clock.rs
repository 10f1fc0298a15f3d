//! The plugin's wall clock, which tests simulate.

use jiff::Timestamp;

/// The current time.
pub fn now() -> Timestamp {
    #[cfg(test)]
    if let Some(simulated) = crate::testing::now() {
        return simulated;
    }
    Timestamp::now()
}
