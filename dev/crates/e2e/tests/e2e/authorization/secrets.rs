//! Tests that an admission policy limits the operator's Secret writes to its own copies of repository
//! credentials.

use anyhow::Result;
use holdfast_api::names;
use kube::api::DeleteParams;
use serde_json::{Value, json};

use super::fixture::{Response, User, allowed, rejected, with};

/// A Secret with or without the two labels of a projected Secret.
fn secret(name: &str, managed: bool, scoped: bool) -> Value {
    let mut labels = json!({});
    if managed {
        labels[names::MANAGED_BY_LABEL] = json!(names::MANAGED_BY);
    }
    if scoped {
        labels[names::CREDS_SCOPE_LABEL] = json!(names::CREDS_SCOPE);
    }
    json!({
        "apiVersion": "v1", "kind": "Secret",
        "metadata": { "name": name, "labels": labels },
        "stringData": { "a": "b" },
    })
}

async fn delete(user: &User, name: &str) -> Response {
    let api = user.api("Secret");
    api.delete(name, &DeleteParams::default()).await?;
    api.get(name).await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn operator_writes_only_projected_secrets() -> Result<()> {
    with("secrets", async |fixture| {
        let operator = &fixture.operator;
        let admin = &fixture.admin;
        fixture
            .until("the policy to take effect", async || {
                operator.dry().create(secret("none", false, false)).await.is_err()
            })
            .await?;
        let ns = &fixture.namespace;
        let name = |description: &str| format!("{description} Secret {ns}/");
        for (managed, scoped) in [(false, false), (true, false), (false, true)] {
            let description = format!("managed: {managed}, scoped: {scoped}");
            let mine = secret("mine", managed, scoped);
            let theirs = secret("theirs", managed, scoped);
            rejected(
                &description,
                operator.create(mine).await,
                &[&operator.name, &name("create")],
            )?;
            allowed("a tenant's", admin.create(theirs).await)?;
            let change = json!({ "data": { "a": "Yw==" } });
            let response = operator.patch("Secret", "theirs", change).await;
            rejected(
                &description,
                response,
                &[&name("change"), names::CREDS_SCOPE_LABEL],
            )?;
            let labels = secret("theirs", true, true)["metadata"]["labels"].clone();
            let response = operator
                .patch("Secret", "theirs", json!({ "metadata": { "labels": labels } }))
                .await;
            rejected("adding the labels", response, &[&name("change")])?;
            rejected(&description, delete(operator, "theirs").await, &[&name("delete")])?;
            allowed("reading the Secret", admin.api("Secret").get("theirs").await)?;
            admin
                .api("Secret")
                .delete("theirs", &DeleteParams::default())
                .await?;
        }
        let mut token = secret("token", true, true);
        token["type"] = json!("kubernetes.io/basic-auth");
        token["stringData"] = json!({ "username": "a", "password": "b" });
        rejected("another type", operator.create(token).await, &["Opaque"])?;

        allowed("a copy", operator.create(secret("copy", true, true)).await)?;
        let change = json!({ "data": { "a": "Yw==" } });
        allowed(
            "updating the copy",
            operator.patch("Secret", "copy", change).await,
        )?;
        for label in [names::MANAGED_BY_LABEL, names::CREDS_SCOPE_LABEL] {
            let bare = json!({ "metadata": { "labels": { label: null } } });
            let response = operator.patch("Secret", "copy", bare).await;
            rejected("removing a label", response, &[&name("change")])?;
        }
        let gone = delete(operator, "copy").await;
        anyhow::ensure!(
            matches!(&gone, Err(kube::Error::Api(status)) if status.code == 404),
            "the copy: {gone:?}"
        );
        Ok(())
    })
    .await
}
