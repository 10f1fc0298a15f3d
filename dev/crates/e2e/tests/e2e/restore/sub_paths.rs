//! Tests the layout of the Nextcloud and linuxserver.io images: the container starts as root, mounts nested `subPath`s,
//! and gives all files to one user. The namespace does not allow root movers, and the repository is on a PVC.

use super::application::Wiki;
use crate::cli::User;
use anyhow::Result;
use holdfast_api::names;
use holdfast_e2e::restores;
use serde_json::{Value, json};

const INSTALL: &str = "echo page > index && echo secret > data/key && chmod 600 data/key && chmod 700 data && chown -R 999:999 .";
const LIST: &str = "find . | sort | xargs stat -c \"%u:%g %A %n\" && cat index data/key";

fn deployment(namespace: &str, image: &str) -> Value {
    let labels = json!({ "app": "wiki" });
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "wiki", "namespace": namespace },
        "spec": { "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": {
            "terminationGracePeriodSeconds": 1,
            "containers": [{
                "name": "app", "image": image, "imagePullPolicy": "IfNotPresent", "command": ["sleep", "3600"],
                "securityContext": { "runAsUser": 0 }, "workingDir": "/html",
                "volumeMounts": [
                    { "name": "v", "mountPath": "/html", "subPath": "html" },
                    { "name": "v", "mountPath": "/html/data", "subPath": "data" },
                    { "name": "v", "mountPath": "/themes", "subPath": "themes" },
                ],
            }],
            "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "wiki" } }],
        } } },
    })
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn files_of_one_owner_come_back_without_root() -> Result<()> {
    let wiki = Wiki::new("sub-paths", "Deployment").await?;
    let scenario = &wiki.scenario;
    let lab = &scenario.lab;
    let ns = &scenario.namespace;
    restores::admit(lab, ns, "baseline").await?;
    lab.create(wiki.pvc("wiki")).await?;
    lab.create(wiki.direct_policy()).await?;
    lab.create(deployment(ns, &lab.tools_image)).await?;
    let original = wiki.exec(&format!("{INSTALL} && {LIST}")).await?;
    scenario.repository_ready().await?;
    scenario.back_up("one", "wiki").await?;

    wiki.exec("mv index data/moved && echo damage > data/key").await?;
    User::new(scenario)?
        .expect("rollback wiki --yes --timeout 10m", 0, "To undo")
        .await?;
    assert_eq!(wiki.exec(LIST).await?, original, "after a rollback");

    wiki.kubectl("delete deployment/wiki pvc/wiki --timeout=5m")
        .await?;
    let source = json!({ "fromPolicy": { "name": "wiki" } });
    lab.create(restores::restore(ns, "fill", source, json!({ "populator": {} })))
        .await?;
    let mut pvc = wiki.pvc("wiki");
    pvc["spec"]["dataSourceRef"] = json!({ "apiGroup": names::GROUP, "kind": "Restore", "name": "fill" });
    lab.create(pvc).await?;
    lab.create(deployment(ns, &lab.tools_image)).await?;
    assert_eq!(wiki.exec(LIST).await?, original, "in a populated PVC");
    wiki.scenario.end().await
}
