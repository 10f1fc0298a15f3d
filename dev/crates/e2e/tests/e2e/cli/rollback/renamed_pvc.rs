//! Follows `doctor` after an upgrade has given the application a new, empty PVC and deleted the protected one.

use anyhow::{Result, bail, ensure};
use holdfast_e2e::eventually;
use serde_json::json;

use super::{App, pvc_of_class};

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn doctor_gives_the_application_its_data_and_a_backup_after_its_pvc_is_renamed() -> Result<()> {
    let mut app = App::new("renamed-pvc", &["wiki"]).await?;
    app.exec("echo old > wiki/page").await?;
    app.sync().await?;
    let protect = "protect deployment/app --schedule @yearly --timeout 8m";
    app.tenant.expect(protect, 0, "succeeded").await?;
    app.kubectl("wait kopiasp/app --for=jsonpath={.status.health.mounts.wiki.workload}=app --timeout=3m")
        .await?;

    let scenario = &app.scenario;
    scenario
        .lab
        .create(pvc_of_class(&scenario.namespace, "pages", app.class))
        .await?;
    app.template["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"] = json!("pages");
    app.deploy().await?;
    app.kubectl("delete pvc/wiki --timeout=5m").await?;
    app.exec("echo new > wiki/welcome").await?;

    let report = eventually("the finding", || app.tenant.expect("doctor", 6, "--to pages")).await?;
    ensure!(report.contains("\n1 error,"), "{report}");
    let steps: Vec<_> = report
        .lines()
        .take_while(|line| !line.is_empty())
        .filter_map(|line| line.strip_prefix("  $ kubectl holdfast ")?.split(" -n ").next())
        .collect();
    let [compare, protect, rollback, backup, accept] = steps[..] else {
        bail!("expected five commands: {report}");
    };

    app.tenant.expect(compare, 0, "page").await?;
    app.tenant
        .expect(&format!("{protect} --yes --timeout 8m"), 0, "succeeded")
        .await?;
    assert_eq!(app.exec("ls wiki/welcome").await?, "wiki/welcome\n");
    app.tenant
        .expect(&format!("{rollback} --yes --timeout 10m"), 0, "was rolled back")
        .await?;
    assert_eq!(
        app.exec("test ! -e wiki/welcome && cat wiki/page").await?,
        "old\n"
    );

    app.tenant
        .expect(&format!("{backup} --timeout 8m"), 0, "succeeded")
        .await?;
    app.tenant.expect(accept, 0, "Accepted").await?;
    let report = app.tenant.expect("doctor", 0, "").await?;
    ensure!(!report.contains("WARNING pvc/"), "{report}");
    app.tenant.expect("cat pvc/pages page", 0, "old").await?;
    app.scenario.end().await
}
