//! Tests for restore progress reporting.

use crate::fixture::JOBS;
use crate::jobs::projection::{projection_fixture, restores, restoring};
use crate::jobs::projection_faults::found;
use holdfast_operator::context::Endpoint;
use holdfast_protocol::progress::Progress;
use serde_json::{Value, json};

#[tokio::test]
async fn mover_progress_appears_in_restore_status() {
    let fixture = projection_fixture();
    *fixture.ctx.endpoint.write() = Some(Endpoint {
        address: ([127, 0, 0, 1], 1).into(),
        server_name: "nobody".to_owned(),
        ca: String::new(),
    });
    restoring(&fixture);
    restores(&fixture).await;
    fixture.finish_restore_job(found());
    restores(&fixture).await;
    let jobs = fixture.server.under(JOBS);
    let (_, writer) = jobs
        .iter()
        .find(|(_, job)| job["status"]["conditions"].is_null())
        .expect("restore Job");
    let work = &writer["spec"]["template"]["metadata"]["annotations"][holdfast_protocol::JOB_SPEC_ANNOTATION];
    let work: Value = serde_json::from_str(work.as_str().unwrap()).unwrap();
    let run = work["results"]["scan"].as_str().expect("progress report ID");

    let tracker = fixture.ctx.results.progress();
    for done in [0, 40, 90] {
        let progress = Progress {
            bytes_done: done,
            bytes_total: 100,
        };
        assert!(
            tracker.record(run, "backup", progress),
            "the report should be accepted"
        );
        restores(&fixture).await;
        let status = &fixture.restored()["status"];
        assert_eq!(status["progress"]["bytesRestored"], done, "{status}");
        assert_eq!(status["progress"]["bytesTotal"], 100, "{status}");
        assert_eq!(status["phase"], "Restoring");
    }
    assert!(!tracker.record(
        run,
        "elsewhere",
        Progress {
            bytes_done: 1,
            bytes_total: 1
        }
    ));
    fixture.finish_restore_job(json!({ "restored": { "snapshot_id": "k", "files": 1, "bytes": 100 } }));
    restores(&fixture).await;
    assert_eq!(fixture.restored()["status"]["phase"], "Completed");
    assert_eq!(fixture.restored()["status"]["progress"]["bytesRestored"], 100);
}
