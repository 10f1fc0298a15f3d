//! Tests where kopia's web UI is deployed and removed.

use holdfast_core::server::{ServerFacts, decide};

#[test]
fn previous_ui_is_removed_unless_feature_is_disabled() {
    let old = Some("old");
    let new = Some("new");
    for (enabled, desired, expected) in [
        (true, old, (None, old, true)),
        (true, new, (old, new, true)),
        (true, None, (old, None, false)),
        (false, new, (None, new, false)),
    ] {
        let plan = decide(&ServerFacts {
            enabled,
            desired,
            recorded: old,
        });
        assert_eq!((plan.remove_from, plan.record, plan.deploy), expected);
    }
}
