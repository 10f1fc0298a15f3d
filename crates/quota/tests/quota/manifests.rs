//! Applies sample Cozystack manifests unchanged and checks their validation and the resulting backup usage.

use super::fixture::{COUNT, SIZE};
use super::operator::{Tenant, install_crd, permissive};
use holdfast_api::names;
use k8s_openapi::api::core::v1::{Namespace, ResourceQuota};
use kube::api::{Api, DeleteParams, DynamicObject, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, GroupVersionKind};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

fn documents() -> Vec<(String, Value)> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../api/tests/fixtures/cozystack");
    let mut files: Vec<_> = std::fs::read_dir(directory)
        .expect("the fixtures")
        .map(|entry| entry.expect("an entry").path())
        .collect();
    files.sort();
    let mut all = Vec::new();
    for file in files {
        let name = file.file_name().expect("a name").to_string_lossy().into_owned();
        let text = std::fs::read_to_string(&file).expect("read");
        for document in text.split("\n---\n") {
            all.push((name.clone(), serde_saphyr::from_str(document).expect("YAML")));
        }
    }
    all
}

fn plural(kind: &str) -> String {
    let known = holdfast_api::strategies::KINDS
        .iter()
        .find(|(known, _)| *known == kind);
    match (known, kind) {
        (Some((_, plural)), _) => (*plural).to_owned(),
        (None, "BackupClass") => "backupclasses".to_owned(),
        (None, "Postgres") => "postgreses".to_owned(),
        (None, kind) => format!("{}s", kind.to_lowercase()),
    }
}

fn api(tenant: &Tenant, value: &Value) -> Api<DynamicObject> {
    let version = value["apiVersion"].as_str().expect("a version");
    let (group, version) = version.split_once('/').unwrap_or(("", version));
    let kind = value["kind"].as_str().expect("a kind");
    let plural = plural(kind);
    let resource = ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(group, version, kind), &plural);
    match value["metadata"]["namespace"].as_str() {
        Some(namespace) => Api::namespaced_with(tenant.fixture.client.clone(), namespace, &resource),
        None => Api::all_with(tenant.fixture.client.clone(), &resource),
    }
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn cozystack_manifests_are_applied_and_counted() {
    let tenant = Tenant::new("manifests").await;
    let client = tenant.fixture.client.clone();
    let namespaces: Api<Namespace> = Api::all(client.clone());
    // The Cozystack tests share the root tenant, so this test does not delete it.
    let root = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "tenant-root" } });
    super::operator::apply(&client, "Namespace", "v1", "namespaces", root).await;
    let of_manifests = ["tenant-acme", "tenant-acme-dev", "tenant-beta"];
    for name in of_manifests {
        let namespace: Namespace =
            serde_json::from_value(json!({ "metadata": { "name": name } })).expect("a Namespace");
        namespaces
            .create(&PostParams::default(), &namespace)
            .await
            .expect("created");
    }
    for kind in ["Bucket", "MariaDB", "MongoDB", "Postgres", "Tenant"] {
        let plural = plural(kind);
        install_crd(
            &client,
            permissive("apps.cozystack.io", "v1alpha1", kind, &plural, "Namespaced"),
        )
        .await;
    }
    // A job that times out is charged only if its driver had started.
    let group = "etcd-operator.cozystack.io";
    let kind = "EtcdSnapshot";
    let runs = "etcdsnapshots";
    install_crd(&client, permissive(group, "v1alpha2", kind, runs, "Namespaced")).await;
    let version = format!("{group}/v1alpha2");
    let run = json!({ "apiVersion": version, "kind": kind, "metadata": {
        "name": "state-running", "namespace": "tenant-acme", "labels": { names::OWNED_BY_JOB: "state-running" },
    } });
    super::operator::apply(&client, kind, &version, runs, run).await;
    let mut applied = 0;
    let mut rejected = 0;
    let accepts_any_size = tenant.fixture.accepts_any_size().await;
    for (file, value) in documents() {
        if accepts_any_size && value["metadata"]["name"] == "bad-nine-pebi" {
            continue;
        }
        let object: DynamicObject = serde_json::from_value(value.clone()).expect("an object");
        let response = api(&tenant, &value).create(&PostParams::default(), &object).await;
        if file.starts_with("30-") {
            let Err(kube::Error::Api(status)) = response else {
                panic!("{file}: {} was not rejected", value["metadata"]["name"]);
            };
            assert_eq!(status.code, 422, "{file}: {}", status.message);
            rejected += 1;
            continue;
        }
        let created = response.unwrap_or_else(|error| panic!("{file}: {error}"));
        applied += 1;
        // Apply the status that Cozystack's controller would write.
        if value["kind"] == "BackupJob" && !value["status"].is_null() {
            let patch = Patch::Merge(json!({ "status": value["status"] }));
            let name = value["metadata"]["name"].as_str().expect("a name");
            let uid = created.metadata.uid.expect("a UID");
            let ctx = tenant.operator.ctx();
            // Wait until the run is recorded before finishing it.
            let recorded = async || ctx.ledger.read(|ledger| ledger.get(&uid).is_some());
            tenant.fixture.until("the run to be recorded", recorded).await;
            let jobs = api(&tenant, &value);
            jobs.patch_status(name, &PatchParams::default(), &patch)
                .await
                .expect("patched");
        }
    }
    println!("{applied} manifests applied, {rejected} rejected");
    assert_eq!(rejected, 5 - usize::from(accepts_any_size));

    let used = async |namespace: &str, name: &str| -> BTreeMap<String, String> {
        let quotas: Api<ResourceQuota> = Api::namespaced(client.clone(), namespace);
        let status = quotas.get(name).await.expect("read").status.unwrap_or_default();
        status
            .used
            .unwrap_or_default()
            .into_iter()
            .map(|(key, value)| (key, value.0))
            .collect()
    };
    // Two Etcd Backups (48 and 49 Mi), five of unknown size, and a succeeded and a timed-out job without one.
    tenant
        .fixture
        .until("tenant-acme to be counted", async || {
            let used = used("tenant-acme", "tenant-quota").await;
            used.get(SIZE).map(String::as_str) == Some("97Mi")
                && used.get(COUNT).map(String::as_str) == Some("9")
        })
        .await;
    tenant
        .fixture
        .until("tenant-acme-dev to be counted", async || {
            let used = used("tenant-acme-dev", "tenant-quota-allocated").await;
            used.get(SIZE).map(String::as_str) == Some("0")
                && used.get(COUNT).map(String::as_str) == Some("1")
        })
        .await;
    assert!(!used("tenant-beta", "besteffort-only").await.contains_key(SIZE));
    tenant
        .fixture
        .until(
            "usage under the alias that the tenant chart renders",
            async || {
                let used = used("tenant-beta", "tenant-quota").await;
                used.contains_key("limits.backups.cozystack.io/size")
            },
        )
        .await;
    let unreported = "cozystack_backup_quota_unreported_artifacts{namespace=\"tenant-acme\"}";
    tenant
        .fixture
        .until("seven artifacts of unknown size", async || {
            tenant.operator.metric(unreported) == Some(7.0)
        })
        .await;

    for name in of_manifests {
        namespaces
            .delete(name, &DeleteParams::default())
            .await
            .expect("deleted");
    }
    // Clean up the cluster-scoped objects.
    for (_, value) in documents() {
        if value["metadata"]["namespace"].is_null() && value["apiVersion"] != names::LEDGER_GROUP {
            let name = value["metadata"]["name"].as_str().expect("a name");
            let _ = api(&tenant, &value).delete(name, &DeleteParams::default()).await;
        }
    }
    tenant.end().await;
}
