//! Tests that the quota webhook fails closed while the operator is down: new BackupJobs under a limit are
//! rejected, but other BackupJobs, restores, deletions and finalizer updates succeed.

use anyhow::{Result, bail, ensure};
use holdfast_api::backups::{Backup, BackupJob};
use holdfast_api::names;
use holdfast_e2e::cozystack::{self, Admission, SIZED, Tenant};
use holdfast_e2e::lab::DEPLOYMENT;
use holdfast_e2e::scenario::suffix;
use holdfast_e2e::testkit::{self, Fakes};
use holdfast_e2e::{Lab, Poll, TIMEOUT, until};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, PostParams};
use serde_json::json;

const MIB: u64 = 1 << 20;

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn outage_rejects_only_new_backup_jobs_under_a_limit() -> Result<()> {
    let lab = Lab::for_test().await?;
    cozystack::install(&lab.client).await?;
    cozystack::class(&lab).await?;
    let fakes = Fakes::start(&lab, &format!("testkit-{}", suffix()), &testkit::image()).await?;
    let tenant = Tenant::new(&lab, "tenant-alone", json!({ names::QUOTA_COUNT: "10" })).await?;
    for name in ["kept", "gone"] {
        tenant.back_up(name, SIZED, name, MIB).await?;
    }
    tenant.until_fails_closed().await?;
    let before = replicas(&lab, 0).await?;
    let result = check_during_outage(&lab, &tenant).await;
    // Scale back up even after a failure: later tests need the operator.
    replicas(&lab, before).await?;
    result?;
    until("a run to be admitted again", TIMEOUT, || async {
        Ok(match tenant.request("later", SIZED, "kept", MIB).await {
            Ok(Admission::Admitted(_)) => Poll::Ready(()),
            Ok(Admission::Rejected(why)) => Poll::Pending(why),
            Err(error) => Poll::Pending(error.to_string()),
        })
    })
    .await?;
    tenant.end().await?;
    fakes.end(&lab).await
}

async fn check_during_outage(lab: &Lab, tenant: &Tenant) -> Result<()> {
    let rejected = match tenant.request("never", SIZED, "kept", MIB).await {
        Ok(Admission::Admitted(name)) => bail!("{name} was admitted without a quota check"),
        Ok(Admission::Rejected(why)) => why,
        Err(error) => format!("{error:#}"),
    };
    ensure!(
        rejected.contains("quota.holdfast.backups.cozystack.io"),
        "the rejection does not name the webhook: {rejected}"
    );
    ensure!(
        !tenant.jobs().await?.contains(&"never".to_owned()),
        "the BackupJob exists"
    );
    let unlimited: Api<BackupJob> = lab.api("default");
    let job = serde_json::from_value(json!({
        "metadata": { "name": "unlimited" },
        "spec": { "applicationRef": { "kind": "Etcd", "name": "any" }, "backupClassName": "any" },
    }))?;
    unlimited
        .create(
            &PostParams {
                dry_run: true,
                ..PostParams::default()
            },
            &job,
        )
        .await?;
    lab.create(json!({
        "apiVersion": "backups.cozystack.io/v1alpha1", "kind": "RestoreJob",
        "metadata": { "name": "back", "namespace": tenant.namespace },
        "spec": { "backupRef": { "name": "kept" } },
    }))
    .await?;
    let backups: Api<Backup> = lab.api(&tenant.namespace);
    // Drivers add a finalizer to a Backup and remove it after deleting the data.
    let finalizers = |list: &[&str]| Patch::Merge(json!({ "metadata": { "finalizers": list } }));
    let params = PatchParams::default();
    backups
        .patch("gone", &params, &finalizers(&["example.org/driver"]))
        .await?;
    backups.delete("gone", &DeleteParams::default()).await?;
    backups.patch("gone", &params, &finalizers(&[])).await?;
    until("the Backup to be gone", TIMEOUT, || async {
        Ok(match backups.get_opt("gone").await? {
            None => Poll::Ready(()),
            Some(_) => Poll::Pending("still exists".into()),
        })
    })
    .await
}

/// Scales the operator, waits, and returns the previous replica count.
async fn replicas(lab: &Lab, wanted: i32) -> Result<i32> {
    let deployments: Api<Deployment> = lab.api(names::OPERATOR_NAMESPACE);
    let before = deployments.get(DEPLOYMENT).await?;
    let patch = Patch::Merge(json!({ "spec": { "replicas": wanted } }));
    deployments
        .patch(DEPLOYMENT, &PatchParams::default(), &patch)
        .await?;
    let pods: Api<Pod> = lab.api(names::OPERATOR_NAMESPACE);
    let labels = before
        .spec
        .as_ref()
        .and_then(|spec| spec.selector.match_labels.clone())
        .unwrap_or_default();
    let selector: Vec<String> = labels
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    let list = ListParams::default().labels(&selector.join(","));
    until(&format!("{wanted} operators to run"), TIMEOUT, || async {
        let ready = pods.list(&list).await?.items.len();
        let ready_replicas = deployments
            .get(DEPLOYMENT)
            .await?
            .status
            .and_then(|s| s.ready_replicas);
        let right = i32::try_from(ready).ok() == Some(wanted) && ready_replicas.unwrap_or_default() == wanted;
        Ok(if right {
            Poll::Ready(())
        } else {
            Poll::Pending(format!("{ready} pods, {ready_replicas:?} ready"))
        })
    })
    .await?;
    Ok(before.spec.and_then(|spec| spec.replicas).unwrap_or(1))
}
