//! Tests `protect` for an application that runs as root and has private files of two users.

use anyhow::Result;
use holdfast_e2e::scenario::Scenario;
use holdfast_e2e::{Lab, objects};
use serde_json::json;

use super::{User, plugin};

const PROTECT: &str = "protect deployment/wiki --schedule @yearly --timeout 5m";

async fn root_application() -> Result<(Scenario, User)> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::bare(&lab, "protect").await?;
    let ns = &scenario.namespace;
    scenario
        .kubectl(&format!(
            "label namespace {ns} --overwrite pod-security.kubernetes.io/enforce=baseline"
        ))
        .await?;
    let mut deployment = objects::idle_deployment(ns, "wiki", &lab.tools_image, "data");
    let pod = &mut deployment["spec"]["template"]["spec"];
    pod["securityContext"] = json!({ "runAsUser": 0 });
    pod["containers"][0]["securityContext"] = json!({});
    lab.create(deployment).await?;
    let user = User::new(&scenario)?;
    let init = format!("init pvc://vault --engine {:?} --timeout 5m", objects::engine());
    user.expect(&init, 0, "is ready").await?;
    scenario
        .kubectl("rollout status deployment/wiki --timeout=5m")
        .await?;
    scenario
        .kubectl(
            "exec deployment/wiki -- sh -ec 'cd /volumes/data; umask 077; echo a >a; echo b >b; chown 999 b'",
        )
        .await?;
    Ok((scenario, user))
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn one_refusal_decides_root_access() -> Result<()> {
    let (scenario, user) = root_application().await?;
    user.follow_remedy(
        &scenario,
        &format!("{PROTECT} --privileged --yes"),
        "Nothing was changed",
    )
    .await?;
    assert_eq!(scenario.kubectl("get kopiasp,kopiasnap -o name").await?, "");
    user.expect(PROTECT, 0, "User: root").await?;
    user.expect(
        "protect data --timezone Europe/Berlin",
        0,
        "new settings: schedule",
    )
    .await?;
    assert_eq!(scenario.snapshots().await?.len(), 1);

    scenario.kubectl("delete kopiasched/wiki kopiasp/wiki").await?;
    user.expect(
        &format!("{PROTECT} --keep latest=3"),
        4,
        "has backups that belong to no policy (1)",
    )
    .await?;
    holdfast_e2e::wait::eventually("the report of stopped backups", || {
        user.expect("doctor", 0, "BackupsStopped")
    })
    .await?;
    let again = format!(
        "protect deployment/wiki --timeout 5m --yes --allow-root {}",
        scenario.namespace
    );
    user.expect(&again, 0, "has its PVCs and schedules again").await?;
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn one_question_decides_root_access() -> Result<()> {
    let (scenario, _) = root_application().await?;
    let command = format!(
        "{} {PROTECT} --privileged -n {}",
        plugin()?.display(),
        scenario.namespace
    );
    // `script` provides a terminal.
    let output = scenario
        .shell(&format!("echo yes | script -qec '{command}' /dev/null"))
        .await?;
    assert_eq!(output.matches("Type yes").count(), 1, "{output}");
    assert!(output.contains("succeeded"), "{output}");
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn failed_first_backup_is_repeated_as_root_and_verified() -> Result<()> {
    let (scenario, user) = root_application().await?;
    user.follow_remedy(&scenario, PROTECT, "To back up as root")
        .await?;
    assert_eq!(user.expect("cat wiki b", 0, "").await?, "b\n");
    user.expect("verify wiki --timeout 5m", 0, "quick check passed")
        .await?;
    scenario.end().await
}
