//! Tests for backup progress reporting.

use crate::fixture::{job_spec, snapshot_path};
use crate::jobs::projection::projection_fixture;
use holdfast_operator::context::Endpoint;
use holdfast_protocol::progress::Progress;
use serde_json::json;

#[tokio::test]
async fn mover_progress_is_in_the_status_only_while_the_backup_runs() {
    let fixture = projection_fixture();
    *fixture.ctx.endpoint.write() = Some(Endpoint {
        address: ([127, 0, 0, 1], 1).into(),
        server_name: "nobody".to_owned(),
        ca: String::new(),
    });
    fixture.projecting("a");
    fixture.runs("a").await;
    // The operator accepts reports once it has seen the Job.
    fixture.reconcile_snapshot("a").await;
    let shown = || fixture.server.get(&snapshot_path("a")).unwrap()["status"]["progress"].take();
    assert!(shown().is_null());

    let spec = job_spec(&fixture.job_of("a").unwrap());
    let run = spec["results"]["scan"].as_str().unwrap();
    let tracker = fixture.ctx.results.progress();
    let report = Progress {
        bytes_done: 40,
        bytes_total: 100,
    };
    assert!(tracker.record(run, "backup", report));
    fixture.runs("a").await;
    assert_eq!(shown(), json!({ "bytesProcessed": 40, "bytesTotal": 100 }));

    fixture.complete_backup("a").await;
    assert!(shown().is_null(), "{}", shown());
    assert!(!tracker.record(run, "backup", report));
}
