//! Tests that a PVC's history survives a re-created PVC or namespace, and a renamed repository.

use crate::cli::User;
use anyhow::{Context as _, Result, ensure};
use holdfast_api::names::OPERATOR_NAMESPACE;
use holdfast_e2e::scenario::{
    DATA_PVC, POLICY, REPOSITORY, SECRET, VAULT_PVC, remove_namespace, shared_ready, suffix,
};
use holdfast_e2e::{Lab, Scenario, eventually, objects, pods, restores, testkit};
use serde_json::json;

const RECOVER: &str = "restore --all --yes --original-gone --timeout 8m";

/// Writes `text` to a file. Every version of the data has the same size, so that no size shows a loss.
async fn write(scenario: &Scenario, text: &str) -> Result<()> {
    let script = format!("echo {text} > state; head -c 200000 /dev/urandom > blob");
    pods::run_on_pvc(&scenario.lab, &scenario.namespace, DATA_PVC, &script)
        .await
        .map(drop)
}

async fn assert_data(scenario: &Scenario, text: &str) -> Result<()> {
    let script = format!("cat state; grep -qx {text} state");
    pods::run_on_pvc(&scenario.lab, &scenario.namespace, DATA_PVC, &script)
        .await
        .map(drop)
}

async fn install(scenario: &Scenario, text: &str) -> Result<()> {
    scenario
        .lab
        .create(objects::pvc(&scenario.namespace, DATA_PVC))
        .await?;
    write(scenario, text).await
}

async fn delete_pvc(scenario: &Scenario) -> Result<()> {
    scenario.kubectl("delete pvc/data --timeout=3m").await.map(drop)
}

/// A scenario with the Snapshot `original`.
async fn backed_up(name: &str) -> Result<(Scenario, User)> {
    let scenario = Scenario::with_protection(&Lab::for_test().await?, name, json!({})).await?;
    write(&scenario, "original").await?;
    scenario.back_up("original", POLICY).await?;
    let user = User::new(&scenario)?;
    Ok((scenario, user))
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn earlier_data_of_a_reinstalled_application_is_offered_and_outlasts_a_populator() -> Result<()> {
    let (scenario, user) = backed_up("reinstalled").await?;
    let Scenario { lab, namespace } = &scenario;
    delete_pvc(&scenario).await?;
    install(&scenario, "fresh").await?;
    scenario.back_up("fresh", POLICY).await?;
    user.expect("rollback data --yes", 4, "rollback snapshot/original")
        .await?;
    assert_eq!(
        user.expect("cat data state", 0, "snapshot/original").await?,
        "fresh\n"
    );
    delete_pvc(&scenario).await?;
    user.expect("restore data --dry-run", 0, "restore snapshot/original")
        .await?;

    let source = json!({ "fromPolicy": { "name": POLICY } });
    lab.create(restores::restore(
        namespace,
        "fill",
        source,
        json!({ "populator": {} }),
    ))
    .await?;
    lab.create(restores::populated_pvc(namespace, DATA_PVC, "fill"))
        .await?;
    assert_data(&scenario, "fresh").await?;
    scenario.set_retention(json!({ "keepLatest": 1 })).await?;
    scenario.back_up("later", POLICY).await?;
    scenario.gone("fresh").await?;
    user.expect("doctor", 6, "rollback snapshot/original").await?;
    user.expect("rollback snapshot/original --yes --timeout 8m", 0, "")
        .await?;
    assert_data(&scenario, "original").await?;
    eventually("the loss to end", || user.expect("status", 0, "Healthy")).await?;
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn namespace_that_was_deployed_again_and_lost_again_keeps_its_original_data() -> Result<()> {
    let lab = Lab::for_test().await?;
    let (store, namespace) = (format!("twice-s3-{}", suffix()), format!("twice-{}", suffix()));
    let endpoint = testkit::s3(&lab, &store).await?;
    let mut secret = objects::secret(OPERATOR_NAMESPACE, &store, objects::PASSWORD);
    secret["stringData"]["AWS_ACCESS_KEY_ID"] = json!(testkit::KEYS.0);
    secret["stringData"]["AWS_SECRET_ACCESS_KEY"] = json!(testkit::KEYS.1);
    lab.create(secret).await?;
    let mut repository = objects::repository_in_bucket(OPERATOR_NAMESPACE, &store, &endpoint, "all/", &store);
    repository["spec"]["credentialProjection"] = json!({ "allowed": true });
    lab.create(objects::shared(repository, json!({ "list": [namespace] })))
        .await?;
    shared_ready(&lab, &store).await?;
    let mut policy = objects::policy(&namespace, POLICY, &store, DATA_PVC, Some(2));
    policy["spec"]["repository"]["kind"] = json!("ClusterRepository");
    let scenario = Scenario {
        lab: lab.clone(),
        namespace: namespace.clone(),
    };
    for text in ["original", "fresh"] {
        lab.create(objects::namespace(&namespace, "e2e")).await?;
        install(&scenario, text).await?;
        lab.create(policy.clone()).await?;
        scenario.back_up(text, POLICY).await?;
        remove_namespace(&lab, &namespace).await?;
    }

    let user = User::new(&scenario)?;
    let recover = format!("{RECOVER} --repository {store}");
    user.expect(&recover, 5, "# the earlier data").await?;
    let names = scenario
        .kubectl("get kopiasnap --sort-by=.status.timing.startTime -o name")
        .await?;
    let (_, newer) = names
        .trim()
        .rsplit_once('/')
        .context("no Snapshot was discovered")?;
    user.expect(&format!("restore snapshot/{newer} --timeout 8m"), 0, "")
        .await?;
    assert_data(&scenario, "fresh").await?;
    user.expect(&recover, 5, "--overwrite-pvc").await?;
    for name in ["first", "second", "third"] {
        scenario.back_up(name, POLICY).await?;
    }
    scenario.gone("first").await?;
    user.expect(&format!("{recover} --overwrite-pvc data"), 0, "1 restored")
        .await?;
    assert_data(&scenario, "original").await?;
    remove_namespace(&lab, &namespace).await?;
    scenario
        .shell(&format!(
            "kubectl -n {OPERATOR_NAMESPACE} delete kopiacrepo/{store} secret/{store}"
        ))
        .await?;
    remove_namespace(&lab, &store).await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn retained_volume_under_a_new_pvc_has_lost_nothing() -> Result<()> {
    let (scenario, user) = backed_up("rebound").await?;
    let volume = scenario
        .kubectl("get pvc/data -o jsonpath={.spec.volumeName}")
        .await?;
    let volume = volume.trim();
    let patch = async |spec: serde_json::Value| {
        scenario
            .kubectl(&format!(
                "patch pv/{volume} --type=merge -p '{}'",
                json!({ "spec": spec })
            ))
            .await
    };
    patch(json!({ "persistentVolumeReclaimPolicy": "Retain" })).await?;
    delete_pvc(&scenario).await?;
    patch(json!({ "claimRef": { "uid": null, "resourceVersion": null } })).await?;
    let mut pvc = objects::pvc(&scenario.namespace, DATA_PVC);
    pvc["spec"]["volumeName"] = json!(volume);
    scenario.lab.create(pvc).await?;
    scenario.back_up("rebound", POLICY).await?;
    patch(json!({ "persistentVolumeReclaimPolicy": "Delete" })).await?;
    let findings = user.expect("doctor", 0, "").await?;
    ensure!(!findings.contains("PvcRecreated"), "{findings}");
    user.expect(RECOVER, 0, "1 already present").await?;
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn renamed_repository_has_one_history() -> Result<()> {
    let (scenario, user) = backed_up("renamed").await?;
    let renamed = objects::repository(&scenario.namespace, "renamed", VAULT_PVC, SECRET, None);
    scenario.lab.create(renamed).await?;
    let patch = json!({ "spec": { "repository": { "name": "renamed" } } });
    scenario
        .kubectl(&format!("patch kopiasp/{POLICY} --type=merge -p '{patch}'"))
        .await?;
    scenario
        .kubectl(&format!("delete kopiarepo/{REPOSITORY} --timeout=3m"))
        .await?;
    scenario
        .kubectl("wait kopiarepo/renamed --for=condition=Ready --timeout=5m")
        .await?;

    user.expect("cat snapshot/original state", 0, "original").await?;
    write(&scenario, "changed").await?;
    user.expect("rollback snapshot/original --yes --timeout 8m", 0, "")
        .await?;
    assert_data(&scenario, "original").await?;
    delete_pvc(&scenario).await?;
    user.expect(RECOVER, 0, "1 restored").await?;
    assert_data(&scenario, "original").await?;
    scenario.set_retention(json!({ "keepLatest": 1 })).await?;
    scenario.back_up("later", POLICY).await?;
    scenario.gone("original").await?;
    scenario.end().await
}
