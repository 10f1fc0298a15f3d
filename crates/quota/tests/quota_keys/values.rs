//! Tests which values the API server accepts for the backup keys of a ResourceQuota.

use serde_json::json;

use super::fixture::{COUNT, Fixture, SIZE, rejection};

#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn limits_must_be_non_negative_integers() {
    let fixture = Fixture::new("values").await;
    let quota = async |name: &str, key: &str, value: &str| {
        fixture.try_quota(name, json!({ "hard": { key: value } })).await
    };
    for (name, key, value) in [
        ("a", SIZE, "10Gi"),
        ("b", SIZE, "1.5Gi"),
        ("c", SIZE, "500M"),
        ("d", SIZE, "0"),
        ("e", SIZE, "1e9"),
        ("f", SIZE, "8Pi"),
        ("g", COUNT, "2.0"),
    ] {
        if let Err(error) = quota(name, key, value).await {
            panic!("{value} was rejected: {error}");
        }
    }
    for value in ["0.1Gi", "1500m", "-1Gi", "3.5"] {
        let (code, message) = rejection(quota("refused", SIZE, value).await);
        assert_eq!(code, 422, "{value}: {message}");
    }
    for (name, value) in [("h", "9Pi"), ("i", "1Ei")] {
        let response = quota(name, SIZE, value).await;
        if fixture.accepts_any_size().await {
            response.expect(value);
        } else {
            assert_eq!(rejection(response).0, 422, "{value}");
        }
    }
    assert_eq!(rejection(quota("refused", COUNT, "2.5").await).0, 422);
    let two = fixture
        .quotas()
        .get("g")
        .await
        .expect("read")
        .spec
        .and_then(|spec| spec.hard);
    assert_eq!(two.expect("hard")[COUNT].0, "2", "2.0 is stored as 2");
    fixture.end().await;
}

/// This is why Holdfast clamps the published usage.
#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn oversized_usage_rejects_whole_status_write() {
    let fixture = Fixture::new("clamp").await;
    fixture.quota("cap", json!({ SIZE: "8Pi", COUNT: "9" })).await;
    let response = fixture.publish("cap", json!({ SIZE: "9Pi", COUNT: "1" })).await;
    if fixture.accepts_any_size().await {
        response.expect("stored");
    } else {
        let (code, message) = rejection(response);
        assert_eq!(code, 422, "{message}");
        assert!(
            !fixture.used("cap").await.contains_key(COUNT),
            "the other key is not written either"
        );
    }
    fixture
        .publish("cap", json!({ SIZE: "8Pi", COUNT: "1" }))
        .await
        .expect("stored");
    let used = fixture.used("cap").await;
    assert_eq!((used[SIZE].as_str(), used[COUNT].as_str()), ("8Pi", "1"));
    fixture.end().await;
}
