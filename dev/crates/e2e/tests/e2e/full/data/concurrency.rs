//! Tests a repository's limit on simultaneous restores.

use super::{checksums, patch, start, status_with};
use anyhow::Result;
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::restores;
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::json;

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn restores_run_one_at_a_time_and_pass_one_that_cannot_start() -> Result<()> {
    let s = start("restore-limit").await?;
    let (lab, ns) = (&s.lab, &s.namespace);
    let limits = json!({ "maxConcurrentJobs": 1, "maxConcurrentRestores": 1 });
    patch(
        &s,
        "Repository",
        REPOSITORY,
        json!({ "spec": { "concurrency": limits } }),
    )
    .await?;
    s.back_up("one", POLICY).await?;
    let jobs = Watch::restores(lab.api(ns)).await?;
    let restore =
        |name: &str, source| restores::restore(ns, name, source, json!({ "pvc": { "name": name } }));

    let mut stuck = restore("stuck", json!({ "snapshotRef": { "name": "one" } }));
    stuck["spec"]["mover"] = json!({ "resources": { "requests": { "cpu": "1000" } } });
    lab.create(stuck).await?;
    let status = status_with(&s, "Restore", "stuck", "PodNotStarted").await?;
    let pvcs = lab.api::<PersistentVolumeClaim>(ns);
    let prime = status["target"]["pvcPrime"].as_str().unwrap_or_default();
    let volume = pvcs.get(prime).await?.metadata.uid;

    let names = ["a", "b", "c"];
    for name in names {
        lab.create(restore(name, json!({ "fromPolicy": { "name": POLICY } })))
            .await?;
        status_with(&s, "Restore", name, "maxConcurrentRestores").await?;
    }
    s.back_up("two", POLICY).await?;
    status_with(&s, "Restore", "stuck", r#""attempts":1"#).await?;
    let expected = checksums(&s, DATA_PVC).await?;
    for name in names {
        status_with(&s, "Restore", name, "RestoreSucceeded").await?;
        assert_eq!(checksums(&s, name).await?, expected);
    }
    assert_eq!(jobs.peak(), 1, "{:?}", jobs.all());
    assert_eq!(pvcs.get(prime).await?.metadata.uid, volume);
    s.end().await
}
