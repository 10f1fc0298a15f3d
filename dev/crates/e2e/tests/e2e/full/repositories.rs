//! Tests replication, kopia's web UI, damage detection and Secrets in other namespaces on a cluster.

use anyhow::{Context, Result};
use holdfast_api::{ClusterRepository, Repository, RepositoryReplication, SnapshotPolicy, conditions, names};
use holdfast_e2e::scenario::{
    DATA_PVC, POLICY, REPOSITORY, SECRET, Scenario, VAULT_PVC, remove_namespace, shared_ready, suffix,
};
use holdfast_e2e::{Lab, Poll, count, objects, pods, restores, testkit, until};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Api, Patch};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use std::fmt::Debug;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(240);

/// Merges `change` into the object, waits until its status satisfies `done`, and returns the status.
async fn patch_and_wait<K>(
    api: &Api<K>,
    name: &str,
    change: Value,
    done: impl Fn(&Value) -> bool,
) -> Result<Value>
where
    K: Clone + Debug + Serialize + DeserializeOwned,
{
    api.patch(name, &Default::default(), &Patch::Merge(&change))
        .await?;
    until(&format!("{name} to apply {change}"), TIMEOUT, || async {
        let status = serde_json::to_value(api.get(name).await?)?["status"].take();
        Ok(if done(&status) {
            Poll::Ready(status)
        } else {
            Poll::Pending(status.to_string())
        })
    })
    .await
}

fn has_reason(status: &Value, reason: &str) -> bool {
    status["conditions"]
        .as_array()
        .into_iter()
        .flatten()
        .any(|c| c["reason"] == reason)
}

/// Starts an S3 server. Returns its namespace and a Repository on it, whose prefix has no trailing slash.
async fn bucket(scenario: &Scenario) -> Result<(String, Value)> {
    let lab = &scenario.lab;
    let ns = &scenario.namespace;
    let store = format!("s3-{}", suffix());
    let endpoint = testkit::s3(lab, &store).await?;
    let mut secret = objects::secret(ns, "bucket", objects::PASSWORD);
    secret["stringData"]["AWS_ACCESS_KEY_ID"] = json!(testkit::KEYS.0);
    secret["stringData"]["AWS_SECRET_ACCESS_KEY"] = json!(testkit::KEYS.1);
    lab.create(secret).await?;
    Ok((
        store,
        objects::repository_in_bucket(ns, ns, &endpoint, "site-", "bucket"),
    ))
}

#[tokio::test]
#[ignore = "slow, needs cluster, kopia"]
async fn off_site_copy_follows_own_deletions_and_survives_others() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "replica", None).await?;
    let ns = &scenario.namespace;
    let ((store, remote), _) = tokio::try_join!(bucket(&scenario), scenario.back_up("one", POLICY))?;
    let two = scenario.back_up("two", POLICY).await?;
    let destination = &remote["spec"]["backend"];
    lab.create(objects::replication(ns, REPOSITORY, destination.clone()))
        .await?;
    let api = lab.api::<RepositoryReplication>(ns);
    let replicate = async |request: &str, reason: &str| {
        let change = json!({ "metadata": { "annotations": { names::RUN_REQUESTED: request } } });
        let status = patch_and_wait(&api, REPOSITORY, change, |s| s["lastRun"]["request"] == request).await?;
        anyhow::ensure!(status["lastRun"]["reason"] == reason, "{status}");
        Ok(())
    };
    replicate("first", "Succeeded").await?;
    scenario.delete("one").await?;
    scenario.gone("one").await?;
    replicate("after-deletion", "Succeeded").await?;
    let id = json!(two.status)["snapshot"]["kopiaSnapshotID"].take();
    let attack = ["snapshot", "delete", id.as_str().context("no ID")?, "--delete"];
    count::kopia(&lab, ns, VAULT_PVC, "attack", None, &attack).await?;
    replicate("after-attack", "SourceSnapshotsMissing").await?;

    api.delete(REPOSITORY, &Default::default()).await?;
    let change = json!({ "spec": { "backend": { "filesystem": null, "s3": destination["s3"] } } });
    patch_and_wait(&lab.api::<Repository>(ns), REPOSITORY, change, |s| {
        s["backend"] == "s3" && s["storageStats"]["snapshotCount"] == 1
    })
    .await?;
    let target = json!({ "pvc": { "name": "back", "capacity": "1Gi" } });
    lab.create(restores::restore(
        ns,
        "back",
        json!({ "snapshotRef": { "name": "two" } }),
        target,
    ))
    .await?;
    restores::completed(&lab, ns, "back").await?;
    let checksums = |pvc| pods::run_on_pvc(&lab, ns, pvc, "sha256sum blob notes/*");
    assert_eq!(checksums("back").await?, checksums(DATA_PVC).await?);
    tokio::try_join!(scenario.end(), remove_namespace(&lab, &store)).map(drop)
}

#[tokio::test]
#[ignore = "slow, needs cluster, kopia"]
async fn cluster_repository_with_secrets_elsewhere_serves_the_web_ui() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::bare(&lab, "ui").await?;
    let (ns, (store, repository)) = (&scenario.namespace, bucket(&scenario).await?);
    let mut repository = objects::shared(repository, json!({ "list": [ns] }));
    lab.create(objects::secret(ns, SECRET, objects::PASSWORD)).await?;
    repository["spec"]["encryption"]["passwordSecretRef"] = json!({ "name": SECRET, "namespace": ns });
    repository["spec"]["backend"]["s3"]["auth"]["secretRef"] = json!({ "name": "bucket" });
    lab.create(repository).await?;
    shared_ready(&lab, ns).await?;
    let api = Api::<ClusterRepository>::all(lab.client.clone());
    let expect_code = async |login: &str, status: &Value, code: u16| {
        let url = format!(
            "http://{login}{}/",
            status["server"]["endpoint"].as_str().unwrap_or_default()
        );
        let script = format!(
            "until timeout 3 wget -S -O /dev/null {url} 2>&1 | grep 'HTTP/1.1 {code}'; do sleep 1; done"
        );
        pods::run(
            &lab,
            objects::shell_job(ns, &format!("get-{}", suffix()), &lab.tools_image, &[], &script),
            TIMEOUT,
        )
        .await
    };

    let change = json!({ "spec": { "server": { "namespace": ns, "readOnly": true } } });
    let status = patch_and_wait(&api, ns, change, |s| {
        s["conditions"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|c| c["type"] == "ServerReady" && c["status"] == "True")
    })
    .await?;
    expect_code("", &status, 401).await?;
    let change = json!({ "spec": { "server": { "service": { "port": 80 } } } });
    let status = patch_and_wait(&api, ns, change, |s| s["server"] != status["server"]).await?;
    let secret = lab.api::<Secret>(ns).get(&format!("{ns}-kopia-ui-auth")).await?;
    let password = String::from_utf8(secret.data.unwrap_or_default()["password"].0.clone())?;
    expect_code(&format!("kopia:{password}@"), &status, 200).await?;

    let auth = json!({ "insecure": { "acknowledgeInsecure": true } });
    let change = json!({ "spec": { "server": { "namespace": null, "readOnly": false, "auth": auth } } });
    let status = patch_and_wait(&api, ns, change, |s| {
        has_reason(s, "ServerUnprotected") && s.to_string().contains("auth.insecure")
    })
    .await?;
    expect_code("", &status, 200).await?;
    assert!(
        lab.api::<Deployment>(ns)
            .list(&Default::default())
            .await?
            .items
            .is_empty()
    );
    api.delete(ns, &Default::default()).await?;
    until("the UI to be garbage-collected", TIMEOUT, || async {
        let left = lab
            .api::<Deployment>(names::OPERATOR_NAMESPACE)
            .get_opt(&format!("{ns}-kopia-ui"))
            .await?;
        Ok(left.map_or(Poll::Ready(()), |_| Poll::Pending("still exists".into())))
    })
    .await?;
    tokio::try_join!(scenario.end(), remove_namespace(&lab, &store)).map(drop)
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn verification_names_the_snapshot_with_a_flipped_byte() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "flipped", None).await?;
    let ns = &scenario.namespace;
    scenario.back_up("intact", POLICY).await?;
    pods::run_on_pvc(&lab, ns, DATA_PVC, "head -c 300000 /dev/urandom > large").await?;
    scenario.back_up("damaged", POLICY).await?;
    let flip = r"f=$(find . -type f -size +250k) && chmod u+w $f && dd if=$f bs=1 skip=99999 count=1 2>/dev/null |
        tr '\000-\377' '\001-\377\000' | dd of=$f bs=1 seek=99999 conv=notrunc 2>/dev/null";
    pods::run_on_pvc(&lab, ns, VAULT_PVC, flip).await?;
    let quick = json!({ "schedule": { "cron": "* * * * *" } });
    let change = json!({ "spec": { "verification": { "quick": quick, "verifyFilesPercent": 100 } } });
    let status = patch_and_wait(&lab.api::<SnapshotPolicy>(ns), POLICY, change, |s| {
        has_reason(s, "SnapshotsDamaged")
    })
    .await?;
    let list: Vec<_> = serde_json::from_value(status["conditions"].clone())?;
    let message = &conditions::get(&list, conditions::VERIFIED)
        .context("no condition")?
        .message;
    assert!(
        message.contains("Snapshot damaged") && !message.contains("Snapshot intact"),
        "{message}"
    );
    scenario.end().await
}
