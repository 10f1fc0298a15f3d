//! Tests the chart's ValidatingAdmissionPolicies (`docs/design/runtime.md#authorization`): marking a Snapshot
//! as pruned, approving a mass deletion, weakening deletion protection and creating delete Jobs need
//! dedicated permissions. Other edits and deletions are unaffected.

mod fixture;
mod hooks;
mod ledger;
mod repositories;
mod secrets;
mod tenants;

use anyhow::{Context, Result, ensure};
use holdfast_api::names;
use kube::api::DeleteParams;
use serde_json::{Value, json};

use fixture::{FINALIZER, NAME, allowed, batch_job, job, rejected, snapshot, with};

/// An acknowledgement.
const THEN: &str = "2026-01-02T03:04:05Z";

fn threshold(threshold: Value) -> Value {
    json!({ "spec": { "deletionProtection": { "threshold": threshold } } })
}

fn window(window: Value) -> Value {
    json!({ "spec": { "deletionProtection": { "recoveryWindow": window } } })
}

fn on_namespace_delete(policy: &str) -> Value {
    json!({ "spec": { "onNamespaceDelete": policy } })
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn prune_annotations_require_the_prune_verb() -> Result<()> {
    with("stamp", async |fixture| {
        let editor = &fixture.editor;
        let admin = &fixture.admin;
        let command = format!(
            "kubectl auth can-i prune snapshots.{}/{NAME} -n {}",
            names::GROUP,
            fixture.namespace
        );
        for key in [
            names::PRUNED_BY,
            names::PRUNED_AT,
            names::PRUNE_CAUSE,
            names::KEPT_SNAPSHOT_IDS,
        ] {
            let response = editor.annotate("Snapshot", NAME, key, json!("retention")).await;
            rejected(key, response, &[&editor.name, "verb prune", &command])?;
            let response = editor.create(snapshot("new", json!({ key: "retention" }))).await;
            rejected("creating with a prune annotation", response, &["verb prune"])?;
            let mut unnamed = snapshot("", json!({ key: "retention" }));
            unnamed["metadata"] = json!({ "generateName": "new-", "annotations": { key: "retention" } });
            rejected("without a name", editor.create(unnamed).await, &["verb prune"])?;
        }
        let response = editor
            .apply(snapshot("new", json!({ names::PRUNED_BY: "retention" })))
            .await;
        rejected("applying a prune annotation", response, &["verb prune"])?;

        let pruned_by = json!({ "metadata": { "annotations": {
            names::PRUNED_BY: "retention", names::PRUNED_AT: THEN } } });
        allowed(
            "pruning by the operator",
            fixture.operator.patch("Snapshot", NAME, pruned_by).await,
        )?;
        let response = editor
            .annotate("Snapshot", NAME, names::PRUNED_AT, json!("2027-01-01T00:00:00Z"))
            .await;
        rejected("changing the prune time", response, &["verb prune"])?;
        let stay = editor
            .annotate("Snapshot", NAME, "example.org/note", json!("x"))
            .await;
        allowed("an unrelated annotation", stay)?;
        let response = editor
            .annotate("Snapshot", NAME, names::PRUNED_BY, Value::Null)
            .await;
        let left = allowed("removing a prune annotation", response)?;
        ensure!(
            !left
                .metadata
                .annotations
                .unwrap_or_default()
                .contains_key(names::PRUNED_BY)
        );
        let response = admin
            .annotate("Snapshot", NAME, names::PRUNED_BY, json!("retention"))
            .await;
        allowed("pruning by an administrator", response)?;
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn undelete_annotations_of_a_snapshot_require_the_prune_verb() -> Result<()> {
    with("undeleted", async |fixture| {
        let editor = &fixture.editor;
        let fragments = ["end a hold", "verb prune"];
        for key in [names::UNDELETED_FROM, names::HOLD_ENDED_AT] {
            let response = editor.create(snapshot("new", json!({ key: THEN }))).await;
            rejected("creating with the annotation", response, &fragments)?;

            let response = fixture
                .operator
                .annotate("Snapshot", NAME, key, json!(THEN))
                .await;
            allowed("the operator's annotation", response)?;
            let response = editor.annotate("Snapshot", NAME, key, json!("other")).await;
            rejected("changing the annotation", response, &fragments)?;
            let none = json!({ "metadata": { "annotations": null } });
            let response = editor.patch("Snapshot", NAME, none).await;
            rejected("removing all annotations", response, &fragments)?;
        }

        let pin = json!({ "spec": { "pin": true } });
        allowed("another edit", editor.patch("Snapshot", NAME, pin).await)?;
        Ok(())
    })
    .await
}

/// Retention would prune a backup that it keeps after a loss, and the recycle bin would treat that as routine.
#[tokio::test]
#[ignore = "needs cluster"]
async fn existing_backup_cannot_become_a_safety_backup() -> Result<()> {
    with("safety", async |fixture| {
        let editor = &fixture.editor;
        let key = names::SAFETY_BACKUP;
        for value in ["true", ""] {
            let response = editor.annotate("Snapshot", NAME, key, json!(value)).await;
            rejected("adding the annotation", response, &[key, "verb prune"])?;
        }

        let response = editor.create(snapshot("safety", json!({ key: "true" }))).await;
        allowed("a new safety backup", response)?;
        let response = editor
            .annotate("Snapshot", "safety", "example.org/note", json!("x"))
            .await;
        allowed("editing a safety backup", response)?;
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn approving_and_weakening_require_the_acknowledge_verb() -> Result<()> {
    with("release", async |fixture| {
        let editor = &fixture.editor;
        let ns = fixture.namespace.as_str();
        for (kind, name) in [("Repository", NAME), ("ClusterRepository", ns)] {
            let command = match kind {
                "Repository" => format!("can-i acknowledge repositories.{}/{name} -n {ns}", names::GROUP),
                _ => format!("can-i acknowledge clusterrepositories.{}/{name}", names::GROUP),
            };
            let fragments: &[&str] = &[&editor.name, "verb acknowledge", "holdfast-approver", &command];
            let response = editor
                .annotate(kind, name, names::ALLOW_MASS_DELETION, json!(THEN))
                .await;
            rejected("an acknowledgement", response, fragments)?;
            for weak in [json!(0), json!(11), json!(4_000_000_000_u32)] {
                let response = editor.patch(kind, name, threshold(weak.clone())).await;
                rejected(
                    "a weaker threshold",
                    response,
                    &[fragments, &["protects less than 10"]].concat(),
                )?;
            }
            let response = editor.patch(kind, name, on_namespace_delete("Delete")).await;
            rejected("onNamespaceDelete: Delete", response, fragments)?;

            allowed(
                "a stricter threshold",
                editor.patch(kind, name, threshold(json!(3))).await,
            )?;
            for weak in [
                threshold(Value::Null),
                threshold(json!(4)),
                json!({ "spec": { "deletionProtection": null } }),
            ] {
                let response = editor.patch(kind, name, weak.clone()).await;
                rejected(&format!("from 3 to {weak}"), response, &["protects less than 3"])?;
            }
            allowed(
                "the same threshold",
                editor.patch(kind, name, threshold(json!(3))).await,
            )?;
            for weak in [json!(0), json!("0"), json!("167h59m")] {
                let response = editor.patch(kind, name, window(weak.clone())).await;
                rejected(&format!("a window of {weak}"), response, fragments)?;
            }
            allowed(
                "a longer window",
                editor.patch(kind, name, window(json!("200h"))).await,
            )?;
            for weak in [json!("199h"), Value::Null] {
                let response = editor.patch(kind, name, window(weak.clone())).await;
                rejected(&format!("from 200h to {weak}"), response, fragments)?;
            }
            allowed(
                "Orphan",
                editor.patch(kind, name, on_namespace_delete("Orphan")).await,
            )?;

            // Weak settings made by an administrator do not block other edits and can be tightened.
            let weak = json!({
                "metadata": { "annotations": { names::ALLOW_MASS_DELETION: THEN } },
                "spec": { "deletionProtection": { "threshold": 0 }, "onNamespaceDelete": "Delete" },
            });
            allowed(
                "weakening by an administrator",
                fixture.admin.patch(kind, name, weak.clone()).await,
            )?;
            allowed("an unchanged update", editor.patch(kind, name, weak).await)?;
            allowed(
                "a label",
                editor
                    .patch(kind, name, json!({ "metadata": { "labels": { "a": "b" } } }))
                    .await,
            )?;
            let response = editor
                .annotate(
                    kind,
                    name,
                    names::ALLOW_MASS_DELETION,
                    json!("2027-01-01T00:00:00Z"),
                )
                .await;
            rejected("another acknowledgement", response, fragments)?;
            allowed(
                "any breaker instead of none",
                editor.patch(kind, name, threshold(json!(50))).await,
            )?;
            allowed(
                "Orphan again",
                editor.patch(kind, name, on_namespace_delete("Orphan")).await,
            )?;
            let response = editor
                .annotate(kind, name, names::ALLOW_MASS_DELETION, Value::Null)
                .await;
            allowed("taking an acknowledgement back", response)?;
        }
        Ok(())
    })
    .await
}

/// Otherwise recreating a repository would bypass the policy.
#[tokio::test]
#[ignore = "needs cluster"]
async fn new_repository_is_compared_with_the_defaults() -> Result<()> {
    with("create", async |fixture| {
        let editor = &fixture.editor;
        for (kind, name) in [
            ("Repository", "new"),
            ("ClusterRepository", &format!("{}-new", fixture.namespace)),
        ] {
            for weak in [
                json!({ "deletionProtection": { "threshold": 0 } }),
                json!({ "deletionProtection": { "threshold": 11 } }),
                json!({ "deletionProtection": { "recoveryWindow": "24h" } }),
                json!({ "onNamespaceDelete": "Delete" }),
            ] {
                let object = fixture.repository(kind, name, &weak);
                rejected(
                    &format!("{weak}"),
                    editor.create(object.clone()).await,
                    &["verb acknowledge"],
                )?;
                rejected(
                    &format!("{weak}, applied"),
                    editor.apply(object.clone()).await,
                    &["verb acknowledge"],
                )?;
                allowed(
                    "the same by an administrator",
                    fixture.admin.dry().create(object).await,
                )?;
            }
            let mut acknowledged = fixture.repository(kind, name, &json!({}));
            acknowledged["metadata"]["annotations"] = json!({ names::ALLOW_MASS_DELETION: THEN });
            rejected(
                "acknowledged",
                editor.create(acknowledged).await,
                &["verb acknowledge"],
            )?;

            let strict = json!({ "deletionProtection": { "threshold": 10 }, "onNamespaceDelete": "Orphan" });
            let mut object = fixture.repository(kind, name, &strict);
            object["status"] = json!({ "uniqueId": "forged" });
            let created = allowed("the defaults", editor.create(object).await)?;
            ensure!(
                created.data["status"].is_null(),
                "a status was created: {created:?}"
            );
        }
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn approver_role_grants_acknowledge() -> Result<()> {
    with("approver", async |fixture| {
        let ns = fixture.namespace.as_str();
        let approver = fixture.user("approver").await?;
        fixture
            .bind(&approver.name, "RoleBinding", "holdfast-approver", "here")
            .await?;
        let acknowledge = json!({ "metadata": { "annotations": { names::ALLOW_MASS_DELETION: THEN } } });
        fixture
            .until("the approver's permissions", async || {
                approver
                    .dry()
                    .patch("Repository", NAME, acknowledge.clone())
                    .await
                    .is_ok()
            })
            .await?;
        allowed(
            "an acknowledgement",
            approver.patch("Repository", NAME, acknowledge.clone()).await,
        )?;
        allowed(
            "raising",
            approver.patch("Repository", NAME, threshold(json!(100))).await,
        )?;
        allowed(
            "no breaker",
            approver.patch("Repository", NAME, threshold(json!(0))).await,
        )?;
        allowed(
            "Delete",
            approver
                .patch("Repository", NAME, on_namespace_delete("Delete"))
                .await,
        )?;
        let weak = json!({ "deletionProtection": { "threshold": 0 } });
        let object = fixture.repository("Repository", "new", &weak);
        allowed("a repository without a breaker", approver.create(object).await)?;

        let response = approver.patch("ClusterRepository", ns, acknowledge.clone()).await;
        rejected(
            "bound in a namespace, in the cluster",
            response,
            &["verb acknowledge"],
        )?;
        fixture
            .bind(&approver.name, "ClusterRoleBinding", "holdfast-approver", "wide")
            .await?;
        fixture
            .until("the approver's cluster-wide permissions", async || {
                approver
                    .patch("ClusterRepository", ns, acknowledge.clone())
                    .await
                    .is_ok()
            })
            .await?;

        // The verb can be limited by resourceNames.
        let narrow = fixture.user("narrow").await?;
        let role = format!("{ns}-narrow");
        let rules = json!([{ "apiGroups": [names::GROUP], "resources": ["repositories"],
            "resourceNames": ["new"], "verbs": ["acknowledge"] }]);
        fixture.role(&role, rules).await?;
        fixture.bind(&narrow.name, "RoleBinding", &role, "here").await?;
        fixture
            .until("the permission for one repository", async || {
                narrow
                    .patch("Repository", "new", acknowledge.clone())
                    .await
                    .is_ok()
            })
            .await?;
        let other = narrow.annotate(
            "Repository",
            NAME,
            names::ALLOW_MASS_DELETION,
            json!("2027-01-01T00:00:00Z"),
        );
        rejected("another repository", other.await, &["verb acknowledge"])?;
        let response = narrow
            .annotate("Snapshot", NAME, names::PRUNED_BY, json!("retention"))
            .await;
        rejected("a prune annotation", response, &["verb prune"])
    })
    .await
}

/// Otherwise the repository could be created again with the weaker defaults.
#[tokio::test]
#[ignore = "needs cluster"]
async fn deleting_a_strict_repository_requires_the_acknowledge_verb() -> Result<()> {
    with("strict", async |fixture| {
        let editor = &fixture.editor;
        let repositories = editor.api("Repository");
        let dry_run = DeleteParams::default().dry_run();
        for strict in [threshold(json!(3)), window(json!("200h"))] {
            let deletion = repositories.delete(NAME, &dry_run).await;
            deletion.context("deleting a repository with the default settings")?;
            allowed(
                "a stricter setting",
                editor.patch("Repository", NAME, strict.clone()).await,
            )?;
            let deletion = repositories.delete(NAME, &dry_run).await;
            let error = deletion
                .err()
                .with_context(|| format!("deleted despite {strict}"))?;
            rejected(
                "deleting the repository",
                Err(error),
                &[&editor.name, "acknowledge"],
            )?;
            let defaults = json!({ "spec": { "deletionProtection": null } });
            allowed(
                "the defaults",
                fixture.admin.patch("Repository", NAME, defaults).await,
            )?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn deletion_status_cannot_be_forged() -> Result<()> {
    with("records", async |fixture| {
        let editor = &fixture.editor;
        let operator = &fixture.operator;
        let ns = fixture.namespace.as_str();
        let held = json!({ "deletionProtection": { "latestHeldDeletionAt": THEN } });
        let record = json!({ "deletionProtection": { "acknowledgement": {
            "value": THEN, "maxDeletionTimestamp": THEN, "seenAt": THEN } } });
        for (kind, name) in [("Repository", NAME), ("ClusterRepository", ns)] {
            for forged in [
                json!({ "deletionProtection": { "latestHeldDeletionAt": null } }),
                json!({ "deletionProtection": null }),
                json!({ "uniqueId": "another" }),
                record.clone(),
            ] {
                let response = fixture.change_status(editor, kind, name, &held, &forged).await?;
                rejected(
                    &format!("{forged}"),
                    response,
                    &[&editor.name, "verb acknowledge"],
                )?;
            }
            let response = editor
                .patch_status(kind, name, json!({ "backend": "Filesystem" }))
                .await;
            allowed("the rest of the status", response)?;
            allowed(
                "a status update by the operator",
                operator.patch_status(kind, name, record.clone()).await,
            )?;
            allowed(
                "an administrator's",
                fixture.admin.patch_status(kind, name, held.clone()).await,
            )?;
        }

        let condition = |kind: &str, status: &str| {
            json!({ "type": kind, "status": status, "reason": "MassDeletionBreaker", "message": "",
                "lastTransitionTime": THEN })
        };
        let held = json!({ "conditions": [condition("DeletionHeld", "True")] });
        allowed(
            "the operator's condition",
            operator.patch_status("Snapshot", NAME, held).await,
        )?;
        for forged in [
            json!({ "conditions": [condition("DeletionHeld", "False")] }),
            json!({ "conditions": [] }),
            json!({ "conditions": null }),
            json!({ "deletion": { "job": "forged", "outcome": "Deleted" } }),
        ] {
            let response = editor.patch_status("Snapshot", NAME, forged.clone()).await;
            rejected(&format!("{forged}"), response, &[&editor.name, "verb prune"])?;
        }
        let now = fixture.admin.api("Snapshot").get(NAME).await?;
        let mut conditions = now.data["status"]["conditions"].clone();
        if let Some(list) = conditions.as_array_mut() {
            list.push(condition("Other", "True"));
        }
        let response = editor
            .patch_status("Snapshot", NAME, json!({ "conditions": conditions }))
            .await;
        allowed("an unrelated condition", response)?;
        let claim = json!({ "deletion": { "job": "snapdel-one" } });
        allowed(
            "a Job assignment by the operator",
            operator.patch_status("Snapshot", NAME, claim).await,
        )?;
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn only_the_operator_manages_delete_jobs() -> Result<()> {
    with("jobs", async |fixture| {
        let editor = &fixture.editor;
        let operator = &fixture.operator;
        for user in [editor, &fixture.admin] {
            let response = user.create(batch_job("forged")).await;
            rejected(
                &format!("a batch Job of {}", user.name),
                response,
                &["may not create Job", "Snapshot objects"],
            )?;
        }
        allowed("a Job of their own", editor.create(job("own")).await)?;
        let labelled = json!({ "metadata": { "labels": { names::OP_LABEL: names::OP_DELETE_BATCH } } });
        rejected(
            "the label",
            editor.patch("Job", "own", labelled).await,
            &["may not change Job"],
        )?;
        let work = json!({ "spec": { "template": { "metadata": { "annotations": { "work": "all" } } } } });
        allowed(
            "editing an ordinary Job",
            editor.patch("Job", "own", work.clone()).await,
        )?;

        allowed(
            "the operator's Job",
            operator.create(fixture.mover_job("snapdel-one").await?).await,
        )?;
        for (description, change) in [
            ("editing the job spec", work.clone()),
            (
                "removing the label",
                json!({ "metadata": { "labels": { names::OP_LABEL: null } } }),
            ),
            (
                "editing the members",
                json!({ "metadata": { "annotations": { names::DELETE_MEMBERS: "c" } } }),
            ),
        ] {
            let response = editor.patch("Job", "snapdel-one", change).await;
            rejected(description, response, &[&editor.name, "may not change Job"])?;
        }
        let response = editor
            .annotate("Job", "snapdel-one", "example.org/note", json!("x"))
            .await;
        allowed("an unrelated annotation", response)?;
        editor.force_delete("Job", "snapdel-one").await?;
        editor.force_delete("Job", "own").await
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn unprotected_edits_and_deletions_are_allowed() -> Result<()> {
    with("rest", async |fixture| {
        let editor = &fixture.editor;
        let ns = fixture.namespace.as_str();
        for (kind, name) in [("Repository", NAME), ("ClusterRepository", ns), ("Snapshot", NAME)] {
            let meta = json!({ "metadata": { "labels": { "team": "a" }, "annotations": { "example.org/note": "b" },
                "finalizers": [FINALIZER, "holdfast.test/two"] } });
            allowed("labels, annotations, finalizers", editor.patch(kind, name, meta).await)?;
        }
        for (kind, name) in [("Repository", NAME), ("ClusterRepository", ns)] {
            let spec = json!({ "spec": { "suspend": true,
                "backend": { "filesystem": { "volume": { "pvc": { "name": "other" } } } } } });
            allowed("other fields of the spec", editor.patch(kind, name, spec).await)?;
            let other = names::SCAN_REQUESTED_AT;
            allowed("an unprotected annotation", editor.annotate(kind, name, other, json!("1")).await)?;
        }
        let spec = json!({ "spec": { "deletionPolicy": "Retain" } });
        allowed("the policy of a Snapshot", editor.patch("Snapshot", NAME, spec).await)?;
        let response = editor.annotate("Snapshot", NAME, names::SKIP_SNAPSHOT_CLEANUP, json!("")).await;
        allowed("skip", response)?;
        allowed("a Snapshot", editor.create(snapshot("two", json!({}))).await)?;

        // Protected fields do not block deletion or finalizer removal.
        let guarded = json!({ "metadata": { "annotations": {
            names::PRUNED_BY: "retention", names::PRUNED_AT: THEN, names::ALLOW_MASS_DELETION: THEN } } });
        let weak = json!({ "spec": { "deletionProtection": { "threshold": 0 }, "onNamespaceDelete": "Delete" } });
        for (kind, name) in [("Repository", NAME), ("ClusterRepository", ns), ("Snapshot", NAME), ("Snapshot", "two")] {
            allowed("guarded", fixture.admin.patch(kind, name, guarded.clone()).await)?;
            if kind != "Snapshot" {
                allowed("weak", fixture.admin.patch(kind, name, weak.clone()).await)?;
            }
            editor.force_delete(kind, name).await?;
        }
        Ok(())
    })
    .await
}

/// A misspelt field in a CEL expression would produce a type-checking warning.
#[tokio::test]
#[ignore = "needs cluster"]
async fn policy_expressions_pass_type_checking() -> Result<()> {
    with("types", async |fixture| {
        let policies = fixture.admin.api("ValidatingAdmissionPolicy");
        for name in [
            "stamp",
            "protection",
            "repository-deletion",
            "bin",
            "delete-now",
            "repository-records",
            "snapshot-records",
            "mover-jobs",
            "mover-pods",
            "workloads",
            "approver",
            "artifacts",
            "backup-stores",
            "staging",
            "secrets",
        ] {
            let name = format!("holdfast-{name}");
            fixture
                .until("the API server to have checked the types", async || {
                    policies.get(&name).await.is_ok_and(|policy| {
                        policy.data["status"]["observedGeneration"] == json!(policy.metadata.generation)
                    })
                })
                .await?;
            let warnings =
                policies.get(&name).await?.data["status"]["typeChecking"]["expressionWarnings"].clone();
            ensure!(warnings.is_null(), "{name}: {warnings}");
        }
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn policy_editor_cannot_allow_privileged_movers() -> Result<()> {
    with("agrees", async |fixture| {
        let editor = &fixture.editor;
        let ns = fixture.namespace.as_str();
        let asks = json!({ "spec": { "mover": { "privilegedMode": true } } });
        allowed(
            "requesting privilegedMode",
            editor.patch("SnapshotPolicy", NAME, asks).await,
        )?;
        let agreement = || json!("true");
        // The operator cannot annotate the namespace either.
        for user in [editor, &fixture.operator] {
            let response = user
                .annotate("Namespace", ns, names::PRIVILEGED_MOVERS, agreement())
                .await;
            let Err(kube::Error::Api(status)) = response else {
                anyhow::bail!("{} agreed: {response:?}", user.name);
            };
            ensure!(status.code == 403, "{status:?}");
            let fragment = "cannot patch resource \"namespaces\"";
            ensure!(status.message.contains(fragment), "{status:?}");
        }
        let response = fixture
            .admin
            .annotate("Namespace", ns, names::PRIVILEGED_MOVERS, agreement())
            .await;
        allowed("an administrator's", response)?;
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn cluster_repository_secrets_require_get() -> Result<()> {
    with("reference", async |fixture| {
let editor = fixture.editor.dry();
let ns = &fixture.namespace;
let password = |reference: Value| json!({ "encryption": { "passwordSecretRef": reference } });
let keys = |reference: Value| json!({ "backend": { "s3": { "bucket": "b", "auth": { "secretRef": reference } } } });
let local = json!({ "name": "x" });
let remote = json!({ "name": "x", "namespace": "vault" });
for (spec, namespace) in [(password(local.clone()), names::OPERATOR_NAMESPACE), (password(remote.clone()), "vault"), (keys(local.clone()), ns.as_str()), (keys(remote), "vault")] {
let response = editor.create(fixture.repository("ClusterRepository", "new", &spec)).await;
rejected("an unreadable Secret", response, &[&format!("Secret {namespace}/x"), "verb get"])?;
}
fixture.admin.patch("ClusterRepository", ns, json!({ "spec": password(local) })).await?;
let change = async |spec: Value| editor.patch("ClusterRepository", ns, json!({ "spec": spec })).await;
allowed("an unrelated edit", change(json!({ "suspend": true })).await)?;
let response = change(json!({ "credentialProjection": { "allowed": true } })).await;
rejected("projecting an unreadable Secret", response, &["verb get"])
}).await
}
