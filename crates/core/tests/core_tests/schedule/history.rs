//! Tests the history limit for failed runs.

use holdfast_core::schedule::history::{FailedRun, beyond_limit};
use jiff::Timestamp;

fn at(text: &str) -> Timestamp {
    format!("{text}Z").parse().unwrap()
}

#[test]
fn failed_runs_beyond_limit_are_pruned_oldest_first() {
    let run = |n: u8| FailedRun {
        uid: format!("uid-{n:02}"),
        at: at(&format!("2026-01-01T00:{n:02}:00")),
    };
    let runs: Vec<FailedRun> = (0..12).map(run).collect();
    assert_eq!(beyond_limit(&runs, None), ["uid-00", "uid-01"]);
    assert_eq!(beyond_limit(&runs, Some(11)), ["uid-00"]);
    assert_eq!(beyond_limit(&runs, Some(0)).len(), 12);
    assert!(beyond_limit(&runs, Some(u32::MAX)).is_empty());
}
