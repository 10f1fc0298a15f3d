//! Tests that missing or exceeded backup usage in a ResourceQuota never blocks Pods or other objects.

use serde_json::json;

use super::fixture::{CONTROLLER_MANAGER, COUNT, Fixture, SIZE, rejection};

/// Invariant 10 (`docs/design.md#invariants`).
#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn unpublished_backup_usage_blocks_no_pod() {
    let fixture = Fixture::new("lags").await;
    fixture.quota("cap", json!({ "pods": "5", SIZE: "1Gi" })).await;
    fixture.until_used("cap", &[("pods", "0")]).await;
    fixture.pod("one").await.expect("admitted");
    fixture.end().await;
}

/// Invariant 10 (`docs/design.md#invariants`).
/// Only Holdfast's webhook enforces backup limits.
#[tokio::test]
#[ignore = "needs control-plane"]
async fn exceeded_backup_limit_blocks_no_other_object() {
    let fixture = Fixture::new("over").await;
    fixture
        .quota(
            "cap",
            json!({ "pods": "5", "configmaps": "100", SIZE: "1Gi", COUNT: "1" }),
        )
        .await;
    fixture
        .publish("cap", json!({ SIZE: "9Gi", COUNT: "7" }))
        .await
        .expect("published");
    fixture.pod("one").await.expect("admitted");
    fixture.config_map("one").await.expect("admitted");
    assert_eq!(fixture.used("cap").await[SIZE], "9Gi");
    fixture.end().await;
}

/// Kubernetes treats a key with the `requests.` prefix as a Pod resource.
#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn requests_prefix_blocks_pods_and_loses_usage() {
    let fixture = Fixture::new("requests").await;
    let _guard = fixture.controller_manager().await;
    let wrong = format!("requests.{SIZE}");
    fixture
        .quota("cap", json!({ wrong.as_str(): "10Gi", "configmaps": "100" }))
        .await;
    fixture
        .publish("cap", json!({ wrong.as_str(): "3Gi" }))
        .await
        .expect("stored");
    fixture.resync("cap").await;
    assert_eq!(
        fixture.used("cap").await[&wrong],
        "0",
        "the controller manager recomputes this key"
    );

    // Recreate the state before the first sync.
    fixture.program("pause", CONTROLLER_MANAGER).await;
    fixture
        .merge_status("cap", json!({ "used": { wrong.as_str(): null } }))
        .await;
    let mut response = fixture.pod("one").await;
    for attempt in 0..600 {
        // Quota admission reads a cache that may lag.
        if response.is_err() {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        response = fixture.pod(&format!("one-{attempt}")).await;
    }
    fixture.program("resume", CONTROLLER_MANAGER).await;
    let (code, message) = rejection(response);
    assert_eq!(code, 403, "{message}");
    assert!(message.contains("status unknown for quota: cap"), "{message}");
    assert!(message.contains(&wrong), "{message}");
    fixture.end().await;
}

/// The same scenario with the plain key.
#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn plain_key_blocks_no_pod_before_first_publish() {
    let fixture = Fixture::new("plain").await;
    let _guard = fixture.controller_manager().await;
    fixture.quota("cap", json!({ SIZE: "10Gi", "pods": "50" })).await;
    fixture.until_used("cap", &[("pods", "0")]).await;
    fixture.program("pause", CONTROLLER_MANAGER).await;
    let mut decisions = Vec::new();
    for attempt in 0..10 {
        decisions.push(fixture.pod(&format!("pod-{attempt}")).await.map(drop));
    }
    fixture.program("resume", CONTROLLER_MANAGER).await;
    for response in decisions {
        response.expect("admitted");
    }
    fixture.end().await;
}
