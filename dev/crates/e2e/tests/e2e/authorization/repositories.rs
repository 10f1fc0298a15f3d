//! Tests the admission policies for RepositoryReplication and kopia's web UI.

use super::fixture::{NAME, allowed, rejected, with};
use anyhow::Result;
use holdfast_api::names;
use holdfast_e2e::objects;
use kube::api::DeleteParams;
use serde_json::json;

#[tokio::test]
#[ignore = "needs cluster"]
async fn replication_needs_update_on_its_source() -> Result<()> {
    const KIND: &str = "RepositoryReplication";
    with("replicate", async |fixture| {
        let ns = &fixture.namespace;
        let user = fixture.user_without_roles("copier").await?;
        let rules = json!([
            { "apiGroups": [names::GROUP], "resources": ["repositoryreplications"], "verbs": ["*"] },
            { "apiGroups": [names::GROUP], "resources": ["repositories", "clusterrepositories"],
              "resourceNames": [NAME], "verbs": ["update"] },
        ]);
        fixture.role(&user.name, rules).await?;
        fixture
            .bind(&user.name, "RoleBinding", &user.name, "here")
            .await?;
        let destination = json!({ "filesystem": { "volume": { "pvc": { "name": "copy" } } } });
        let of = |source: &str| objects::replication(ns, source, destination.clone());
        fixture
            .until("the RoleBinding", async || {
                user.api(KIND).get_opt(NAME).await.is_ok()
            })
            .await?;
        allowed("an own source", user.create(of(NAME)).await)?;
        rejected("another source", user.create(of("other")).await, &["verb update"])?;
        fixture.admin.create(of("other")).await?;
        for (name, spec) in [
            (NAME, json!({ "sourceRef": { "kind": "ClusterRepository" } })),
            ("other", json!({ "sourceRef": { "name": NAME } })),
            ("other", json!({ "suspend": true })),
        ] {
            rejected(
                &spec.to_string(),
                user.patch(KIND, name, json!({ "spec": spec })).await,
                &["verb update"],
            )?;
        }
        allowed(
            "an edit",
            user.patch(KIND, NAME, json!({ "spec": { "suspend": true } }))
                .await,
        )?;
        let key = names::ALLOW_DESTINATION_DELETION;
        rejected(
            "an approval",
            user.annotate(KIND, NAME, key, json!("a")).await,
            &["verb acknowledge"],
        )?;
        allowed(
            "an approval",
            fixture.admin.annotate(KIND, NAME, key, json!("a")).await,
        )?;
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn web_ui_is_confined() -> Result<()> {
    with("web-ui", async |fixture| {
        let operator = &fixture.operator;
        let admin = &fixture.admin;
        for kind in ["Repository", "ClusterRepository"] {
            let repository = fixture.repository(kind, "ui", &json!({ "engine": "Kopia", "server": {} }));
            rejected(
                kind,
                fixture.editor.dry().create(repository.clone()).await,
                &["verb create"],
            )?;
            allowed(kind, admin.dry().create(repository).await)?;
        }
        let labels = json!({ names::MANAGED_BY_LABEL: "holdfast", names::COMPONENT_LABEL: "kopia-server" });
        let mut pod = fixture.mover_job("ui").await?["spec"]["template"]["spec"].take();
        pod["restartPolicy"] = json!("Always");
        let mut deployment = json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "ui", "labels": labels },
            "spec": { "replicas": 0, "selector": { "matchLabels": labels },
                "template": { "metadata": { "labels": labels }, "spec": pod } },
        });
        allowed("the UI", operator.create(deployment.clone()).await)?;
        let api = operator.api("Deployment");
        for (field, value) in [
            ("image", json!("other")),
            ("readinessProbe", json!({ "exec": { "command": ["kopia"] } })),
        ] {
            let mut changed = deployment.clone();
            changed["spec"]["template"]["spec"]["containers"][0][field] = value;
            let changed = serde_json::from_value(changed)?;
            rejected(
                field,
                api.replace("ui", &Default::default(), &changed).await,
                &["mover image"],
            )?;
        }
        deployment["metadata"] = json!({ "name": "app" });
        let app = admin.create(deployment).await?;
        rejected(
            "another Deployment",
            api.delete("app", &DeleteParams::default()).await.map(|_| app),
            &["web UI"],
        )?;

        let service = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": { "name": "ui", "labels": labels },
            "spec": { "selector": labels, "ports": [{ "port": 80 }] },
        });
        allowed("the UI's Service", operator.dry().create(service.clone()).await)?;
        for (field, value) in [
            ("selector", json!({ "app": "database" })),
            ("externalIPs", json!(["192.0.2.1"])),
        ] {
            let mut changed = service.clone();
            changed["spec"][field] = value;
            rejected(field, operator.dry().create(changed).await, &["web UI"])?;
        }
        Ok(())
    })
    .await
}
