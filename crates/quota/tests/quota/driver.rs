//! Tests that Velero's deletion results free quota, and that CRDs can be added and removed while the operator
//! runs.

use super::fixture::Fixture;
use super::operator::{Tenant, apply, grant_read, install_crd, permissive};
use holdfast_api::names;
use holdfast_quota::QuotaContext;
use holdfast_quota::cache::Kind;
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, DynamicObject, GroupVersionKind};
use serde_json::{Value, json};

fn velero(tenant: &Tenant, kind: &str, plural: &str) -> Api<DynamicObject> {
    let resource = ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk("velero.io", "v1", kind), plural);
    Api::namespaced_with(tenant.fixture.client.clone(), tenant.namespace(), &resource)
}

/// Installs Velero's CRDs and waits until they are watched.
pub async fn install(fixture: &Fixture, ctx: &QuotaContext) {
    for (kind, plural, version) in [
        ("Backup", "backups", "v1"),
        ("DeleteBackupRequest", "deletebackuprequests", "v1"),
        ("DataUpload", "datauploads", "v2alpha1"),
    ] {
        install_crd(
            &fixture.client,
            permissive("velero.io", version, kind, plural, "Namespaced"),
        )
        .await;
    }
    fixture
        .until("Velero's kinds to be watched", async || {
            [Kind::VeleroBackup, Kind::VeleroRequest, Kind::VeleroUpload]
                .iter()
                .all(|kind| ctx.cache.is_synced(kind))
        })
        .await;
}

async fn create(api: &Api<DynamicObject>, kind: &str, name: &str, spec: Value) {
    let object = json!({
        "apiVersion": "velero.io/v1", "kind": kind, "metadata": { "name": name }, "spec": spec,
        "status": { "phase": if kind == "Backup" { "Completed" } else { "New" } },
    });
    let object: DynamicObject = serde_json::from_value(object).expect("an object");
    api.create(&PostParams::default(), &object)
        .await
        .expect("created");
}

/// Creates a Velero Backup and the corresponding Cozystack Backup.
async fn backed_up(tenant: &Tenant, name: &str) {
    backed_up_by(tenant, "Velero", name).await;
}

async fn backed_up_by(tenant: &Tenant, kind: &str, name: &str) {
    create(&velero(tenant, "Backup", "backups"), "Backup", name, json!({})).await;
    let spec = json!({
        "applicationRef": { "kind": "VMInstance", "name": "web" },
        "strategyRef": { "apiGroup": names::STRATEGY_GROUP, "kind": kind, "name": "any" },
        "driverMetadata": {
            "velero.io/backup-name": name, "velero.io/backup-namespace": tenant.namespace(),
        },
    });
    let uri = format!("velero://{}/{name}", tenant.namespace());
    tenant
        .backup_of(
            name,
            spec,
            json!({ "phase": "Ready", "artifact": { "uri": uri } }),
        )
        .await;
}

/// Applies the Velero Backup of a BackupJob in the given phase.
pub async fn run_of(tenant: &Tenant, job: &str, phase: &str) {
    let object = json!({
        "apiVersion": "velero.io/v1", "kind": "Backup",
        "metadata": { "name": job, "labels": {
            names::OWNED_BY_JOB: job, names::OWNED_BY_JOB_NAMESPACE: tenant.namespace(),
        } },
        "spec": {}, "status": { "phase": phase },
    });
    let params = PatchParams::apply("velero").force();
    let backups = velero(tenant, "Backup", "backups");
    let applied = backups.patch(job, &params, &Patch::Apply(&object)).await;
    applied.expect("applied");
}

/// Mimics Cozystack's cleanup: creates a DeleteBackupRequest and deletes the Backup immediately.
async fn deleted(tenant: &Tenant, name: &str) {
    let request = json!({ "backupName": name });
    create(
        &velero(tenant, "DeleteBackupRequest", "deletebackuprequests"),
        "DeleteBackupRequest",
        &format!("{name}-x"),
        request,
    )
    .await;
    tenant.delete_backup(name).await;
}

async fn processed(tenant: &Tenant, name: &str, errors: Value) {
    let patch = Patch::Merge(json!({ "status": { "phase": "Processed", "errors": errors } }));
    let requests = velero(tenant, "DeleteBackupRequest", "deletebackuprequests");
    requests
        .patch(&format!("{name}-x"), &PatchParams::default(), &patch)
        .await
        .expect("patched");
}

/// Applies the DataUpload of one volume of a Velero Backup.
pub async fn data_upload(tenant: &Tenant, backup: &DynamicObject, volume: &str, bytes: usize) {
    let meta = &backup.metadata;
    let version = "velero.io/v2alpha1";
    let name = format!("{}-{volume}", meta.name.as_deref().expect("a name"));
    let owner = json!({ "apiVersion": "velero.io/v1", "kind": "Backup", "name": meta.name, "uid": meta.uid });
    let upload = json!({
        "apiVersion": version, "kind": "DataUpload",
        "metadata": { "name": name, "namespace": meta.namespace, "ownerReferences": [owner] },
        "spec": { "sourcePVC": volume },
        "status": { "phase": "Completed", "progress": { "totalBytes": bytes, "bytesDone": bytes } },
    });
    apply(
        &tenant.fixture.client,
        "DataUpload",
        version,
        "datauploads",
        upload,
    )
    .await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn data_uploads_are_charged_until_velero_expires_the_backup() {
    let tenant = Tenant::exclusive("uploads").await;
    tenant.quota().await;
    let backups = velero(&tenant, "Backup", "backups");
    for name in ["removed", "expired"] {
        backed_up(&tenant, name).await;
        let backup = backups.get(name).await.expect("read");
        for (volume, mebibytes) in [("root", 1), ("root", 2), ("data", 3)] {
            data_upload(&tenant, &backup, volume, mebibytes << 20).await;
        }
    }
    tenant.until_used("10Mi", "2").await;

    let requests = velero(&tenant, "DeleteBackupRequest", "deletebackuprequests");
    create(
        &requests,
        "DeleteBackupRequest",
        "expired-x",
        json!({ "backupName": "expired" }),
    )
    .await;
    for name in ["removed", "expired"] {
        backups
            .delete(name, &DeleteParams::default())
            .await
            .expect("deleted");
    }
    processed(&tenant, "expired", json!([])).await;
    tenant
        .until_states(&[
            ("Attributed ReferencedByBackup", 1),
            ("Released PurgeConfirmed", 1),
        ])
        .await;
    tenant.until_used("5Mi", "1").await;
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn velero_frees_the_quota_of_any_driver_that_stores_through_it() {
    let tenant = Tenant::new("through-velero").await;
    tenant.quota().await;
    for (kind, name) in [("Kubernetes", "cluster"), ("NextDriver", "next")] {
        backed_up_by(&tenant, kind, name).await;
        tenant.until_used("0", "1").await;
        deleted(&tenant, name).await;
        processed(&tenant, name, json!([])).await;
        let backups = velero(&tenant, "Backup", "backups");
        backups
            .delete(name, &DeleteParams::default())
            .await
            .expect("deleted");
        tenant.until_used("0", "0").await;
    }
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn requested_deletion_is_charged_until_driver_confirms() {
    let tenant = Tenant::new("velero").await;
    tenant.quota().await;
    for name in ["good", "bad", "swept"] {
        backed_up(&tenant, name).await;
    }
    tenant.until_used("0", "3").await;
    for name in ["good", "bad", "swept"] {
        deleted(&tenant, name).await;
    }
    tenant
        .until_states(&[("PendingPurge DeletionRequested", 3)])
        .await;
    assert_eq!(
        tenant.fixture.used("cap").await[super::fixture::COUNT],
        "3",
        "a request alone frees no quota"
    );

    let backups = velero(&tenant, "Backup", "backups");
    processed(&tenant, "bad", json!(["the location is read-only"])).await;
    processed(&tenant, "good", json!([])).await;
    backups
        .delete("good", &DeleteParams::default())
        .await
        .expect("deleted");
    tenant
        .until_states(&[
            ("PendingPurge DeletionRequested", 1),
            ("Released PurgeConfirmed", 1),
            ("Retained PurgeFailed", 1),
        ])
        .await;
    tenant.until_used("0", "2").await;
    // Velero removes successful requests immediately, so the deletion of its Backup also counts as evidence.
    backups
        .delete("swept", &DeleteParams::default())
        .await
        .expect("deleted");
    tenant
        .until_states(&[("Released PurgeConfirmed", 2), ("Retained PurgeFailed", 1)])
        .await;
    tenant.until_used("0", "1").await;
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn strategy_crd_can_be_installed_and_removed_at_run_time() {
    let tenant = Tenant::exclusive("late").await;
    tenant.quota().await;
    // A kind that RBAC forbids must not block the sync.
    let locked = permissive(names::STRATEGY_GROUP, "v1alpha1", "Locked", "lockeds", "Cluster");
    install_crd(&tenant.fixture.client, locked).await;
    let kind = "Tape";
    let plural = "tapes";
    grant_read(&tenant.fixture.client, plural).await;
    let crd = permissive(names::STRATEGY_GROUP, "v1alpha1", kind, plural, "Cluster");
    install_crd(&tenant.fixture.client, crd).await;
    let resource = ApiResource::from_gvk_with_plural(
        &GroupVersionKind::gvk(names::STRATEGY_GROUP, "v1alpha1", kind),
        plural,
    );
    let tapes: Api<DynamicObject> = Api::all_with(tenant.fixture.client.clone(), &resource);
    let tape = json!({
        "apiVersion": format!("{}/v1alpha1", names::STRATEGY_GROUP), "kind": kind,
        "metadata": { "name": "vault", "annotations": { names::CAPABILITIES: r#"{"deletesData":true}"# } },
    });
    let tape: DynamicObject = serde_json::from_value(tape).expect("a strategy");
    tapes
        .create(&PostParams::default(), &tape)
        .await
        .expect("created");
    let ctx = tenant.operator.ctx();
    let known = holdfast_quota::cache::views::StrategyRef {
        kind: holdfast_quota_core::StrategyKind {
            group: names::STRATEGY_GROUP.to_owned(),
            kind: kind.to_owned(),
        },
        name: "vault".to_owned(),
    };
    tenant
        .fixture
        .until("the strategy to be cached", async || {
            ctx.cache.strategy(&known).is_some()
        })
        .await;
    let spec = json!({
        "applicationRef": { "kind": "X", "name": "x" },
        "strategyRef": { "apiGroup": names::STRATEGY_GROUP, "kind": kind, "name": "vault" },
    });
    tenant
        .backup_of(
            "one",
            spec,
            json!({ "artifact": { "uri": tenant.uri("tape"), "sizeBytes": 3 << 20 } }),
        )
        .await;
    tenant.until_used("3Mi", "1").await;
    let crds: Api<
        k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition,
    > = Api::all(tenant.fixture.client.clone());
    let name = format!("{plural}.{}", names::STRATEGY_GROUP);
    crds.delete(&name, &DeleteParams::default())
        .await
        .expect("deleted");
    tenant
        .fixture
        .until("the strategy to leave the cache", async || {
            ctx.cache.strategy(&known).is_none()
        })
        .await;
    tenant.delete_backup("one").await;
    tenant
        .until_states(&[("PendingPurge DeletionRequested", 1)])
        .await;
    tenant.etcd("two", 1).await;
    tenant.until_used("4Mi", "2").await;
    tenant.end().await;
}
