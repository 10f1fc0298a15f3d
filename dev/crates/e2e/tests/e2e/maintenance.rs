//! Tests scheduled and manual repository maintenance, its reported statistics, and maintenance ownership.

use anyhow::{Context, Result};
use holdfast_api::maintenance::{Maintenance, MaintenanceStatus};
use holdfast_api::{Snapshot, conditions, names};
use holdfast_e2e::restores::{completed, content, restore};
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY, Scenario, describe_condition};
use holdfast_e2e::seed::Member;
use holdfast_e2e::{Lab, Poll, TIMEOUT, objects, until};
use kube::api::{Api, DeleteParams, Patch, PatchParams};
use serde_json::{Value, json};

const NAME: &str = "care";
/// A cron expression that does not fire during a test.
const NOT_NOW: &str = "0 0 29 2 *";

fn maintenance(namespace: &str, quick: &str, ownership: Value) -> Value {
    let mut object = json!({
        "apiVersion": names::API_VERSION, "kind": "Maintenance",
        "metadata": { "name": NAME, "namespace": namespace },
        "spec": {
            "repository": { "name": REPOSITORY },
            "schedule": { "quick": { "cron": quick }, "full": { "cron": NOT_NOW } },
        },
    });
    if !ownership.is_null() {
        object["spec"]["ownership"] = ownership;
    }
    object
}

/// Waits until its status satisfies `wanted`.
async fn wait_for_status(
    scenario: &Scenario,
    what: &str,
    wanted: impl Fn(&MaintenanceStatus) -> bool,
) -> Result<MaintenanceStatus> {
    let api: Api<Maintenance> = scenario.lab.api(&scenario.namespace);
    until(what, TIMEOUT, || async {
        let status = api.get(NAME).await?.status.unwrap_or_default();
        if wanted(&status) {
            return Ok(Poll::Ready(status));
        }
        Ok(Poll::Pending(describe_condition(
            &status.conditions,
            conditions::READY,
        )))
    })
    .await
}

/// Requests a manual run and returns the request's timestamp.
async fn request_run(scenario: &Scenario, mode: &str) -> Result<String> {
    let at = jiff::Timestamp::now().to_string();
    let api: Api<Maintenance> = scenario.lab.api(&scenario.namespace);
    let annotations = json!({ names::RUN_REQUESTED: at, names::RUN_MODE: mode });
    let patch = Patch::Merge(json!({ "metadata": { "annotations": annotations } }));
    api.patch(NAME, &PatchParams::default(), &patch).await?;
    Ok(at)
}

async fn wait_for_run(scenario: &Scenario, at: &str) -> Result<MaintenanceStatus> {
    wait_for_status(scenario, "the manual run", |status| {
        status
            .manual_run
            .as_ref()
            .is_some_and(|run| run.requested_at == at)
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn full_maintenance_marks_unused_data() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "maintains", None).await?;
    let ns = &scenario.namespace;
    scenario
        .repository_condition(conditions::MAINTENANCE_CONFIGURED, |c| c.status == "False")
        .await?;
    lab.create(maintenance(ns, NOT_NOW, Value::Null)).await?;
    scenario
        .repository_condition(conditions::MAINTENANCE_CONFIGURED, |c| c.status == "True")
        .await?;
    let status = wait_for_run(&scenario, &request_run(&scenario, "full").await?).await?;
    let run = status.manual_run.context("the run")?;
    assert!(run.succeeded, "{}", run.message);
    let full = status.full.context("status.full")?;
    assert_eq!(full.last_content_reclaimed_bytes, Some(0));
    assert!(full.last_run_at.is_some());

    scenario.back_up("doomed", POLICY).await?;
    scenario.delete("doomed").await?;
    scenario.gone("doomed").await?;
    let at = request_run(&scenario, "full").await?;
    let status = wait_for_run(&scenario, &at).await?;
    let run = status.manual_run.context("the run")?;
    assert!(run.succeeded, "{}", run.message);
    let full = status.full.context("status.full")?;
    // The random file is marked now and reclaimed after the engine's safety period.
    assert!(
        full.pending_reclaim_bytes.is_some_and(|bytes| bytes > 15_000),
        "{full:?}"
    );
    assert_eq!(full.last_content_reclaimed_bytes, Some(0), "{full:?}");
    let size = scenario
        .repository_ready()
        .await?
        .status
        .and_then(|status| status.stored_size);
    assert!(size.is_some_and(|size| size.bytes > 15_000), "{size:?}");
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, both-engines, needs cluster"]
async fn held_backup_can_be_restored_after_full_maintenance() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_protection(&lab, "held", json!({ "threshold": 2 })).await?;
    let ns = &scenario.namespace;
    lab.create(maintenance(ns, NOT_NOW, Value::Null)).await?;

    // Each backup has a random file that no other has.
    let original = content(&lab, ns, DATA_PVC).await?;
    let mut deleted = Vec::new();
    for name in ["one", "two"] {
        let snapshot = scenario.back_up(name, POLICY).await?;
        deleted.push(Member {
            name: name.to_owned(),
            uid: snapshot.metadata.uid.unwrap_or_default(),
        });
        Scenario::fill(&lab, ns, DATA_PVC).await?;
    }
    scenario.back_up("kept", POLICY).await?;
    scenario.delete_each(&deleted).await?;
    scenario.held(&deleted).await?;

    let status = wait_for_run(&scenario, &request_run(&scenario, "full").await?).await?;
    let run = status.manual_run.context("the run")?;
    assert!(run.succeeded, "{}", run.message);
    // Both engines keep unused data for a day, so a restore alone would not show that the data counts as used.
    let full = status.full.context("status.full")?;
    assert!(
        full.pending_reclaim_bytes.is_some_and(|bytes| bytes < 15_000),
        "{full:?}"
    );
    scenario.held(&deleted).await?;

    let undelete = Patch::Merge(json!({ "metadata": { "annotations": { names::UNDELETE: "true" } } }));
    let api: Api<Snapshot> = lab.api(ns);
    api.patch("one", &PatchParams::default(), &undelete).await?;
    scenario.managed(2).await?;

    lab.create(objects::pvc(ns, "back")).await?;
    let source = json!({ "snapshotRef": { "name": "one" } });
    let target = json!({ "pvcRef": { "name": "back" } });
    lab.create(restore(ns, "back", source, target)).await?;
    completed(&lab, ns, "back").await?;
    assert_eq!(content(&lab, ns, "back").await?.entries, original.entries);

    scenario.skip("two").await?;
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn scheduled_maintenance_runs() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "slots", None).await?;
    lab.create(maintenance(&scenario.namespace, "* * * * *", Value::Null))
        .await?;
    let status = wait_for_status(&scenario, "a quick run, and the next slot", |status| {
        let quick = status.quick.as_ref();
        quick.is_some_and(|q| q.last_run_at.is_some() && q.next_scheduled_at > q.last_handled_at)
    })
    .await?;
    let quick = status.quick.context("status.quick")?;
    assert_eq!(quick.consecutive_failures, 0);
    assert!(quick.last_handled_at.is_some());
    assert_eq!(status.full.context("status.full")?.last_run_at, None);
    scenario.end().await
}

fn ownership(owner: &str, policy: &str) -> Value {
    json!({ "owner": owner, "takeoverPolicy": policy })
}

#[tokio::test]
#[ignore = "slow, needs cluster, kopia"]
async fn foreign_owner_blocks_maintenance_until_takeover() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "owners", None).await?;
    let ns = &scenario.namespace;
    lab.create(maintenance(ns, NOT_NOW, ownership("first/vault", "Never")))
        .await?;
    let status = wait_for_run(&scenario, &request_run(&scenario, "quick").await?).await?;
    assert_eq!(status.ownership.context("an owner")?.owner, "first/vault");
    assert!(conditions::is_true(&status.conditions, conditions::LEASE_OWNED));

    let api: Api<Maintenance> = lab.api(ns);
    api.delete(NAME, &DeleteParams::background()).await?;
    until("the Maintenance to be gone", TIMEOUT, || async {
        Ok(match api.get_opt(NAME).await? {
            None => Poll::Ready(()),
            Some(_) => Poll::Pending("still exists".into()),
        })
    })
    .await?;
    lab.create(maintenance(
        ns,
        NOT_NOW,
        ownership("second/vault", "PromptCondition"),
    ))
    .await?;
    let status = wait_for_run(&scenario, &request_run(&scenario, "quick").await?).await?;
    assert!(!status.manual_run.context("the run")?.succeeded);
    let theirs = status.ownership.context("an owner")?;
    assert_eq!((theirs.owner.as_str(), theirs.claimed_at), ("first/vault", None));
    let reported = describe_condition(&status.conditions, conditions::READY);
    assert!(
        reported.contains("TakeoverRequired") && reported.contains("spec.ownership.takeoverPolicy"),
        "{reported}"
    );

    let force = Patch::Merge(json!({ "spec": { "ownership": { "takeoverPolicy": "Force" } } }));
    api.patch(NAME, &PatchParams::default(), &force).await?;
    let status = wait_for_run(&scenario, &request_run(&scenario, "quick").await?).await?;
    assert_eq!(status.ownership.context("an owner")?.owner, "second/vault");
    assert!(status.manual_run.context("the run")?.succeeded);
    scenario.end().await
}
