//! Tests that writing a hook needs permission to exec into pods.

use super::fixture::{allowed, rejected, snapshot, with};
use anyhow::Result;
use holdfast_api::names;
use serde_json::json;

#[tokio::test]
#[ignore = "needs cluster"]
async fn hook_author_needs_pods_exec() -> Result<()> {
    with("hooks", async |fixture| {
let user = fixture.user_without_roles("author").await?.dry();
let [author, exec] = ["author", "exec"].map(|role| format!("{}-{role}", fixture.namespace));
let resources = ["snapshotpolicies", "snapshots/status"];
fixture.role(&author, json!([{ "apiGroups": [names::GROUP], "resources": resources, "verbs": ["create", "patch"] }])).await?;
fixture.bind(&user.name, "RoleBinding", &author, "author").await?;
fixture.until("the role to apply", async || user.create(fixture.policy("plain")).await.is_ok()).await?;

let command = json!({ "podSelector": {}, "command": ["sync"] });
let mut policy = fixture.policy("hooked");
policy["spec"]["hooks"] = json!({ "beforeSnapshot": [{ "workloadExec": command }] });
rejected("a new hook", user.create(policy.clone()).await, &["pods/exec"])?;
fixture.admin.create(policy).await?;
let edit = async |spec: serde_json::Value| user.patch("SnapshotPolicy", "hooked", json!({ "spec": spec })).await;
let change = json!({ "hooks": { "afterSnapshot": [{ "workloadExec": command }] } });
rejected("a changed hook", edit(change.clone()).await, &["pods/exec"])?;
allowed("another edit", edit(json!({ "suspend": true })).await)?;
allowed("removing the hooks", edit(json!({ "hooks": null })).await)?;

fixture.admin.create(snapshot("forged", json!({}))).await?;
let status = json!({ "hooks": { "preAttempts": 1, "pendingAfterSnapshot": [command] } });
rejected("a hook in the status", user.patch_status("Snapshot", "forged", status).await, &["pods/exec"])?;

fixture.role(&exec, json!([{ "apiGroups": [""], "resources": ["pods/exec"], "verbs": ["create"] }])).await?;
fixture.bind(&user.name, "RoleBinding", &exec, "exec").await?;
fixture.until("the hook to be accepted", async || edit(change.clone()).await.is_ok()).await
}).await
}
