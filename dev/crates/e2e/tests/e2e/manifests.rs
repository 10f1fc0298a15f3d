//! Runs sample manifests of Kopiur users on a cluster, changing only names.
//!
//! Instead of waiting for a schedule, the tests set the next run time in the status to now.

use anyhow::{Context, Result};
use holdfast_api::maintenance::Maintenance;
use holdfast_api::{ClusterRepository, SnapshotSchedule, names};
use holdfast_e2e::scenario::{DATA_PVC, REPOSITORY, Scenario, json, shared_ready, suffix};
use holdfast_e2e::{Lab, Poll, TIMEOUT, objects, until};
use kube::api::{Api, DeleteParams, Patch, PatchParams};
use serde_json::{Value, json};

/// The only document of a file.
fn manifest(file: &str) -> Result<Value> {
    let path = format!(
        "{}/../../../crates/api/tests/fixtures/kopia/{file}",
        env!("CARGO_MANIFEST_DIR")
    );
    let text = std::fs::read_to_string(&path).with_context(|| path)?;
    serde_saphyr::from_str(&text).context("not YAML")
}

/// Waits for the schedule's `status.nextSchedule`.
async fn next_slot(schedules: &Api<SnapshotSchedule>, name: &str) -> Result<Value> {
    until("the next slot", TIMEOUT, || async {
        let next = json(&schedules.get(name).await?)?["status"]["nextSchedule"].clone();
        Ok(if next["at"].is_string() {
            Poll::Ready(next)
        } else {
            Poll::Pending(next.to_string())
        })
    })
    .await
}

/// Makes the schedule due now.
async fn make_due(schedules: &Api<SnapshotSchedule>, name: &str) -> Result<()> {
    let now = jiff::Timestamp::now().to_string();
    let patch = Patch::Merge(json!({ "status": { "nextSchedule": { "at": now } } }));
    schedules
        .patch_status(name, &PatchParams::default(), &patch)
        .await?;
    Ok(())
}

/// Waits for `count` Snapshots and returns their names.
async fn wait_for_snapshots(scenario: &Scenario, count: usize) -> Result<Vec<String>> {
    until(&format!("{count} Snapshots"), TIMEOUT, || async {
        let all = scenario.snapshots().await?;
        Ok(if all.len() == count {
            Poll::Ready(all.into_iter().filter_map(|s| s.metadata.name).collect())
        } else {
            Poll::Pending(format!("{} Snapshots", all.len()))
        })
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn schedule_with_jitter_runs() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "jitter", None).await?;
    let ns = &scenario.namespace;
    lab.create(objects::policy(ns, "wiki", REPOSITORY, DATA_PVC, None))
        .await?;
    let mut schedule = manifest("11-schedule-hourly-jitter-deletion.yaml")?;
    schedule["metadata"]["namespace"] = json!(ns);
    lab.create(schedule).await?;
    let schedules: Api<SnapshotSchedule> = lab.api(ns);
    let next = next_slot(&schedules, "wiki").await?;
    let at: jiff::Timestamp = next["at"].as_str().context("a time")?.parse()?;
    // The hour of the manifest in its own time zone; two minutes of jitter may pass its end.
    let local_time = at.in_tz("Europe/Oslo")?;
    let past_four = local_time.hour() == 5 && local_time.minute() < 2;
    assert!(local_time.hour() == 4 || past_four, "{local_time}");
    assert_eq!(
        (&next["timezone"], &next["jitter"]),
        (&json!("Europe/Oslo"), &json!("2m"))
    );

    make_due(&schedules, "wiki").await?;
    let names = wait_for_snapshots(&scenario, 1).await?;
    let taken = scenario.succeeded(&names[0]).await?;
    assert_eq!(
        json(&taken)?["spec"]["onScheduleDelete"],
        "Retain",
        "inherited from the schedule"
    );
    scenario.delete_schedule("wiki").await?;
    scenario.gone(&names[0]).await?;
    assert_eq!(
        scenario.count().await?,
        1,
        "deleting the schedule must keep the data"
    );
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn selector_fans_out() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "fan-out", None).await?;
    let ns = &scenario.namespace;
    for (name, tier) in [("one", "one"), ("two", "one"), ("other", "two")] {
        let mut policy = objects::policy(ns, name, REPOSITORY, DATA_PVC, None);
        policy["metadata"]["labels"] = json!({ "backup.example.org/tier": tier });
        lab.create(policy).await?;
    }
    let mut schedule = manifest("12-schedule-selector-optin-cascade.yaml")?;
    schedule["metadata"]["namespace"] = json!(ns);
    lab.create(schedule).await?;
    let schedules: Api<SnapshotSchedule> = lab.api(ns);
    next_slot(&schedules, "tier-one-nightly").await?;
    assert!(scenario.snapshots().await?.is_empty(), "runOnCreate: false");

    scenario.policies_observed().await?;
    make_due(&schedules, "tier-one-nightly").await?;
    let names = wait_for_snapshots(&scenario, 2).await?;
    let mut policies = Vec::new();
    for name in &names {
        policies.push(json(&scenario.succeeded(name).await?)?["spec"]["policyRef"]["name"].clone());
    }
    policies.sort_by_key(Value::to_string);
    assert_eq!(policies, [json!("one"), json!("two")]);
    assert_eq!(scenario.count().await?, 2);
    // The schedule opts in to cascading deletion, and two deletions are below the threshold.
    scenario.delete_schedule("tier-one-nightly").await?;
    for name in &names {
        scenario.gone(name).await?;
    }
    assert_eq!(scenario.count().await?, 0);
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, kopia"]
async fn external_maintenance_runs() -> Result<()> {
    let lab = Lab::for_test().await?;
    let ns = names::OPERATOR_NAMESPACE;
    let name = format!("shared-nas-{}", suffix());
    lab.create(objects::pvc(ns, &name)).await?;
    lab.create(objects::secret(ns, &name, objects::PASSWORD)).await?;
    let repository = objects::repository(ns, &name, &name, &name, None);
    lab.create(objects::shared(repository, json!({ "all": true })))
        .await?;
    let repositories: Api<ClusterRepository> = Api::all(lab.client.clone());
    shared_ready(&lab, &name).await?;

    let mut maintenance = manifest("15-maintenance-external-ownership.yaml")?;
    maintenance["metadata"] = json!({ "name": name, "namespace": ns });
    maintenance["spec"]["repository"]["name"] = json!(name);
    let owner = maintenance["spec"]["ownership"]["owner"].clone();
    lab.create(maintenance).await?;
    let api: Api<Maintenance> = lab.api(ns);
    let status = until("both slots", TIMEOUT, || async {
        let status = json(&api.get(&name).await?)?["status"].clone();
        let next = |mode: &str| status[mode]["nextScheduledAt"].is_string();
        Ok(if next("quick") && next("full") {
            Poll::Ready(status)
        } else {
            Poll::Pending(status.to_string())
        })
    })
    .await?;
    assert_eq!(status["full"]["lastRunAt"], Value::Null);
    // Makes the quick run overdue.
    let long_ago = "2020-01-01T00:00:00Z";
    let patch = Patch::Merge(json!({ "status": { "quick": { "lastHandledAt": long_ago } } }));
    api.patch_status(&name, &PatchParams::default(), &patch).await?;
    let status = until("a quick run", TIMEOUT, || async {
        let status = json(&api.get(&name).await?)?["status"].clone();
        Ok(if status["quick"]["lastRunAt"].is_string() {
            Poll::Ready(status)
        } else {
            Poll::Pending(status.to_string())
        })
    })
    .await?;
    assert_eq!(status["ownership"]["owner"], owner);
    assert_eq!(status["quick"]["consecutiveFailures"], 0);
    api.delete(&name, &DeleteParams::default()).await?;
    repositories.delete(&name, &DeleteParams::default()).await?;
    lab.api::<k8s_openapi::api::core::v1::PersistentVolumeClaim>(ns)
        .delete(&name, &DeleteParams::default())
        .await?;
    lab.api::<k8s_openapi::api::core::v1::Secret>(ns)
        .delete(&name, &DeleteParams::default())
        .await?;
    wait_repository_gone(&lab, &name).await
}

async fn wait_repository_gone(lab: &Lab, name: &str) -> Result<()> {
    let repositories: Api<ClusterRepository> = Api::all(lab.client.clone());
    until("the repository to be gone", TIMEOUT, || async {
        Ok(match repositories.get_opt(name).await? {
            None => Poll::Ready(()),
            Some(_) => Poll::Pending("still exists".into()),
        })
    })
    .await
}
