//! Tests that a missing Secret or PVC, a wrong password and a backend outage are reported in conditions, and
//! that backups resume once the cause is fixed.

use anyhow::Result;
use holdfast_api::snapshot::{Snapshot, SnapshotPhase};
use holdfast_api::{Repository, conditions};
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY, SECRET, Scenario, VAULT_PVC, suffix};
use holdfast_e2e::{Lab, Poll, TIMEOUT, eventually, objects, pods, until};
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Api, DeleteParams, Patch, PatchParams};
use serde_json::json;

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn recovers_from_missing_secret() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::bare(&lab, "no-secret").await?;
    let ns = &scenario.namespace;
    lab.create(objects::repository(ns, REPOSITORY, VAULT_PVC, SECRET, None))
        .await?;
    let reported = scenario
        .repository_condition(conditions::READY, |c| c.reason == "MissingCredentialsSecret")
        .await?;
    assert_eq!(reported.status, "False");
    assert!(
        reported.message.contains(&format!("Secret {ns}/{SECRET}")),
        "{}",
        reported.message
    );
    // A backup requested meanwhile waits too.
    lab.create(objects::policy(ns, POLICY, REPOSITORY, DATA_PVC, None))
        .await?;
    lab.create(objects::snapshot(ns, "early", POLICY)).await?;
    scenario
        .snapshot_condition("early", conditions::READY, |c| c.reason == "RepositoryNotReady")
        .await?;

    let mut keyless = objects::secret(ns, SECRET, "a password");
    keyless["stringData"] = json!({ "OTHER": "x" });
    lab.create(keyless).await?;
    scenario
        .repository_condition(conditions::READY, |c| c.reason == "MissingCredentialsKey")
        .await?;
    let secrets: Api<Secret> = lab.api(ns);
    let key = Patch::Merge(json!({ "stringData": { objects::PASSWORD_KEY: "a password" } }));
    secrets.patch(SECRET, &PatchParams::default(), &key).await?;
    scenario.repository_ready().await?;
    scenario.succeeded("early").await?;
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn recovers_from_wrong_password() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "wrong-password", None).await?;
    let ns = &scenario.namespace;
    let first = scenario
        .repository_ready()
        .await?
        .status
        .unwrap_or_default()
        .unique_id;
    let repositories: Api<Repository> = lab.api(ns);
    repositories
        .delete(REPOSITORY, &DeleteParams::background())
        .await?;
    until("the object to be gone", TIMEOUT, || async {
        let existing = repositories.get_opt(REPOSITORY).await?.is_some();
        Ok(if existing {
            Poll::Pending("still exists".into())
        } else {
            Poll::Ready(())
        })
    })
    .await?;
    let secrets: Api<Secret> = lab.api(ns);
    let password_patch =
        |password: &str| Patch::Merge(json!({ "stringData": { objects::PASSWORD_KEY: password } }));
    secrets
        .patch(SECRET, &PatchParams::default(), &password_patch("hunter2"))
        .await?;
    lab.create(objects::repository(ns, REPOSITORY, VAULT_PVC, SECRET, None))
        .await?;
    let reported = scenario
        .repository_condition(conditions::BOOTSTRAPPED, |c| c.reason == "InvalidPassword")
        .await?;
    assert_eq!(reported.status, "False");
    assert!(
        !reported.message.contains("hunter2"),
        "the password is in the message: {}",
        reported.message
    );
    scenario
        .repository_condition(conditions::STALLED, |c| c.status == "True")
        .await?;

    secrets
        .patch(
            SECRET,
            &PatchParams::default(),
            &password_patch("correct horse battery staple"),
        )
        .await?;
    let healed = scenario.repository_ready().await?;
    let again = healed.status.unwrap_or_default().unique_id;
    assert_eq!(again, first, "the repository was reinitialised");
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn recovers_from_missing_source_pvc() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "no-source", None).await?;
    let ns = &scenario.namespace;
    lab.create(objects::policy(ns, "later", REPOSITORY, "later", None))
        .await?;
    lab.create(objects::snapshot(ns, "waits", "later")).await?;
    let reported = scenario
        .snapshot_condition("waits", conditions::SOURCE_PVC_AVAILABLE, |c| c.status == "False")
        .await?;
    assert_eq!(reported.reason, "SourcePvcMissing");
    assert!(
        reported.message.contains(&format!("{ns}/later")),
        "{}",
        reported.message
    );
    lab.create(objects::pvc(ns, "later")).await?;
    scenario.succeeded("waits").await?;
    scenario
        .snapshot_condition("waits", conditions::SOURCE_PVC_AVAILABLE, |c| c.status == "True")
        .await?;
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn backend_outage_queues_one_scheduled_run_and_recovers() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::bare(&lab, "goes-away").await?;
    let ns = &scenario.namespace;
    lab.create(objects::secret(ns, SECRET, objects::PASSWORD)).await?;
    let mut repository = objects::repository(ns, REPOSITORY, VAULT_PVC, SECRET, None);
    repository["spec"]["health"] = json!({ "probe": { "interval": "30s", "failureThreshold": 1 } });
    lab.create(repository).await?;
    scenario.repository_ready().await?;
    scenario
        .repository_condition(conditions::BACKEND_REACHABLE, |c| c.status == "True")
        .await?;
    lab.create(objects::policy(ns, POLICY, REPOSITORY, DATA_PVC, None))
        .await?;

    // Simulate an outage by making the repository unreadable.
    set_unreadable(&lab, ns, true).await?;
    // This backup starts before the outage is detected and is retried afterwards.
    lab.create(objects::snapshot(ns, "caught", POLICY)).await?;
    scenario
        .repository_condition(conditions::READY, |c| c.status == "False")
        .await?;
    let reported = scenario
        .repository_condition(conditions::BACKEND_REACHABLE, |c| c.status == "False")
        .await?;
    assert_eq!(reported.reason, "BackendUnreachable", "{}", reported.message);
    let mut schedule = objects::schedule(ns, "often", POLICY, true, None);
    schedule["spec"]["schedule"]["cron"] = json!("* * * * *");
    schedule["spec"]["schedule"]["concurrencyPolicy"] = json!("Allow");
    lab.create(schedule).await?;
    // Let at least two cron slots pass.
    let began = jiff::Timestamp::now();
    until("two slots to pass", TIMEOUT, || async {
        let waited = jiff::Timestamp::now().duration_since(began).as_secs();
        let runs = parked(&scenario).await?.len();
        anyhow::ensure!(runs <= 1, "{runs} runs while the backend is away");
        Ok(if waited > 130 && runs == 1 {
            Poll::Ready(())
        } else {
            Poll::Pending(format!("{waited} s, {runs} runs"))
        })
    })
    .await?;
    let parked = parked(&scenario).await?.remove(0);
    let status = parked.status.unwrap_or_default();
    assert_eq!(status.phase, Some(SnapshotPhase::Pending));
    // The Job first uses up its own retries.
    eventually("the interrupted backup to be Pending", || async {
        let caught = scenario
            .snapshot("caught")
            .await?
            .and_then(|s| s.status)
            .unwrap_or_default();
        anyhow::ensure!(caught.phase == Some(SnapshotPhase::Pending), "{caught:?}");
        Ok(())
    })
    .await?;

    set_unreadable(&lab, ns, false).await?;
    scenario.repository_ready().await?;
    let parked = parked.metadata.name.clone().unwrap_or_default();
    scenario.succeeded(&parked).await?;
    scenario.succeeded("caught").await?;
    scenario.end().await
}

/// The runs of the schedule.
async fn parked(scenario: &Scenario) -> Result<Vec<Snapshot>> {
    let mut runs = scenario.snapshots().await?;
    runs.retain(|run| run.metadata.name.as_deref() != Some("caught"));
    Ok(runs)
}

/// Removes or restores all permissions on the repository's files.
async fn set_unreadable(lab: &Lab, namespace: &str, unreadable: bool) -> Result<()> {
    let files = format!("/volumes/{VAULT_PVC}/*");
    let script = if unreadable {
        format!("chmod a-rwx {files}")
    } else {
        format!("chmod u+rwx {files} && chmod -R u+rwX {files}")
    };
    let name = format!("lock-{}", suffix());
    let job = objects::shell_job(
        namespace,
        &name,
        &lab.tools_image,
        &[VAULT_PVC.to_owned()],
        &script,
    );
    pods::run(lab, job, TIMEOUT).await.map(drop)
}
