//! Tests `init --cluster` and `protect --all -A`, and the recovery of the protected namespaces.
//!
//! The scenario runs alone, because its ClusterRepository first allows every namespace. It then allows only its own
//! namespaces, so that `--repository` keeps `protect` away from those that other scenarios left behind.

use anyhow::Result;
use holdfast_api::names;
use holdfast_e2e::scenario::{DATA_PVC, Scenario, VAULT_PVC, remove_namespace, suffix};
use holdfast_e2e::{Lab, objects, testkit};
use serde_json::json;

use crate::cli::User;

/// A namespace in which Deployment `wiki` uses the PVC [`DATA_PVC`].
async fn application(lab: &Lab, name: &str, as_root: bool) -> Result<Scenario> {
    let scenario = Scenario::bare(lab, name).await?;
    let namespace = &scenario.namespace;
    let mut deployment = objects::idle_deployment(namespace, "wiki", &lab.tools_image, DATA_PVC);
    if as_root {
        let baseline = "pod-security.kubernetes.io/enforce=baseline";
        scenario
            .kubectl(&format!("label namespace {namespace} --overwrite {baseline}"))
            .await?;
        let pod = &mut deployment["spec"]["template"]["spec"];
        pod["securityContext"] = json!({ "runAsUser": 0 });
        pod["containers"][0]["securityContext"] = json!({});
    }
    lab.create(deployment).await?;
    scenario
        .kubectl(&format!(
            "label pvc {VAULT_PVC} {}=true",
            names::UNPROTECTED_LABEL
        ))
        .await?;
    Ok(scenario)
}

async fn policies(scenario: &Scenario) -> Result<String> {
    scenario
        .kubectl("get kopiasp -o jsonpath='{.items[*].metadata.name}'")
        .await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn two_commands_protect_every_namespace_and_two_recover_them() -> Result<()> {
    let lab = Lab::for_test().await?;
    let name = format!("whole-{}", suffix());
    let (endpoint, shop, blog, system) = tokio::try_join!(
        testkit::s3(&lab, &name),
        application(&lab, "shop", false),
        application(&lab, "blog", true),
        application(&lab, "kube-addon", false),
    )?;
    let mut keys = objects::secret(names::OPERATOR_NAMESPACE, &name, "");
    keys["stringData"] =
        json!({ "AWS_ACCESS_KEY_ID": testkit::KEYS.0, "AWS_SECRET_ACCESS_KEY": testkit::KEYS.1 });
    lab.create(keys).await?;
    let user = User::new(&shop)?;

    let init = format!(
        "init s3://{}/all --cluster=projection --name {name} --endpoint http://{} --credentials-secret {name} \
         --engine {:?} --timeout 5m",
        testkit::BUCKET,
        endpoint.trim_start_matches("http://"),
        objects::engine()
    );
    user.expect(&format!("{init} --wait=false"), 0, "can obtain these keys")
        .await?;
    let namespaces = [&shop.namespace, &blog.namespace, &system.namespace];
    let patch = json!({ "spec": { "allowedNamespaces": { "all": null, "list": namespaces } } });
    shop.kubectl(&format!("patch kopiacrepo/{name} --type=merge -p '{patch}'"))
        .await?;
    user.expect(&init, 0, "kubectl holdfast protect --all -A").await?;
    assert_eq!(shop.kubectl("get secrets -o name").await?, "");

    let protect =
        format!("protect --all -A --repository clusterrepository/{name} --schedule @yearly --timeout 5m");
    user.expect(&protect, 4, "System namespaces are left out").await?;
    assert_eq!(policies(&shop).await?, "");
    let allow_root = format!("--allow-root={}", blog.namespace);
    user.expect(&format!("{protect} --yes"), 5, &allow_root).await?;
    assert_eq!([policies(&shop).await?, policies(&blog).await?], ["wiki", ""]);
    user.expect(&format!("{protect} --yes {allow_root}"), 0, "succeeded")
        .await?;
    user.expect(&protect, 0, "nothing more to protect").await?;
    assert_eq!([policies(&blog).await?, policies(&system).await?], ["wiki", ""]);
    assert_eq!(shop.snapshots().await?.len(), 1);

    // The other commands find the repository by themselves.
    User::new(&system)?
        .expect("protect --all --dry-run -o yaml", 0, "kind: ClusterRepository")
        .await?;
    user.expect("status", 0, &name).await?;
    let findings = user.expect("doctor", 0, "").await?;
    assert!(!findings.contains(VAULT_PVC), "{findings}");

    let operator = Scenario {
        lab: lab.clone(),
        namespace: names::OPERATOR_NAMESPACE.to_owned(),
    };
    tokio::try_join!(shop.clone().end(), blog.clone().end(), system.end())?;
    operator.kubectl(&format!("delete kopiacrepo/{name}")).await?;
    user.expect(
        &format!("{init} --existing"),
        0,
        "kubectl holdfast restore --all -A",
    )
    .await?;
    let restore =
        format!("restore --all -A --repository {name} --yes --original-gone {allow_root} --timeout 5m");
    user.expect(&restore, 0, "succeeded").await?;
    assert_eq!([policies(&shop).await?, policies(&blog).await?], ["wiki", "wiki"]);

    tokio::try_join!(shop.end(), blog.end())?;
    operator
        .kubectl(&format!(
            "delete kopiacrepo/{name} secret/{name} secret/{name}-password"
        ))
        .await?;
    remove_namespace(&lab, &name).await
}
