//! Scales the application up during a rollback, as a GitOps controller would.

use std::time::Duration;

use anyhow::Result;
use holdfast_api::names;
use serde_json::json;

use super::{App, ROLL_BACK};

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn application_that_is_scaled_up_during_a_rollback_starts_only_on_the_restored_files() -> Result<()> {
    let mut app = App::new("scaled-up", &["a", "b"]).await?;

    // Each pod records the versions that it starts on, in a volume that is not rolled back.
    let log = super::pvc_of_class(&app.scenario.namespace, "log", app.class);
    app.scenario.lab.create(log).await?;
    let pod = &mut app.template["spec"];
    pod["volumes"] = json!(
        ["a", "b", "log"].map(|pvc| json!({ "name": pvc, "persistentVolumeClaim": { "claimName": pvc } }))
    );
    let container = &mut pod["containers"][0];
    container["volumeMounts"] =
        json!(["a", "b", "log"].map(|pvc| json!({ "name": pvc, "mountPath": format!("/volumes/{pvc}") })));
    let script = "cat a/*.txt b/*.txt | sort -u >> log/starts; touch /dev/shm/ready; sleep 3600";
    container["command"] = json!(["sh", "-c", script]);
    container["readinessProbe"] =
        json!({ "exec": { "command": ["sh", "-c", "test -e /dev/shm/ready"] }, "periodSeconds": 1 });
    app.deploy().await?;

    let write = |text| format!("for n in $(seq 600); do echo {text} > a/$n.txt; done; echo {text} > b/1.txt");
    app.exec(&write("old")).await?;
    app.back_up().await?;
    app.exec(&write("new")).await?;

    // The dry runs have the same label, and are gone once the Lease exists.
    let restores = format!("kopiarestore -l {}", names::ROLLBACK);
    let mut rollback = app.run_until(ROLL_BACK, "leases").await?;
    app.wait_for(&restores).await?;
    while rollback.try_wait()?.is_none() {
        app.kubectl("scale deployment/app --replicas=1").await?;
        tokio::time::sleep(Duration::from_millis(500)).await;
    }

    let output = rollback.wait_with_output().await?;
    let message = String::from_utf8(output.stderr)?;
    assert!(
        output.status.success() && message.contains("stops it again"),
        "{message}"
    );
    assert_eq!(app.find(&restores).await?.len(), 2);
    assert_eq!(app.exec("sort -u log/starts").await?, "old\n");
    app.scenario.end().await
}
