//! Tests that kube-controller-manager preserves the backup usage in ResourceQuota status across resyncs and
//! restarts.

use k8s_openapi::api::core::v1::ResourceQuota;
use kube::api::DeleteParams;
use serde_json::json;

use super::fixture::{CONTROLLER_MANAGER, COUNT, Fixture, MANAGER, SIZE};

/// The field managers that own the size key in `status.used`.
fn owners(quota: &ResourceQuota) -> Vec<String> {
    let key = format!("f:{SIZE}");
    quota
        .metadata
        .managed_fields
        .iter()
        .flatten()
        .filter(|entry| {
            entry
                .fields_v1
                .as_ref()
                .is_some_and(|fields| fields.0["f:status"]["f:used"].get(&key).is_some())
        })
        .filter_map(|entry| entry.manager.clone())
        .collect()
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn published_usage_and_its_ownership_survive_resyncs() {
    let fixture = Fixture::new("resync").await;
    fixture
        .quota("cap", json!({ SIZE: "10Gi", "configmaps": "100" }))
        .await;
    assert!(
        !fixture.used("cap").await.contains_key(SIZE),
        "a new quota has no backup usage"
    );
    fixture
        .publish("cap", json!({ SIZE: "3Gi" }))
        .await
        .expect("published");
    for _ in 0..3 {
        fixture.resync("cap").await;
        assert_eq!(
            fixture.used("cap").await.get(SIZE).map(String::as_str),
            Some("3Gi")
        );
    }
    let quota = fixture.quotas().get("cap").await.expect("read");
    assert_eq!(owners(&quota), [MANAGER]);
    fixture.end().await;
}

#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn usage_survives_pod_admission_and_resync() {
    let fixture = Fixture::new("pods").await;
    fixture
        .quota("cap", json!({ SIZE: "10Gi", "configmaps": "100", "pods": "10" }))
        .await;
    fixture
        .publish("cap", json!({ SIZE: "3Gi" }))
        .await
        .expect("published");
    // A resync that overlaps a create resets the Pod count until the next resync.
    let until_pods = async |count: &str| {
        fixture
            .until("the Pods to be counted", async || {
                let used = fixture.used("cap").await;
                assert_eq!(used[SIZE], "3Gi");
                used["pods"] == count
            })
            .await;
    };
    fixture.pod("one").await.expect("admitted");
    fixture.pod("two").await.expect("admitted");
    fixture.resync("cap").await;
    until_pods("2").await;
    fixture.pod("three").await.expect("admitted");
    until_pods("3").await;
    fixture.end().await;
}

#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn removed_key_loses_usage_until_published_again() {
    let fixture = Fixture::new("key").await;
    fixture
        .quota("cap", json!({ SIZE: "10Gi", COUNT: "5", "configmaps": "100" }))
        .await;
    fixture
        .publish("cap", json!({ SIZE: "3Gi", COUNT: "2" }))
        .await
        .expect("published");
    fixture.merge_hard("cap", json!({ SIZE: null })).await;
    fixture
        .until("the key to be removed from status.used", async || {
            !fixture.used("cap").await.contains_key(SIZE)
        })
        .await;
    assert_eq!(fixture.used("cap").await[COUNT], "2");
    // Each resync removes usage without a limit, so Holdfast publishes only the keys in `spec.hard`.
    fixture
        .publish("cap", json!({ SIZE: "3Gi", COUNT: "2" }))
        .await
        .expect("published");
    fixture.resync("cap").await;
    assert!(!fixture.used("cap").await.contains_key(SIZE));

    fixture.merge_hard("cap", json!({ SIZE: "10Gi" })).await;
    fixture.resync("cap").await;
    assert!(
        !fixture.used("cap").await.contains_key(SIZE),
        "usage has not been published again"
    );
    fixture
        .publish("cap", json!({ SIZE: "4Gi", COUNT: "2" }))
        .await
        .expect("published");
    fixture.resync("cap").await;
    assert_eq!(fixture.used("cap").await[SIZE], "4Gi");
    fixture.end().await;
}

/// A ResourceQuota that is deleted and created again has no `status.used`, so a ResourceQuota cannot store the ledger.
#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn recreated_quota_loses_usage() {
    let fixture = Fixture::new("anew").await;
    let hard = json!({ SIZE: "10Gi" });
    fixture.quota("cap", hard.clone()).await;
    fixture
        .publish("cap", json!({ SIZE: "3Gi" }))
        .await
        .expect("published");
    fixture
        .quotas()
        .delete("cap", &DeleteParams::default())
        .await
        .expect("deleted");
    fixture.quota("cap", hard).await;
    assert!(!fixture.used("cap").await.contains_key(SIZE));
    fixture.end().await;
}

#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn scoped_quota_accepts_key_and_has_no_usage() {
    let fixture = Fixture::new("scoped").await;
    let spec = json!({ "hard": { SIZE: "1Gi", "pods": "5" }, "scopes": ["BestEffort"] });
    fixture.try_quota("scoped", spec).await.expect("created");
    fixture.until_used("scoped", &[("pods", "0")]).await;
    fixture.end().await;
}

#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn usage_survives_controller_manager_restart() {
    let fixture = Fixture::new("restart").await;
    let _guard = fixture.controller_manager().await;
    fixture
        .quota("cap", json!({ SIZE: "10Gi", "configmaps": "100" }))
        .await;
    fixture
        .publish("cap", json!({ SIZE: "3Gi" }))
        .await
        .expect("published");
    fixture.program("restart", CONTROLLER_MANAGER).await;
    // The restarted process recomputes every quota from a fresh list.
    fixture.resync("cap").await;
    fixture.resync("cap").await;
    assert_eq!(fixture.used("cap").await[SIZE], "3Gi");
    fixture.end().await;
}

#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn quota_with_only_backup_keys_is_not_rewritten() {
    let fixture = Fixture::new("quiet").await;
    fixture.quota("cap", json!({ SIZE: "10Gi", COUNT: "5" })).await;
    // All quotas resync together, so a second quota shows when a resync has happened.
    fixture.quota("clock", json!({ "configmaps": "100" })).await;
    fixture.resync("clock").await;
    let before = fixture
        .quotas()
        .get("cap")
        .await
        .expect("read")
        .metadata
        .resource_version;
    for _ in 0..2 {
        fixture.resync("clock").await;
    }
    let after = fixture
        .quotas()
        .get("cap")
        .await
        .expect("read")
        .metadata
        .resource_version;
    assert_eq!(before, after, "the controller manager rewrote an unchanged quota");
    fixture.end().await;
}

/// Only `spec.hard` changes immediately.
#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn status_hard_lags_while_controller_manager_is_paused() {
    let fixture = Fixture::new("raised").await;
    let _guard = fixture.controller_manager().await;
    fixture.quota("cap", json!({ SIZE: "1Gi" })).await;
    fixture
        .publish("cap", json!({ SIZE: "1Gi" }))
        .await
        .expect("published");
    fixture.program("pause", CONTROLLER_MANAGER).await;
    fixture.merge_hard("cap", json!({ SIZE: "2Gi" })).await;
    fixture
        .publish("cap", json!({ SIZE: "1536Mi" }))
        .await
        .expect("publishing needs no controller manager");
    let quota = fixture.quotas().get("cap").await.expect("read");
    let hard = |map: Option<std::collections::BTreeMap<String, _>>| {
        map.and_then(|map| map.get(SIZE).cloned())
            .map(|q: k8s_openapi::apimachinery::pkg::api::resource::Quantity| q.0)
    };
    let spec = quota.spec.expect("a spec");
    let status = quota.status.expect("a status");
    fixture.program("resume", CONTROLLER_MANAGER).await;
    assert_eq!(hard(spec.hard).as_deref(), Some("2Gi"));
    assert_eq!(hard(status.hard).as_deref(), Some("1Gi"));
    assert_eq!(status.used.expect("used")[SIZE].0, "1536Mi");
    fixture.end().await;
}

/// Cozystack's tenant chart renders each backup limit with both `limits.` and `requests.`.
#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn usage_under_limits_aliases_survives_resyncs_and_blocks_no_pod() {
    let fixture = Fixture::new("aliases").await;
    let mut hard = json!({ "configmaps": "100", "pods": "10" });
    for prefix in ["limits", "requests"] {
        hard[format!("{prefix}.{SIZE}")] = json!("1Gi");
        hard[format!("{prefix}.{COUNT}")] = json!("1");
    }
    fixture.quota("cap", hard).await;
    let size = format!("limits.{SIZE}");
    let count = format!("limits.{COUNT}");
    let over_limit = json!({ size.as_str(): "3Gi", count.as_str(): "7" });
    fixture.publish("cap", over_limit).await.expect("published");
    for round in 0..3 {
        fixture.resync("cap").await;
        fixture.pod(&format!("pod-{round}")).await.expect("admitted");
        let used = fixture.used("cap").await;
        assert_eq!((used[&size].as_str(), used[&count].as_str()), ("3Gi", "7"));
    }
    fixture.end().await;
}
