//! Follows the printed steps for a PVC whose disk is gone.

use anyhow::{Result, bail};
use holdfast_e2e::eventually;

use super::{App, ROLL_BACK};

#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster"]
async fn printed_steps_restore_a_pvc_whose_disk_is_gone_and_keep_its_volume() -> Result<()> {
    let app = App::with_class("lost-disk", &["wiki"], None).await?;
    app.exec("echo old > wiki/page").await?;
    app.back_up().await?;
    let volume = app.kubectl("get pvc/wiki -o jsonpath={.spec.volumeName}").await?;

    app.kubectl("scale deployment/app --replicas=0").await?;
    app.kubectl("wait pod -l app=app --for=delete --timeout=3m")
        .await?;
    let directory = app.directory("wiki").await?;
    std::fs::remove_dir_all(&directory)?;
    app.kubectl("scale deployment/app --replicas=1").await?;

    eventually("the failed mount", || {
        app.tenant.expect("restore --all --yes", 5, "cannot be mounted")
    })
    .await?;
    app.tenant.expect("restore app", 1, "disk is gone").await?;
    let refusal = app.refused(ROLL_BACK).await?;
    let commands: Vec<_> = refusal
        .split('`')
        .filter(|part| part.starts_with("kubectl "))
        .collect();
    let [retain, delete, restore] = commands[..] else {
        bail!("expected three commands: {refusal}");
    };

    app.shell(retain).await?;
    app.kubectl("scale deployment/app --replicas=0").await?;
    app.shell(&format!("{delete} --timeout=5m")).await?;
    app.shell(&format!("{restore} --yes --timeout 10m")).await?;
    app.kubectl("scale deployment/app --replicas=1").await?;

    assert_eq!(app.exec("cat wiki/page").await?, "old\n");
    app.back_up().await?;
    let phase = app
        .kubectl(&format!("get pv/{volume} -o jsonpath={{.status.phase}}"))
        .await?;
    assert_eq!(phase, "Released");
    app.kubectl(&format!("delete pv/{volume} --wait=false")).await?;
    app.scenario.end().await
}
