//! Tests concurrent writers of ResourceQuota status, and the conflicts that publishing usage causes for other
//! clients.

use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use k8s_openapi::api::core::v1::{ResourceQuota, Secret};
use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::api::{Api, Patch, PatchParams, PostParams};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::fixture::{COUNT, Fixture, SIZE, rejection};

#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn stale_put_conflicts_and_apply_keeps_other_writers_keys() {
    let fixture = Fixture::new("writers").await;
    fixture
        .quota("cap", json!({ SIZE: "10Gi", COUNT: "5", "configmaps": "100" }))
        .await;
    let mut stale = fixture.quotas().get("cap").await.expect("read");
    fixture
        .publish("cap", json!({ SIZE: "3Gi" }))
        .await
        .expect("published");
    let second = PatchParams::apply("another-accountant");
    fixture
        .apply(&second, "cap", json!({ COUNT: "4" }))
        .await
        .expect("applied");
    let used = stale.status.get_or_insert_default().used.get_or_insert_default();
    used.insert(SIZE.to_owned(), Quantity("9Gi".to_owned()));
    let response = fixture
        .quotas()
        .replace_status("cap", &PostParams::default(), &stale)
        .await;
    assert_eq!(rejection(response).0, 409);

    fixture
        .publish("cap", json!({ SIZE: "4Gi" }))
        .await
        .expect("published");
    fixture.config_map("one").await.expect("admitted");
    fixture.resync("cap").await;
    let used = fixture.used("cap").await;
    assert_eq!((used[SIZE].as_str(), used[COUNT].as_str()), ("4Gi", "4"));
    fixture.end().await;
}

#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn breakdown_annotation_needs_only_status_permission() {
    let fixture = Fixture::new("annotation").await;
    fixture.quota("cap", json!({ SIZE: "10Gi" })).await;
    let user = "holdfast-test-publisher";
    let role = json!({
        "metadata": { "name": "publisher" },
        "rules": [{ "apiGroups": [""], "resources": ["resourcequotas/status"], "verbs": ["patch"] }],
    });
    let binding = json!({
        "metadata": { "name": "publisher" },
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "publisher" },
        "subjects": [{ "apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": user }],
    });
    let role: Role = serde_json::from_value(role).expect("a Role");
    fixture
        .api()
        .create(&PostParams::default(), &role)
        .await
        .expect("created");
    let binding: RoleBinding = serde_json::from_value(binding).expect("a RoleBinding");
    fixture
        .api()
        .create(&PostParams::default(), &binding)
        .await
        .expect("created");
    let quotas: Api<ResourceQuota> = Api::namespaced(fixture.as_user(user).await, &fixture.namespace);
    let patch = Patch::Merge(json!({
        "metadata": { "annotations": { "ledger.backups.cozystack.io/breakdown": "{}" } },
    }));
    fixture
        .until("RBAC to propagate", async || {
            quotas
                .patch_status("cap", &PatchParams::default(), &patch)
                .await
                .is_ok()
        })
        .await;
    let quota = fixture.quotas().get("cap").await.expect("read");
    let annotations = quota.metadata.annotations.expect("annotations");
    assert_eq!(annotations["ledger.backups.cozystack.io/breakdown"], "{}");
    let hard = Patch::Merge(json!({ "spec": { "hard": { SIZE: "99Gi" } } }));
    let response = quotas.patch("cap", &PatchParams::default(), &hard).await;
    assert_eq!(rejection(response).0, 403);
    // The status subresource ignores spec changes.
    quotas
        .patch_status("cap", &PatchParams::default(), &hard)
        .await
        .expect("stored");
    let spec = fixture
        .quotas()
        .get("cap")
        .await
        .expect("read")
        .spec
        .expect("a spec");
    assert_eq!(spec.hard.expect("hard")[SIZE].0, "10Gi");
    fixture.end().await;
}

/// Publishes usage until cancelled and returns the number of writes.
async fn keep_writing(fixture: &Fixture, pause: Duration, end: &CancellationToken) -> u64 {
    let mut written = 0;
    while !end.is_cancelled() {
        written += 1;
        let value = format!("{written}Mi");
        fixture
            .publish("cap", json!({ SIZE: value }))
            .await
            .expect("published");
        tokio::time::sleep(pause).await;
    }
    written
}

/// Creates 600 Secrets from 50 clients and returns the number of 409 responses.
async fn conflicts(fixture: &Fixture, prefix: &str) -> usize {
    let secrets: Api<Secret> = fixture.api();
    let clients: FuturesUnordered<_> = (0..50)
        .map(|client| {
            let secrets = secrets.clone();
            async move {
                let mut conflicts = 0;
                for turn in 0..12 {
                    let name = format!("{prefix}-{client}-{turn}");
                    let secret = json!({ "metadata": { "name": name } });
                    let secret: Secret = serde_json::from_value(secret).expect("a Secret");
                    match secrets.create(&PostParams::default(), &secret).await {
                        Ok(_) => {}
                        Err(kube::Error::Api(status)) if status.code == 409 => conflicts += 1,
                        Err(error) => panic!("{error}"),
                    }
                }
                conflicts
            }
        })
        .collect();
    clients.fold(0, async |sum, count| sum + count).await
}

/// Holdfast's maximum rate of one write per second causes no conflicts. The result for an
/// unthrottled writer is printed for comparison.
#[tokio::test]
#[ignore = "needs control-plane"]
async fn one_write_per_second_causes_no_conflicts_for_fifty_clients() {
    let fixture = Fixture::new("busy").await;
    fixture
        .quota("cap", json!({ SIZE: "10Gi", "secrets": "100000" }))
        .await;
    fixture
        .until("secrets to be counted", async || {
            fixture.used("cap").await.contains_key("secrets")
        })
        .await;
    for (rate, prefix, pause) in [
        ("one write per second", "calm", Duration::from_secs(1)),
        ("unthrottled", "rash", Duration::ZERO),
    ] {
        let end = CancellationToken::new();
        let started = Instant::now();
        let work = async {
            let conflicts = conflicts(&fixture, prefix).await;
            end.cancel();
            conflicts
        };
        let (conflicts, written) = tokio::join!(work, keep_writing(&fixture, pause, &end));
        println!(
            "{rate}: {written} status writes during 600 creates by 50 clients in {:.1} s: {conflicts} \
             conflicts",
            started.elapsed().as_secs_f64()
        );
        if prefix == "calm" {
            assert_eq!(conflicts, 0, "unrelated creates failed with 409");
        }
    }
    fixture.end().await;
}

#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn publishing_in_deleted_namespace_fails_permanently() {
    let fixture = Fixture::new("goes").await;
    fixture.quota("cap", json!({ SIZE: "10Gi" })).await;
    let namespaces: Api<k8s_openapi::api::core::v1::Namespace> = Api::all(fixture.client.clone());
    namespaces
        .delete(&fixture.namespace, &Default::default())
        .await
        .expect("deleted");
    let mut last = None;
    fixture
        .until("the quota to be gone", async || {
            match fixture.publish("cap", json!({ SIZE: "1Gi" })).await {
                Ok(_) => false,
                Err(kube::Error::Api(status)) => {
                    last = Some(status.code);
                    true
                }
                Err(error) => panic!("{error}"),
            }
        })
        .await;
    assert!(matches!(last, Some(403 | 404)), "{last:?}");
}
