//! Follows `docs/gitops.md#move-an-application` with each kind of repository.

use super::User;
use super::lost_namespace::{create_keys, create_namespace};
use anyhow::{Context as _, Result};
use holdfast_api::names;
use holdfast_e2e::restores::{populated_pvc, restore, wait_for_reason};
use holdfast_e2e::scenario::{Scenario, remove_namespace, suffix};
use holdfast_e2e::{Lab, objects, pods, testkit};
use serde_json::{Value, json};

const PVC: &str = "pages";

async fn namespace(lab: &Lab, name: &str) -> Result<Scenario> {
    let scenario = Scenario {
        lab: lab.clone(),
        namespace: format!("{name}-{}", suffix()),
    };
    create_namespace(&scenario).await?;
    Ok(scenario)
}

/// Runs a script in the root of the PVC, once it is bound.
async fn run(scenario: &Scenario, script: &str) -> Result<String> {
    scenario
        .kubectl(&format!(
            "wait pvc/{PVC} --for=jsonpath={{.status.phase}}=Bound --timeout=8m"
        ))
        .await?;
    let output = pods::run_on_pvc(&scenario.lab, &scenario.namespace, PVC, script).await?;
    Ok(output.trim().to_owned())
}

/// The spec of the Restore in step 5.
fn restore_in_guide(old: &str, repository: &Value) -> Result<Value> {
    let guide = crate::reader::page("gitops")?;
    let block = guide
        .code("yaml")
        .find(|block| block.contains("namespace: shop}"))
        .context("the guide has no Restore")?;
    let mut manifest: Value = serde_saphyr::from_str(&block.replace("shop", old))?;
    manifest["spec"]["repository"] = repository.clone();
    Ok(manifest["spec"].take())
}

/// Applies the policy, a populator with this spec, and the PVC.
async fn deploy(scenario: &Scenario, policy: &Value, spec: Value) -> Result<()> {
    let Scenario { lab, namespace } = scenario;
    let mut populator = restore(namespace, "wiki", json!({}), json!({}));
    populator["spec"] = spec;
    lab.create(json!({
        "apiVersion": names::API_VERSION, "kind": "SnapshotPolicy",
        "metadata": { "namespace": namespace, "name": "wiki" }, "spec": policy["spec"],
    }))
    .await?;
    lab.create(populator).await?;
    lab.create(populated_pvc(namespace, PVC, "wiki")).await?;
    Ok(())
}

/// Moves the application and loses its PVC again. Deletes both namespaces, and returns the policy.
async fn follow_guide(old: Scenario, new: Scenario, repository: &str) -> Result<Value> {
    let user = User::new(&old)?;
    old.lab.create(objects::pvc(&old.namespace, PVC)).await?;
    run(&old, "echo first >page").await?;
    let protect =
        format!("protect {PVC} --name wiki --repository {repository} --schedule @yearly --timeout 5m");
    user.expect(&protect, 0, "succeeded").await?;

    run(&old, "echo at the move >page").await?;
    user.expect("backup wiki --pin --timeout 5m", 0, "succeeded")
        .await?;
    let consent = format!("{}={}", names::ALLOW_RESTORES_TO, new.namespace);
    old.kubectl(&format!("annotate namespace {} {consent}", old.namespace))
        .await?;

    let policy: Value = old.kubectl("get kopiasp/wiki -o json").await?.parse()?;
    deploy(
        &new,
        &policy,
        restore_in_guide(&old.namespace, &policy["spec"]["repository"])?,
    )
    .await?;
    assert_eq!(run(&new, "cat page").await?, "at the move");

    run(&new, "echo after the move >page").await?;
    User::new(&new)?
        .expect("backup wiki --timeout 5m", 0, "succeeded")
        .await?;
    let source = json!({ "fromPolicy": { "namespace": null } });
    let patch = json!({ "spec": { "source": source, "repository": null, "policy": null } });
    new.kubectl(&format!("patch kopiarestore/wiki --type=merge -p '{patch}'"))
        .await?;
    old.end().await?;

    new.kubectl(&format!("delete pvc/{PVC} --timeout=5m")).await?;
    new.lab.create(populated_pvc(&new.namespace, PVC, "wiki")).await?;
    assert_eq!(run(&new, "cat page").await?, "after the move");
    new.end().await?;
    Ok(policy)
}

/// Starts an S3 server in the namespace `name`, and returns the `init` command for a repository of that name.
async fn storage(lab: &Lab, name: &str) -> Result<String> {
    let endpoint = testkit::s3(lab, name).await?;
    Ok(format!(
        "init s3://{}/wiki --name {name} --endpoint http://{} --engine {:?} --timeout 5m",
        testkit::BUCKET,
        endpoint.trim_start_matches("http://"),
        objects::engine()
    ))
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn application_moves_with_its_repository() -> Result<()> {
    let lab = Lab::for_test().await?;
    let name = format!("move-s3-{}", suffix());
    let password = tempfile::NamedTempFile::new()?;
    std::fs::write(&password, objects::PASSWORD)?;
    let init = format!(
        "{} --credentials-secret keys --password-file {}",
        storage(&lab, &name).await?,
        password.path().display()
    );
    let connect = format!("{init} --existing");

    let old = namespace(&lab, "move-old").await?;
    let new = namespace(&lab, "move-new").await?;
    User::new(&old)?.expect(&init, 0, "").await?;
    User::new(&new)?.expect(&connect, 0, "").await?;
    let identity = json!({ "spec": { "identity": { "hostname": new.namespace } } });
    let policy = follow_guide(old, new, &name).await?;

    // The next move is unprepared.
    let last = namespace(&lab, "move-last").await?;
    User::new(&last)?.expect(&connect, 0, "").await?;
    let spec = json!({ "source": { "fromPolicy": { "name": "wiki" } }, "target": { "populator": {} } });
    deploy(&last, &policy, spec).await?;
    wait_for_reason(&lab, &last.namespace, "wiki", "IdentityMismatch").await?;
    last.kubectl(&format!("patch kopiasp/wiki --type=merge -p '{identity}'"))
        .await?;
    assert_eq!(run(&last, "cat page").await?, "after the move");

    last.end().await?;
    remove_namespace(&lab, &name).await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn application_moves_within_a_cluster_repository() -> Result<()> {
    let lab = Lab::for_test().await?;
    let name = format!("shared-move-s3-{}", suffix());
    let init = format!(
        "{} --cluster=projection --credentials-secret {name}",
        storage(&lab, &name).await?
    );
    let old = namespace(&lab, "shared-move-old").await?;
    let new = namespace(&lab, "shared-move-new").await?;
    create_keys(&lab, names::OPERATOR_NAMESPACE, &name).await?;

    // Parallel scenarios must not see this repository.
    let user = User::new(&old)?;
    user.expect(&format!("{init} --wait=false"), 0, "").await?;
    let allowed = json!({ "all": null, "list": [old.namespace, new.namespace] });
    let patch = json!({ "spec": { "allowedNamespaces": allowed } });
    old.kubectl(&format!("patch kopiacrepo/{name} --type=merge -p '{patch}'"))
        .await?;
    user.expect(&init, 0, "").await?;

    follow_guide(old.clone(), new, &format!("clusterrepository/{name}")).await?;
    old.shell(&format!(
        "kubectl -n {} delete kopiacrepo/{name} secret/{name} secret/{name}-password",
        names::OPERATOR_NAMESPACE
    ))
    .await?;
    remove_namespace(&lab, &name).await
}
