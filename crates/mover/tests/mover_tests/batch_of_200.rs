//! Tests that a maximum-size delete batch fits the size limits and survives being killed midway.

use crate::bucket::Bucket;
use crate::support::{batch, member};
use holdfast_protocol::work::EngineKind;

const MEMBERS: usize = 200;

#[test]
fn killed_batch_is_fully_confirmed_on_retry() {
    let bucket = Bucket::new(EngineKind::Restic);
    let fixture = &bucket.fixture;
    let items = (0..MEMBERS).map(|number| fixture.item(&format!("uid-{number}")));
    let taken = bucket.fill_restic(items.collect());

    let operation = batch(taken.iter().map(member).collect());
    let size = serde_json::to_string(&fixture.spec(operation.clone()))
        .unwrap()
        .len();
    assert!(size <= holdfast_protocol::WORK_LIMIT, "{size}");

    bucket.go_down_below_snapshots(MEMBERS);
    bucket.kill_during_outage(operation.clone(), || true);
    let left = fixture.ids();
    assert!((1..MEMBERS).contains(&left.len()), "{} are left", left.len());

    let retry = bucket.run(operation);
    let deleted_or_absent: String = taken
        .iter()
        .map(|taken| {
            if left.contains(&taken.snapshot_id.to_string()) {
                'D'
            } else {
                'A'
            }
        })
        .collect();
    assert_eq!(retry.code, Some(0), "{}", retry.message);
    assert_eq!(retry.result_codes(), deleted_or_absent);
    assert!(fixture.ids().is_empty());
}
