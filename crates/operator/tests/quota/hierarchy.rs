//! Tests that backup usage is shared within a tenant hierarchy, using Cozystack's real tenant quota
//! controller.
//!
//! Skipped unless `HOLDFAST_E2E_TENANT_QUOTA_CONTROLLER` is a command that runs that controller in the
//! foreground against `$KUBECONFIG`.

use super::fixture::SIZE;
use super::operator::{ETCD, Tenant};
use holdfast_api::backups::Backup;
use holdfast_api::names;
use k8s_openapi::api::core::v1::{Namespace, ResourceQuota};
use kube::api::{Api, DeleteParams, PostParams};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const CONTROLLER: &str = "HOLDFAST_E2E_TENANT_QUOTA_CONTROLLER";
/// The tenant's declared quota, and the share that Cozystack allocates to each namespace of the pool.
const BUDGET: &str = "tenant-quota";
const ALLOCATED: &str = "tenant-quota-allocated";
/// The resync period of Cozystack's controller.
const RESYNC: Duration = Duration::from_secs(60);

async fn create<K>(api: &Api<K>, object: Value)
where
    K: Clone + serde::Serialize + serde::de::DeserializeOwned + std::fmt::Debug,
{
    let object: K = serde_json::from_value(object).expect("an object");
    api.create(&PostParams::default(), &object)
        .await
        .expect("created");
}

/// The size key's values in `spec.hard` and `status.used`.
async fn size(quotas: &Api<ResourceQuota>, name: &str) -> (Option<String>, Option<String>) {
    let Some(quota) = quotas.get_opt(name).await.expect("read") else {
        return (None, None);
    };
    let hard = quota.spec.and_then(|spec| spec.hard).unwrap_or_default();
    let used = quota.status.and_then(|status| status.used).unwrap_or_default();
    let size_in = |all: std::collections::BTreeMap<
        String,
        k8s_openapi::apimachinery::pkg::api::resource::Quantity,
    >| { all.get(SIZE).map(|quantity| quantity.0.clone()) };
    (size_in(hard), size_in(used))
}

/// Case real 28.
#[tokio::test]
async fn child_usage_reduces_parent_allocation_within_a_minute() {
    let Ok(command) = std::env::var(CONTROLLER) else {
        println!("skipped: no Cozystack tenant quota controller ({CONTROLLER} is not set)");
        return;
    };
    let Some(tenant) = Tenant::new("tree").await else {
        return;
    };
    let kubeconfig = std::env::var("HOLDFAST_E2E_CONTROL_PLANE").expect("checked");
    let mut controller = tokio::process::Command::new("sh")
        .args(["-c", &format!("exec {command}")])
        .env("KUBECONFIG", kubeconfig)
        .kill_on_drop(true)
        .spawn()
        .expect("a shell");
    let client = &tenant.fixture.client;
    let namespaces: Api<Namespace> = Api::all(client.clone());
    let parent = format!("tenant-{}", tenant.namespace().replace('-', ""));
    let child = format!("{parent}-dev");
    for name in [&parent, &child] {
        create(&namespaces, json!({ "metadata": { "name": name } })).await;
    }
    let parent_quotas: Api<ResourceQuota> = Api::namespaced(client.clone(), &parent);
    let child_quotas: Api<ResourceQuota> = Api::namespaced(client.clone(), &child);
    let budget = json!({ "metadata": { "name": BUDGET }, "spec": { "hard": { SIZE: "10Gi" } } });
    create(&parent_quotas, budget).await;
    tenant
        .fixture
        .until("the controller to allocate the quota", async || {
            assert_eq!(controller.try_wait().expect("asked"), None, "{command} ended");
            let whole = Some("10Gi".to_owned());
            size(&parent_quotas, ALLOCATED).await.0 == whole
                && size(&child_quotas, ALLOCATED).await.0 == whole
        })
        .await;

    let backups: Api<Backup> = Api::namespaced(client.clone(), &child);
    let backup = json!({
        "metadata": { "name": "nightly" },
        "spec": {
            "applicationRef": { "apiGroup": "apps.cozystack.io", "kind": ETCD, "name": "control" },
            "strategyRef": { "apiGroup": names::STRATEGY_GROUP, "kind": ETCD, "name": "any" },
            "takenAt": "2026-08-22T00:00:09Z",
        },
        "status": { "phase": "Ready", "artifact": { "uri": format!("s3://b/{child}/one"), "sizeBytes": 4_i64 << 30 } },
    });
    create(&backups, backup).await;
    tenant
        .fixture
        .until("the child's usage", async || {
            size(&child_quotas, ALLOCATED).await.1.as_deref() == Some("4Gi")
        })
        .await;
    let published = Instant::now();
    tenant
        .fixture
        .until("the parent's allocation to shrink", async || {
            size(&parent_quotas, ALLOCATED).await.0.as_deref() == Some("6Gi")
        })
        .await;
    let after = published.elapsed();
    assert!(after <= RESYNC, "it took {after:?}");
    println!(
        "the parent's allocation shrank after {:.1} s",
        after.as_secs_f64()
    );
    for name in [&child, &parent] {
        namespaces
            .delete(name, &DeleteParams::default())
            .await
            .expect("deleted");
    }
    controller.kill().await.expect("ended");
    tenant.end().await;
}
