//! Tests how creating and deleting Backups, BackupJobs and namespaces changes Artifact objects and usage.

use super::fixture::SIZE;
use super::operator::{ETCD, Tenant};
use holdfast_api::names;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, DynamicObject, GroupVersionKind};
use serde_json::json;

#[tokio::test]
#[ignore = "needs control-plane"]
async fn deleting_backups_frees_no_quota_but_write_off_does() {
    let tenant = Tenant::new("ledger").await;
    tenant.quota().await;
    tenant.etcd("nightly", 48).await;
    tenant.until_used("48Mi", "1").await;
    tenant.delete_backup("nightly").await;
    tenant.until_states(&[("Retained RetainedByDriver", 1)]).await;
    assert_eq!(tenant.fixture.used("cap").await[SIZE], "48Mi");
    // Reuse the name with another URI.
    tenant
        .backup("nightly", ETCD, Some(&tenant.uri("another")), Some(50 << 20))
        .await;
    tenant.until_used("98Mi", "2").await;
    tenant.delete_backup("nightly").await;
    tenant.until_states(&[("Retained RetainedByDriver", 2)]).await;

    let records: Api<holdfast_api::Artifact> = Api::all(tenant.fixture.client.clone());
    for record in tenant.records().await {
        let name = record.metadata.name.expect("a name");
        let off =
            json!({ "status": { "state": "WrittenOff", "reason": "WrittenOff", "writtenOffBy": "admin" } });
        for _ in 0..2 {
            let written = records
                .patch_status(&name, &PatchParams::default(), &Patch::Merge(&off))
                .await;
            written.expect("the write-off is idempotent");
        }
    }
    tenant.until_used("0", "0").await;
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn reported_size_only_grows_and_negative_size_is_unknown() {
    let tenant = Tenant::new("claims").await;
    tenant.quota().await;
    let uri = tenant.uri("one");
    tenant.backup("one", ETCD, Some(&uri), Some(0)).await;
    tenant.until_used("0", "1").await;
    let claim = async |bytes: i64| {
        let patch = Patch::Merge(json!({ "status": { "artifact": { "sizeBytes": bytes } } }));
        tenant
            .backups()
            .patch("one", &PatchParams::default(), &patch)
            .await
            .expect("patched");
    };
    claim(4 << 30).await;
    tenant.until_used("4Gi", "1").await;
    claim(1 << 30).await;
    tenant.etcd("mark", 1).await;
    tenant.until_used("4097Mi", "2").await;
    let failed =
        json!({ "phase": "Failed", "artifact": { "uri": tenant.uri("failed"), "sizeBytes": 1 << 20 } });
    let spec = json!({
        "applicationRef": { "kind": ETCD, "name": "control" },
        "strategyRef": { "apiGroup": names::STRATEGY_GROUP, "kind": ETCD, "name": "any" },
    });
    tenant.backup_of("failed", spec, failed).await;
    tenant.until_used("4098Mi", "3").await;
    tenant
        .backup("negative", ETCD, Some(&tenant.uri("negative")), Some(-5))
        .await;
    tenant.until_used("4098Mi", "4").await;
    tenant
        .fixture
        .until("the warning", async || {
            !tenant.events("InvalidBackupSize").await.is_empty()
        })
        .await;
    tenant.end().await;
}

/// A record keeps the capabilities that applied when it was created.
#[tokio::test]
#[ignore = "needs control-plane"]
async fn unknown_driver_retains_and_annotation_affects_only_new_records() {
    let tenant = Tenant::new("declared").await;
    tenant.quota().await;
    let foreign = json!({
        "applicationRef": { "kind": "X", "name": "x" },
        "strategyRef": { "apiGroup": "backup.vendor.example", "kind": "Tape", "name": "t" },
    });
    tenant
        .backup_of("tape", foreign, json!({ "phase": "Ready" }))
        .await;
    tenant.until_states(&[("Attributed ReferencedByBackup", 1)]).await;
    tenant.delete_backup("tape").await;
    tenant.until_states(&[("Retained RetainedByDriver", 1)]).await;

    let strategy = format!("declared-{}", tenant.namespace());
    let resource = ApiResource::from_gvk_with_plural(
        &GroupVersionKind::gvk(names::STRATEGY_GROUP, "v1alpha1", "Etcd"),
        "etcds",
    );
    let strategies: Api<DynamicObject> = Api::all_with(tenant.fixture.client.clone(), &resource);
    let object = json!({
        "apiVersion": "strategy.backups.cozystack.io/v1alpha1", "kind": "Etcd", "metadata": { "name": strategy }, "spec": {},
    });
    let object: DynamicObject = serde_json::from_value(object).expect("a strategy");
    strategies
        .create(&PostParams::default(), &object)
        .await
        .expect("created");
    let of_strategy = |name: &str| {
        let spec = json!({
            "applicationRef": { "kind": ETCD, "name": "control" },
            "strategyRef": { "apiGroup": names::STRATEGY_GROUP, "kind": ETCD, "name": strategy },
        });
        (
            name.to_owned(),
            spec,
            json!({ "artifact": { "uri": tenant.uri(name), "sizeBytes": 1 << 20 } }),
        )
    };
    let (name, spec, status) = of_strategy("before");
    tenant.backup_of(&name, spec, status).await;
    tenant.until_used("1Mi", "2").await;
    let declare = async |text: &str| {
        let patch = Patch::Merge(json!({ "metadata": { "annotations": { names::CAPABILITIES: text } } }));
        strategies
            .patch(&strategy, &PatchParams::default(), &patch)
            .await
            .expect("patched");
    };
    declare(r#"{"deletesData":true}"#).await;
    let ctx = tenant.operator.ctx();
    let known = holdfast_quota::cache::views::StrategyRef {
        kind: holdfast_quota_core::StrategyKind {
            group: names::STRATEGY_GROUP.to_owned(),
            kind: ETCD.to_owned(),
        },
        name: strategy.clone(),
    };
    tenant
        .fixture
        .until("the annotation to take effect", async || {
            ctx.cache.effective(&known).capabilities.deletes_data
        })
        .await;
    let (name, spec, status) = of_strategy("after");
    tenant.backup_of(&name, spec, status).await;
    tenant.until_used("2Mi", "3").await;
    tenant.delete_backup("before").await;
    tenant.delete_backup("after").await;
    tenant
        .until_states(&[
            ("Retained RetainedByDriver", 2),
            ("PendingPurge DeletionRequested", 1),
        ])
        .await;
    // An invalid annotation is ignored.
    declare(r#"{"deletoin":true}"#).await;
    tenant
        .fixture
        .until("the annotation to be rejected", async || {
            ctx.cache.effective(&known).error.is_some()
        })
        .await;
    assert!(!ctx.cache.effective(&known).capabilities.deletes_data);
    strategies
        .delete(&strategy, &DeleteParams::default())
        .await
        .expect("deleted");
    assert_eq!(tenant.fixture.used("cap").await[SIZE], "2Mi");
    tenant.end().await;
}

/// Each distinct URI is one artifact.
#[tokio::test]
#[ignore = "needs control-plane"]
async fn shared_uri_is_charged_once_and_retained_after_last_backup() {
    let tenant = Tenant::new("shared").await;
    tenant.quota().await;
    let uri = format!("blobstore://host/{}", tenant.namespace());
    for name in ["one", "two", "three"] {
        tenant
            .backup(name, "FoundationDB", Some(&uri), Some(7 << 20))
            .await;
    }
    tenant.until_used("7Mi", "1").await;
    for name in ["one", "two"] {
        tenant.delete_backup(name).await;
    }
    tenant
        .fixture
        .until("one Backup to be left", async || {
            tenant
                .records()
                .await
                .iter()
                .any(|r| r.status.as_ref().is_some_and(|s| s.backup_count == 1))
        })
        .await;
    tenant.until_states(&[("Attributed ReferencedByBackup", 1)]).await;
    tenant.delete_backup("three").await;
    tenant.until_states(&[("Retained RetainedByDriver", 1)]).await;
    // Moving to another bucket leaves the old data charged.
    let moved = format!("blobstore://other/{}", tenant.namespace());
    tenant
        .backup("four", "FoundationDB", Some(&moved), Some(7 << 20))
        .await;
    tenant.until_used("14Mi", "2").await;
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn backup_blocked_by_finalizer_stays_attributed() {
    let tenant = Tenant::new("waits").await;
    tenant.quota().await;
    tenant.etcd("one", 1).await;
    tenant.until_used("1Mi", "1").await;
    let finalizers = async |list: serde_json::Value| {
        let patch = Patch::Merge(json!({ "metadata": { "finalizers": list } }));
        tenant
            .backups()
            .patch("one", &PatchParams::default(), &patch)
            .await
            .expect("patched");
    };
    finalizers(json!(["example.org/wait"])).await;
    tenant.delete_backup("one").await;
    tenant.etcd("mark", 1).await;
    tenant.until_used("2Mi", "2").await;
    tenant.until_states(&[("Attributed ReferencedByBackup", 2)]).await;
    finalizers(json!([])).await;
    tenant
        .until_states(&[
            ("Attributed ReferencedByBackup", 1),
            ("Retained RetainedByDriver", 1),
        ])
        .await;
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn run_record_is_replaced_by_backup_and_outlives_its_job() {
    let tenant = Tenant::new("runs").await;
    tenant.quota().await;
    tenant.job("nightly").await;
    tenant.until_states(&[("InFlight Admitted", 1)]).await;
    // Running backups are not part of the published usage.
    tenant.until_used("0", "0").await;
    tenant.etcd("nightly", 5).await;
    tenant
        .job_status(
            "nightly",
            json!({ "phase": "Succeeded", "backupRef": { "name": "nightly" } }),
        )
        .await;
    tenant.until_states(&[("Attributed ReferencedByBackup", 1)]).await;
    tenant.until_used("5Mi", "1").await;

    // A job deleted before it starts is dropped immediately.
    tenant.job("typo").await;
    tenant
        .until_states(&[("Attributed ReferencedByBackup", 1), ("InFlight Admitted", 1)])
        .await;
    tenant
        .jobs()
        .delete("typo", &DeleteParams::default())
        .await
        .expect("deleted");
    tenant.until_states(&[("Attributed ReferencedByBackup", 1)]).await;

    tenant.job("cut-short").await;
    tenant
        .job_status("cut-short", json!({ "phase": "Running" }))
        .await;
    tenant
        .until_states(&[("Attributed ReferencedByBackup", 1), ("InFlight Admitted", 1)])
        .await;
    tenant
        .jobs()
        .delete("cut-short", &DeleteParams::default())
        .await
        .expect("deleted");
    tenant
        .until_states(&[("Attributed ReferencedByBackup", 1), ("InFlight JobDeleted", 1)])
        .await;

    tenant.job("fails").await;
    tenant.job_status("fails", json!({ "phase": "Failed" })).await;
    tenant.job("succeeds-with-nothing").await;
    tenant
        .fixture
        .until("the run to be recorded", async || {
            tenant.states().await.get("InFlight Admitted") == Some(&1)
        })
        .await;
    tenant
        .job_status("succeeds-with-nothing", json!({ "phase": "Succeeded" }))
        .await;
    tenant
        .until_states(&[("Attributed ReferencedByBackup", 1), ("InFlight JobDeleted", 1)])
        .await;
    tenant.end().await;
}

/// Invariant 7 (`docs/design.md#invariants`): deleting an object never lowers usage.
#[tokio::test]
#[ignore = "needs control-plane"]
async fn externally_deleted_artifact_is_recreated() {
    let tenant = Tenant::new("stolen").await;
    tenant.quota().await;
    tenant.etcd("one", 6).await;
    tenant.until_used("6Mi", "1").await;
    tenant.delete_backup("one").await;
    tenant.until_states(&[("Retained RetainedByDriver", 1)]).await;
    let before = tenant.records().await.remove(0);
    let records: Api<holdfast_api::Artifact> = Api::all(tenant.fixture.client.clone());
    let name = before.metadata.name.clone().expect("a name");
    records
        .delete(&name, &DeleteParams::default())
        .await
        .expect("deleted");
    tenant
        .fixture
        .until("the Artifact to be recreated", async || {
            let now = records.get_opt(&name).await.expect("read");
            now.is_some_and(|now| now.metadata.uid != before.metadata.uid && now.status == before.status)
        })
        .await;
    assert_eq!(tenant.fixture.used("cap").await[SIZE], "6Mi");
    tenant.end().await;
}

/// Namespace deletion is not blocked.
#[tokio::test]
#[ignore = "needs control-plane"]
async fn records_outlive_namespace_and_are_inherited_on_recreation() {
    let tenant = Tenant::new("again").await;
    tenant.quota().await;
    tenant.etcd("one", 9).await;
    tenant.until_used("9Mi", "1").await;
    let namespaces: Api<Namespace> = Api::all(tenant.fixture.client.clone());
    namespaces
        .delete(tenant.namespace(), &DeleteParams::default())
        .await
        .expect("deleted");
    let stranded = format!(
        "cozystack_backup_quota_stranded_bytes{{namespace=\"{}\"}}",
        tenant.namespace()
    );
    tenant
        .fixture
        .until("the stranded-bytes metric", async || {
            tenant.operator.metric(&stranded) == Some(f64::from(9 << 20))
        })
        .await;
    tenant.until_states(&[("Retained RetainedByDriver", 1)]).await;
    let used = format!(
        "cozystack_backup_quota_used_bytes{{namespace=\"{}\"}}",
        tenant.namespace()
    );
    assert_eq!(
        tenant.operator.metric(&used),
        None,
        "the namespace's gauges are removed"
    );

    let again: Namespace =
        serde_json::from_value(json!({ "metadata": { "name": tenant.namespace() } })).expect("a Namespace");
    let uid = namespaces
        .create(&PostParams::default(), &again)
        .await
        .expect("created")
        .metadata
        .uid;
    tenant.quota().await;
    tenant.until_used("9Mi", "1").await;
    tenant
        .fixture
        .until("the record to get the new namespace UID", async || {
            let records = tenant.records().await;
            records
                .iter()
                .all(|r| r.status.as_ref().is_some_and(|s| s.namespace_uid == uid))
        })
        .await;
    assert_eq!(tenant.operator.metric(&stranded), None);
    tenant.end().await;
}
