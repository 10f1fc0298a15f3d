//! Tests `init` and `protect` as a new user runs them: on storage without CSI, for an application with its own user.

use super::User;
use anyhow::Result;
use holdfast_e2e::scenario::{Scenario, shell, suffix};
use holdfast_e2e::{Lab, objects};

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn two_commands_protect_an_application() -> Result<()> {
    let lab = Lab::for_test().await?;
    let namespace = format!("first-use-{}", suffix());
    let scenario = Scenario { lab, namespace };
    let lab = &scenario.lab;
    let ns = &scenario.namespace;
    let kubectl = async |arguments: &str| {
        shell(
            lab,
            &format!("kubectl -n {ns} {arguments}"),
            lab.kubeconfig.parent(),
        )
        .await
    };
    lab.create(objects::namespace(ns, "e2e")).await?;
    for pvc in ["vault", "pages"] {
        lab.create(objects::pvc(ns, pvc)).await?;
    }
    lab.create(objects::idle_deployment(ns, "wiki", &lab.tools_image, "pages"))
        .await?;

    let user = User::new(&scenario)?;
    let init = format!("init pvc://vault --engine {:?} --timeout 4m", objects::engine());
    user.expect(&format!("{init} --dry-run -o yaml"), 0, "immutable: true")
        .await?;
    user.expect(&init, 0, "Store the password outside").await?;
    let show =
        "get secret backups-password -o go-template='{{index .data \"KOPIA_PASSWORD\" | base64decode}}'";
    let password = kubectl(show).await?;
    user.expect(&init, 0, "is ready").await?;
    assert_eq!(kubectl(show).await?, password, "after running init again");
    let manifests = user
        .expect(
            &format!("{init} --dry-run -o yaml"),
            0,
            "already holds the password",
        )
        .await?;
    assert!(!manifests.contains("kind: Secret"), "{manifests}");
    user.expect("init pvc://vault/other", 1, "nothing was changed")
        .await?;

    kubectl("rollout status deployment/wiki --timeout=5m").await?;
    kubectl("exec deployment/wiki -- sh -c 'umask 077 && echo private > /volumes/pages/home'").await?;
    user.expect("doctor", 0, "kubectl holdfast protect deployment/wiki")
        .await?;
    user.expect(
        "protect --all --schedule @yearly --dry-run=server -o yaml",
        0,
        "copyMethod: Direct",
    )
    .await?;
    user.expect(
        "protect deployment/wiki --schedule @yearly --timeout 4m",
        0,
        "succeeded",
    )
    .await?;
    user.expect("snapshots deployment/wiki", 0, "Succeeded").await?;
    user.expect("backup deployment/wiki --dry-run", 0, "snapshot/wiki-")
        .await?;
    user.expect(
        "restore deployment/wiki --to copy --dry-run -o yaml",
        0,
        "name: wiki",
    )
    .await?;
    user.expect("suspend pages", 0, "/wiki").await?;
    user.expect("resume deployment/wiki", 0, "/wiki").await?;
    user.expect("protect pages", 0, "Policy wiki already backs up PVC pages")
        .await?;
    kubectl("wait kopiasp/wiki --for=condition=SourcesReady --timeout=1m").await?;

    // As on another computer: the storage has backups, and at first the user forgets to give their password.
    let user = User::new(&scenario)?;
    let again = format!("{init} --name recovered");
    user.expect(&again, 1, "--existing --password-file").await?;
    // While a pod mounts the wrong password, as a Job that retries does, the kubelet keeps that Secret cached.
    let mut holder = objects::idle_deployment(ns, "holder", &lab.tools_image, "password");
    let volume = &mut holder["spec"]["template"]["spec"]["volumes"][0];
    *volume = serde_json::json!({ "name": volume["name"], "secret": { "secretName": "recovered-password" } });
    lab.create(holder).await?;
    kubectl("rollout status deployment/holder --timeout=5m").await?;
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(file.path(), &password)?;
    let existing = format!("{again} --existing --password-file {}", file.path().display());
    user.expect(&existing, 0, "kubectl holdfast snapshots").await?;
    assert_eq!(
        kubectl("get secret recovered-password --ignore-not-found").await?,
        ""
    );

    kubectl("delete deployment/wiki pvc/pages --timeout=3m").await?;
    user.expect("restore --all --yes --timeout 4m", 0, "succeeded")
        .await?;
    scenario.end().await
}
