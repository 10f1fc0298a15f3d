//! Tests the admission policies of the ledger (the Artifact objects that record backup storage use): only the
//! operator writes Artifacts, and a write-off requires the RBAC verb `write-off`.

use anyhow::{Result, ensure};
use holdfast_api::names;
use kube::api::{DeleteParams, DynamicObject, ListParams};
use serde_json::{Value, json};

use super::fixture::{Fixture, Response, User, allowed, rejected, with};

const THEN: &str = "2026-01-02T03:04:05Z";

/// An Artifact charged to the fixture's namespace.
fn record(fixture: &Fixture, name: &str) -> Value {
    json!({
        "apiVersion": format!("{}/v1alpha1", names::LEDGER_GROUP), "kind": "Artifact",
        "metadata": { "name": name, "labels": { "holdfast.test/world": fixture.namespace } },
        "spec": {
            "namespace": fixture.namespace,
            "strategy": { "apiGroup": names::STRATEGY_GROUP, "kind": "Etcd" },
            "backupUid": format!("uid-of-{name}"),
            "applicationRef": { "kind": "Etcd", "name": "control" },
        },
    })
}

fn status(state: &str, reason: &str) -> Value {
    json!({ "state": state, "reason": reason, "sizeBytes": 1000, "size": "1k", "sizeSource": "reported",
        "times": { "recordedAt": THEN } })
}

/// The status written by `kubectl holdfast quota write-off`.
fn written_off(by: &User) -> Value {
    json!({ "state": "WrittenOff", "reason": "WrittenOff", "writtenOffBy": by.name, "message": "written off",
        "times": { "releasedAt": THEN } })
}

/// A user with ordinary edit permissions on Artifacts, Backups and BackupStores.
async fn clerk(fixture: &Fixture) -> Result<User> {
    let edit = ["get", "list", "watch", "create", "update", "patch", "delete"];
    let change = ["get", "list", "update", "patch", "delete"];
    let role = format!("{}-ledger", fixture.namespace);
    let rules = json!([
        { "apiGroups": [names::LEDGER_GROUP], "verbs": edit, "resources": ["artifacts", "artifacts/status"] },
        { "apiGroups": [names::LEDGER_GROUP], "verbs": change, "resources": ["backupstores", "backupstores/status"] },
        { "apiGroups": [names::BACKUPS_GROUP], "verbs": edit, "resources": ["backups"] },
    ]);
    fixture.role(&role, rules).await?;
    let clerk = fixture.user_without_roles("clerk").await?;
    fixture
        .bind(&clerk.name, "ClusterRoleBinding", &role, "ledger")
        .await?;
    let forged = record(fixture, &format!("forged-{}", fixture.namespace));
    fixture
        .until("the Artifact policy and the clerk's permissions", async || {
            let response = clerk.dry().create(forged.clone()).await;
            rejected("creating an Artifact", response, &["only Holdfast writes"]).is_ok()
        })
        .await?;
    Ok(clerk)
}

/// A user with only the chart's accountant role.
async fn accountant(fixture: &Fixture, of: &str) -> Result<User> {
    let user = fixture.user_without_roles("accountant").await?;
    fixture
        .bind(&user.name, "ClusterRoleBinding", "holdfast-accountant", "wide")
        .await?;
    fixture
        .until("the accountant's permissions", async || {
            user.dry()
                .patch_status("Artifact", of, written_off(&user))
                .await
                .is_ok()
        })
        .await?;
    Ok(user)
}

/// Creates an Artifact as the operator.
async fn recorded(fixture: &Fixture, name: &str, state: &str, reason: &str) -> Result<String> {
    let name = format!("{name}-{}", fixture.namespace);
    allowed(
        "creation by the operator",
        fixture.operator.create(record(fixture, &name)).await,
    )?;
    let updated = fixture
        .operator
        .patch_status("Artifact", &name, status(state, reason))
        .await;
    allowed("the operator's state", updated)?;
    Ok(name)
}

/// Asserts a rejection by RBAC rather than by an admission policy.
fn forbidden(description: &str, response: Response) -> Result<()> {
    let by_rbac = matches!(&response, Err(kube::Error::Api(status))
        if status.code == 403 && !status.message.contains("ValidatingAdmissionPolicy"));
    ensure!(by_rbac, "{description} is not forbidden: {response:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn only_the_operator_writes_artifacts() -> Result<()> {
    with("records-of-storage", async |fixture| {
        let clerk = clerk(fixture).await?;
        let name = recorded(fixture, "kept", "Retained", "RetainedByDriver").await?;
        let command = format!("kubectl holdfast quota write-off {name}");
        for user in [&clerk, &fixture.admin] {
            let fragments: &[&str] = &[
                "only Holdfast writes quota accounting records",
                "No RBAC role allows this",
            ];
            let forged = record(fixture, &format!("forged-{}", fixture.namespace));
            rejected(
                "creating an Artifact",
                user.create(forged.clone()).await,
                fragments,
            )?;
            rejected("applying an Artifact", user.apply(forged).await, fragments)?;
            for smaller in [
                json!({ "sizeBytes": 0 }),
                json!({ "sizeBytes": null, "size": null }),
                json!({ "state": "Released", "reason": "PurgeConfirmed" }),
                json!({ "state": "InFlight" }),
                json!({ "state": null }),
                json!({ "capabilities": { "deletesData": true } }),
                json!({ "times": { "recordedAt": null } }),
            ] {
                let response = user.patch_status("Artifact", &name, smaller.clone()).await;
                rejected(&format!("{smaller} of {}", user.name), response, &[&command])?;
            }
            let response = user
                .patch(
                    "Artifact",
                    &name,
                    json!({ "spec": { "namespace": "somebody-else" } }),
                )
                .await;
            ensure!(response.is_err(), "{} charged another namespace", user.name);
        }
        let now = fixture.admin.api("Artifact").get(&name).await?;
        ensure!(
            now.data["status"]["sizeBytes"] == 1000,
            "the Artifact changed: {now:?}"
        );

        // Metadata is not protected.
        let meta =
            json!({ "metadata": { "labels": { "team": "a" }, "annotations": { "example.org/note": "b" } } });
        allowed(
            "labels and annotations",
            clerk.patch("Artifact", &name, meta).await,
        )?;
        let dry = DeleteParams {
            dry_run: true,
            ..DeleteParams::default()
        };
        for user in [&clerk, &fixture.admin] {
            let response = user.api("Artifact").delete(&name, &dry).await;
            rejected(
                &format!("Artifact deletion by {}", user.name),
                response.map(|_| DynamicObject {
                    types: None,
                    metadata: Default::default(),
                    data: Value::Null,
                }),
                &[
                    "may not delete Artifact",
                    "no longer count against any quota",
                    &command,
                    "No RBAC role allows this",
                ],
            )?;
        }
        fixture.operator.api("Artifact").delete(&name, &dry).await?;
        fixture.cozystack().await?;
        let backup = json!({
            "apiVersion": format!("{}/{}", names::BACKUPS_GROUP, names::BACKUPS_VERSION), "kind": "Backup",
            "metadata": { "name": "mine" },
            "spec": {
                "applicationRef": { "kind": "Etcd", "name": "control" },
                "strategyRef": { "apiGroup": names::STRATEGY_GROUP, "kind": "Etcd", "name": "any" },
                "takenAt": THEN,
            },
        });
        let clerk = clerk.dry();
        allowed("a Backup", clerk.create(backup).await)?;
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn write_off_requires_the_verb_and_the_callers_name() -> Result<()> {
    with("write-off", async |fixture| {
        let clerk = clerk(fixture).await?;
        let kept = recorded(fixture, "kept", "Retained", "RetainedByDriver").await?;
        let asked = recorded(fixture, "asked", "PendingPurge", "DeletionRequested").await?;
        let live = recorded(fixture, "live", "Attributed", "ReferencedByBackup").await?;
        let command = format!("kubectl auth can-i write-off artifacts.{}/{kept}", names::LEDGER_GROUP);
        let response = clerk.patch_status("Artifact", &kept, written_off(&clerk)).await;
        rejected("without the verb", response, &[&clerk.name, "verb write-off", "holdfast-accountant", &command])?;

        let accountant = accountant(fixture, &kept).await?;
        let with = |more: Value| {
            let mut status = written_off(&accountant);
            for (key, value) in more.as_object().into_iter().flatten() {
                status[key] = value.clone();
            }
            status
        };
        for (description, wrong) in [
            ("in another's name", with(json!({ "writtenOffBy": clerk.name }))),
            ("without writtenOffBy", with(json!({ "writtenOffBy": null }))),
            ("with another size", with(json!({ "sizeBytes": 1 }))),
            ("with another reason", with(json!({ "reason": "PurgeConfirmed" }))),
            ("with another past", with(json!({ "times": { "recordedAt": "2020-01-01T00:00:00Z" } }))),
            ("with Backups", with(json!({ "backupCount": 7 }))),
        ] {
            let response = accountant.patch_status("Artifact", &kept, wrong).await;
            rejected(description, response, &[&accountant.name, "nothing else may change"])?;
        }
        let from = status("Attributed", "ReferencedByBackup");
        let to = written_off(&accountant);
        let response = fixture.change_status(&accountant, "Artifact", &live, &from, &to).await?;
        rejected("an Artifact with a Backup", response, &["it is Attributed"])?;
        let released = json!({ "state": "Released", "reason": "PurgeConfirmed" });
        rejected(
            "releasing",
            accountant.patch_status("Artifact", &kept, released).await,
            &["only Holdfast writes quota accounting records"],
        )?;

        for name in [&kept, &asked] {
            let done = accountant.patch_status("Artifact", name, written_off(&accountant)).await;
            let done = allowed("an accountant's decision", done)?;
            ensure!(done.data["status"]["writtenOffBy"] == accountant.name.as_str(), "{done:?}");
            ensure!(done.data["status"]["sizeBytes"] == 1000, "{done:?}");
            let back = accountant.patch_status("Artifact", name, status("Retained", "RetainedByDriver")).await;
            rejected("undoing a write-off", back, &["only Holdfast writes quota accounting records"])?;
        }

        // The role grants nothing else.
        let forged = record(fixture, &format!("forged-{}", fixture.namespace));
        forbidden("creating an Artifact", accountant.create(forged).await)?;
        let spec = json!({ "spec": { "backupUid": "another" } });
        forbidden("editing the spec", accountant.patch("Artifact", &live, spec).await)?;
        allowed("reading", accountant.api("Artifact").get(&live).await)?;
        let deleted = accountant.api("Artifact").delete(&live, &DeleteParams::default()).await;
        ensure!(deleted.is_err(), "the accountant deleted an Artifact");
        let whole = accountant.api("Artifact").delete_collection(&DeleteParams::default(), &ListParams::default()).await;
        ensure!(whole.is_err(), "the accountant deleted Artifacts");

        // The verb can be limited by resourceNames.
        let other = recorded(fixture, "other", "Retained", "RetainedByDriver").await?;
        let narrow = fixture.user_without_roles("narrow").await?;
        let role = format!("{}-narrow", fixture.namespace);
        let rules = json!([
            { "apiGroups": [names::LEDGER_GROUP], "resources": ["artifacts"], "resourceNames": [other], "verbs": ["write-off"] },
            { "apiGroups": [names::LEDGER_GROUP], "resources": ["artifacts/status"], "verbs": ["get", "patch"] },
        ]);
        fixture.role(&role, rules).await?;
        fixture.bind(&narrow.name, "ClusterRoleBinding", &role, "wide").await?;
        fixture
            .until("the permission for one Artifact", async || {
                narrow.dry().patch_status("Artifact", &other, written_off(&narrow)).await.is_ok()
            })
            .await?;
        let another = recorded(fixture, "another", "Retained", "RetainedByDriver").await?;
        let response = narrow.patch_status("Artifact", &another, written_off(&narrow)).await;
        rejected("another Artifact", response, &["verb write-off"])?;
        let response = narrow.patch_status("Artifact", &other, written_off(&narrow)).await;
        allowed("the named Artifact", response)?;
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn backup_store_spec_and_status_are_protected() -> Result<()> {
    with("stores", async |fixture| {
        let clerk = clerk(fixture).await?;
        let kept = recorded(fixture, "kept", "Retained", "RetainedByDriver").await?;
        let accountant = accountant(fixture, &kept).await?;
        let name = format!("store-{}", fixture.namespace);
        let store = json!({
            "apiVersion": format!("{}/v1alpha1", names::LEDGER_GROUP), "kind": "BackupStore",
            "metadata": { "name": name, "labels": { "holdfast.test/world": fixture.namespace } },
            "spec": {
                "suspend": true, "endpoint": "https://s3.example.org", "bucket": "one",
                "credentials": { "name": "none" }, "layout": { "path": "{namespace}/{artifact...}" },
            },
        });
        let elsewhere = json!({ "spec": { "endpoint": "https://s3.example.net" } });
        forbidden("a store", clerk.create(store.clone()).await)?;
        allowed("an administrator's store", fixture.admin.create(store).await)?;

        let note = json!({ "metadata": { "annotations": { "example.org/note": "b" } } });
        allowed(
            "an unrelated annotation",
            clerk.patch("BackupStore", &name, note).await,
        )?;
        let asked = json!({ "metadata": { "annotations": {
            "ledger.backups.cozystack.io/list-requested-at": THEN } } });
        allowed(
            "asking for a listing",
            accountant.patch("BackupStore", &name, asked).await,
        )?;

        for user in [&clerk, &accountant] {
            let response = user.patch("BackupStore", &name, elsewhere.clone()).await;
            rejected("another address", response, &[&user.name, "verb create"])?;
        }
        allowed(
            "an administrator's change",
            fixture.admin.patch("BackupStore", &name, elsewhere).await,
        )?;
        let found = json!({ "failures": 7 });
        for user in [&clerk, &fixture.admin] {
            let response = user.patch_status("BackupStore", &name, found.clone()).await;
            rejected("editing the status", response, &["only Holdfast writes it"])?;
        }
        Ok(())
    })
    .await
}
