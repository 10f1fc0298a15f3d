//! Tests objects that were stored under Kopiur's CRDs (`docs/reference/kopiur-differences.md`).

use serde_json::json;

use super::TestEnv;

#[tokio::test(start_paused = true)]
async fn stored_fields_of_kopiur_stop_no_backup_and_doctor_names_the_ignored_ones() {
    let env = TestEnv::protected().await;
    let cache = json!({ "capacity": "2Gi", "contentCacheSize": { "percent": 25 }, "metadataCacheSize": { "size": "100Mi" } });
    let spec =
        json!({ "moverDefaults": { "cache": cache }, "concurrency": { "maxConcurrentVerifyJobs": 2 } });
    env.put("repositories/nas", json!({ "spec": spec }));
    let readiness = json!({ "mode": "RunOutcome" });
    env.put(
        "snapshotpolicies/wiki",
        json!({ "spec": { "trigger": { "manual": "v2" }, "readiness": readiness } }),
    );
    env.put(
        "snapshotschedules/wiki",
        json!({ "spec": { "readiness": readiness } }),
    );
    env.settle().await;

    let before = env.names("snapshots").len();
    env.advance("1d").await;
    assert_eq!(env.names("snapshots").len(), before + 1);
    env.ok("backup wiki").await;
    assert_eq!(env.findings("").await, ["Warning InvalidSpec"; 3]);
    let output = env.ok("doctor -o wide").await;
    for field in [
        "spec.trigger and spec.readiness",
        "spec.readiness",
        "spec.concurrency.maxConcurrentVerifyJobs",
    ] {
        output.assert_has(&format!("Holdfast ignores {field}."));
    }
}

#[tokio::test(start_paused = true)]
async fn undecodable_repository_is_an_error_that_names_the_field() {
    let env = TestEnv::protected().await;
    let cache = json!({ "capacity": { "size": "1Gi" } });
    env.stop_operator().await;
    env.put(
        "repositories/nas",
        json!({ "spec": { "moverDefaults": { "cache": cache } } }),
    );
    env.start_operator().await;
    env.settle().await;

    let output = env.run("doctor").await;
    output.assert_has("ERROR repository/nas -n shop: UndecodableObject");
    output.assert_has("spec.moverDefaults.cache.capacity must be of type string, not object");
    let conditions = env.get("snapshotpolicies/wiki")["status"]["conditions"].to_string();
    assert!(
        conditions.contains("Holdfast cannot decode") && !conditions.contains("does not exist"),
        "{conditions}"
    );
}
