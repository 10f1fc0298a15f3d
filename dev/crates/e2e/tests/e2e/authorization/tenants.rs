//! Tests the limits that the API server enforces on a tenant with the `edit` role, on an approver and on the operator
//! (`docs/security.md`). No pod is started.

use super::fixture::{Fixture, NAME, User, allowed, job, rejected, snapshot, with};
use anyhow::{Result, ensure};
use holdfast_api::names;
use serde_json::{Value, json};

async fn user_with(fixture: &Fixture, role: &str) -> Result<User> {
    let user = fixture.user_without_roles(role).await?;
    fixture.bind(&user.name, "RoleBinding", role, "here").await?;
    fixture
        .until("the RoleBinding", async || {
            user.api("Repository").get(NAME).await.is_ok()
        })
        .await?;
    Ok(user.dry())
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn tenant_cannot_forge_mover_jobs_or_pods() -> Result<()> {
    with("forge", async |fixture| {
        let tenant = user_with(fixture, "edit").await?;
        for op in [names::OP_BACKUP, names::OP_MAINTENANCE, names::OP_LIST] {
            let mut on_job = job("forged");
            let mut on_template = job("forged");
            on_job["metadata"]["labels"][names::OP_LABEL] = json!(op);
            on_template["spec"]["template"]["metadata"]["labels"][names::OP_LABEL] = json!(op);
            for forged in [on_job, on_template] {
                rejected(op, tenant.create(forged).await, &["is reserved"])?;
            }
        }

        let owner = fixture.admin.create(job("owner")).await?.metadata.uid;
        let owner = json!({ "apiVersion": "batch/v1", "kind": "Job", "name": "owner", "uid": owner });
        let mut pod = job("")["spec"]["template"].take();
        (pod["apiVersion"], pod["kind"]) = (json!("v1"), json!("Pod"));
        pod["metadata"] = json!({ "generateName": "mover-", "ownerReferences": [owner] });
        pod["spec"]["schedulingGates"] = json!([{ "name": "holdfast.test/never" }]);
        fixture
            .until("an ordinary pod to be admitted", async || {
                tenant.create(pod.clone()).await.is_ok()
            })
            .await?;
        pod["metadata"]["labels"][names::OP_LABEL] = json!(names::OP_BACKUP);
        rejected("a mover pod", tenant.create(pod.clone()).await, &["is reserved"])?;
        let created = fixture.job_controller().await?.create(pod).await?;
        let name = created.metadata.name.unwrap_or_default();
        let mut containers = created.data["spec"]["containers"].clone();
        containers[0]["image"] = json!("none.invalid/other");
        for change in [
            json!({ "metadata": { "annotations": { "kopiur.home-operations.com/job-spec": "{}" } } }),
            json!({ "metadata": { "labels": { names::OP_LABEL: null } } }),
            json!({ "metadata": { "labels": { "batch.kubernetes.io/controller-uid": "other" } } }),
            json!({ "spec": { "containers": containers } }),
        ] {
            rejected(
                &change.to_string(),
                tenant.patch("Pod", &name, change).await,
                &["immutable"],
            )?;
        }
        allowed("a note", tenant.annotate("Pod", &name, "note", json!("x")).await)?;
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn tenant_cannot_suspend_or_prolong_a_mover_job() -> Result<()> {
    with("mover-job", async |fixture| {
        let tenant = user_with(fixture, "edit").await?;
        let mut mover = fixture.mover_job("mover").await?;
        mover["metadata"]["labels"][names::OP_LABEL] = json!(names::OP_RESTORE);
        mover["spec"]["suspend"] = json!(false);
        mover["spec"]["parallelism"] = json!(0);
        mover["spec"]["activeDeadlineSeconds"] = json!(600);
        fixture.operator.create(mover).await?;
        for spec in [
            json!({ "suspend": true }),
            json!({ "activeDeadlineSeconds": null }),
            json!({ "parallelism": 1 }),
            json!({ "backoffLimit": 1000 }),
        ] {
            let response = tenant.patch("Job", "mover", json!({ "spec": spec })).await;
            rejected(&spec.to_string(), response, &["may not suspend Job"])?;
        }
        allowed(
            "a note",
            tenant.annotate("Job", "mover", "note", json!("x")).await,
        )?;
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn operator_can_create_only_confined_jobs() -> Result<()> {
    with("confined", async |fixture| {
        let operator = fixture.operator.dry();
        let valid = fixture.mover_job("mover").await?;
        allowed("a mover", operator.create(valid.clone()).await)?;
        let create = async |parent: &str, field: &str, value: &Value| {
            let mut job = valid.clone();
            let pod = &mut job["spec"]["template"]["spec"];
            pod.pointer_mut(parent).expect("a valid path")[field] = value.clone();
            operator.create(job).await
        };
        let container = "/containers/0";
        let context = "/containers/0/securityContext";
        let privileges = [
            (context, "runAsUser", json!(0)),
            (context, "runAsNonRoot", json!(false)),
            (context, "capabilities", json!({ "add": ["CHOWN"] })),
            (container, "securityContext", json!({ "privileged": true })),
            (context, "seLinuxOptions", json!({ "type": "spc_t" })),
            ("/securityContext", "seLinuxOptions", json!({ "type": "spc_t" })),
            ("/securityContext", "runAsUser", json!(0)),
            (
                "/securityContext",
                "seccompProfile",
                json!({ "type": "Unconfined" }),
            ),
        ];
        for (parent, field, value) in &privileges {
            rejected(
                field,
                create(parent, field, value).await,
                &[names::PRIVILEGED_MOVERS],
            )?;
        }
        fixture
            .admin
            .annotate(
                "Namespace",
                &fixture.namespace,
                names::PRIVILEGED_MOVERS,
                json!("true"),
            )
            .await?;
        for (parent, field, value) in &privileges {
            fixture
                .until(field, async || create(parent, field, value).await.is_ok())
                .await?;
        }

        // After a failed upgrade, the old operator still uses the previous version of the image.
        let image = valid["spec"]["template"]["spec"]["containers"][0]["image"].as_str();
        let (image_name, _tag) = image
            .and_then(|image| image.rsplit_once(':'))
            .ok_or_else(|| anyhow::anyhow!("the mover image has no tag"))?;
        let previous = json!(format!("{image_name}:previous"));
        allowed("the previous image", create(container, "image", &previous).await)?;

        let token = json!({ "sources": [{ "serviceAccountToken": { "path": "token" } }] });
        for (parent, field, value, message) in [
            (container, "image", json!("other"), "mover image"),
            (
                container,
                "image",
                json!(format!("{image_name}-other:1")),
                "mover image",
            ),
            (
                container,
                "image",
                json!(format!("{image_name}:5000/other")),
                "mover image",
            ),
            (container, "command", json!(["sh"]), "mover image"),
            (
                "",
                "initContainers",
                json!([{ "name": "a", "image": "a" }]),
                "mover image",
            ),
            ("", "serviceAccountName", json!("default"), "API token"),
            ("", "automountServiceAccountToken", json!(true), "API token"),
            (
                "",
                "volumes",
                json!([{ "name": "a", "projected": token }]),
                "API token",
            ),
            (
                "",
                "volumes",
                json!([{ "name": "a", "hostPath": { "path": "/" } }]),
                "host namespaces",
            ),
            ("", "hostPID", json!(true), "host namespaces"),
            ("", "hostNetwork", json!(true), "host namespaces"),
        ] {
            rejected(field, create(parent, field, &value).await, &[message])?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn operator_cannot_replace_the_code_of_a_mover() -> Result<()> {
    with("own-code", async |fixture| {
        let operator = fixture.operator.dry();
        let mut valid = fixture.mover_job("mover").await?;
        valid["spec"]["template"]["spec"]["volumes"] = json!([
            { "name": "secret", "secret": { "secretName": "code" } },
            { "name": "pvc", "persistentVolumeClaim": { "claimName": "links" } },
            { "name": "empty", "emptyDir": {} },
        ]);
        let variable = |name: &str| ("env", json!([{ "name": name, "value": "/tmp/code" }]));
        let mount = |name: &str, path: &str| ("volumeMounts", json!([{ "name": name, "mountPath": path }]));
        for ((field, value), is_allowed) in [
            (variable("HTTPS_PROXY"), true),
            (variable("no_proxy"), true),
            (variable("LD_PRELOAD"), false),
            (variable("PATH"), false),
            (("envFrom", json!([{ "secretRef": { "name": "code" } }])), false),
            (mount("secret", "/etc/holdfast/secret"), true),
            (mount("secret", "/usr/bin"), false),
            (mount("secret", "/etc/ld.so.preload"), false),
            (mount("secret", "/data/../usr/bin"), false),
            (mount("empty", "/restore"), true),
            (mount("pvc", "/restore"), false),
            (
                (
                    "volumeDevices",
                    json!([{ "name": "pvc", "devicePath": "/usr/bin/kopia" }]),
                ),
                false,
            ),
            (("terminationMessagePath", json!("/etc/ld.so.preload")), false),
        ] {
            let description = value.to_string();
            let mut job = valid.clone();
            job["spec"]["template"]["spec"]["containers"][0][field] = value;
            let response = operator.create(job).await;
            if is_allowed {
                allowed(&description, response)?;
            } else {
                rejected(&description, response, &["environment variables and mount paths"])?;
            }
        }
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn approver_can_change_only_approvals_and_protection() -> Result<()> {
    with("only-approve", async |fixture| {
        let approver = user_with(fixture, "holdfast-approver").await?;
        let key = names::ALLOW_MASS_DELETION;
        allowed(
            key,
            approver
                .annotate("Repository", NAME, key, json!(super::THEN))
                .await,
        )?;
        for kind in ["Repository", "Snapshot"] {
            for change in [
                json!({ "metadata": { "labels": { "a": "b" } } }),
                json!({ "metadata": { "annotations": { names::ALLOW_IDENTITY_CHANGE: "1" } } }),
            ] {
                rejected(
                    &change.to_string(),
                    approver.patch(kind, NAME, change).await,
                    &["need the verb update"],
                )?;
            }
        }
        let response = approver
            .patch("Repository", NAME, json!({ "spec": { "suspend": true } }))
            .await;
        rejected("the spec", response, &["need the verb update"])?;
        allowed(
            "the threshold",
            approver
                .patch("Repository", NAME, super::threshold(json!(50)))
                .await,
        )?;
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn out_of_range_numbers_and_times_are_rejected() -> Result<()> {
    with("range", async |fixture| {
        let admin = fixture.admin.dry();
        for (count, time, valid) in [
            (7_u64, "2026-01-02T03:04:05.5+02:00", true),
            (9_999_999_999, "9999-12-31T23:59:59Z", false),
        ] {
            let mut policy = fixture.policy("new");
            policy["spec"]["retention"] = json!({ "keepLatest": count });
            let mut restore =
                json!({ "apiVersion": names::API_VERSION, "kind": "Restore", "metadata": { "name": "new" } });
            restore["spec"]["source"] = json!({ "fromPolicy": { "name": NAME, "asOf": time } });
            restore["spec"]["target"] = json!({ "pvcRef": { "name": "none" } });
            for object in [policy, restore] {
                let response = admin.create(object).await;
                ensure!(response.is_ok() == valid, "{response:?}");
            }
        }
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn snapshot_cannot_be_moved_to_another_policy() -> Result<()> {
    with("policy-ref", async |fixture| {
        let tenant = user_with(fixture, "edit").await?;
        fixture.admin.create(snapshot("kept", json!({}))).await?;
        for policy in [json!({ "name": "other" }), Value::Null] {
            let change = json!({ "spec": { "policyRef": policy } });
            let response = tenant.patch("Snapshot", "kept", change).await;
            ensure!(
                response
                    .as_ref()
                    .is_err_and(|error| error.to_string().contains("policyRef is immutable")),
                "policyRef {policy} was not rejected as immutable: {response:?}"
            );
        }
        allowed(
            "a pin",
            tenant
                .patch("Snapshot", "kept", json!({ "spec": { "pin": true } }))
                .await,
        )?;
        Ok(())
    })
    .await
}
