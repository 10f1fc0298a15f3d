//! Tests that kube-controller-manager preserves the backup usage in ResourceQuota status across resyncs and
//! restarts.

use k8s_openapi::api::core::v1::ResourceQuota;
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
