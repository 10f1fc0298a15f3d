//! Tests enabling quota accounting on a cluster that already has Backups. The tokio clock is paused, so waiting for
//! the controllers is deterministic and takes no time.

use crate::fixture::Fixture;
use crate::quota::snapshots::install_crd;
use axum::http::{Method, StatusCode};
use holdfast_api::names;
use holdfast_quota::QuotaContext;
use holdfast_quota::admission::QuotaSource;
use holdfast_quota::settings::QuotaSettings;
use holdfast_quota_core::admission::LedgerState;
use holdfast_runtime::supervisor::Tasks;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Running quota controllers. Dropping them simulates a crash.
struct Operator {
    quota: Arc<QuotaContext>,
    _tasks: Tasks,
}

impl Operator {
    fn start(Fixture { ctx, .. }: &Fixture, import_threshold: usize) -> Self {
        let settings = QuotaSettings {
            streaming_lists: false,
            import_threshold,
            ..QuotaSettings::from(&ctx.settings)
        };
        let quota = QuotaContext::new(
            ctx.client.clone(),
            settings,
            ctx.clock.clone(),
            ctx.leadership.clone(),
            ctx.events.clone(),
            Arc::default(),
        );
        Self {
            _tasks: holdfast_quota::start(&quota, &CancellationToken::new()),
            quota,
        }
    }

    /// The bytes and count on which the admission webhook decides, once the controllers are idle.
    async fn used(&self) -> Option<(i64, i64)> {
        tokio::time::sleep(Duration::from_secs(20)).await;
        let state = self.quota.namespace_state("backup", &Default::default());
        let LedgerState::Current(usage) = state.ledger_state else {
            return None;
        };
        Some((usage.used_size(), usage.used_count()))
    }
}

fn backup_path(name: &str) -> String {
    format!(
        "/apis/{}/v1alpha1/namespaces/backup/backups/{name}",
        names::BACKUPS_GROUP
    )
}

fn create_backup(fixture: &Fixture, name: &str, bytes: i64) {
    let backup = json!({
        "metadata": { "name": name, "namespace": "backup" },
        "spec": {
            "applicationRef": { "kind": "Etcd", "name": "control" },
            "strategyRef": { "apiGroup": names::STRATEGY_GROUP, "kind": "Etcd", "name": "any" },
        },
        "status": { "artifact": { "uri": format!("s3://bucket/{name}"), "sizeBytes": bytes } },
    });
    fixture.server.put(&backup_path(name), backup);
}

/// A cluster with the Backups `a`, `b` and `c` of 1, 10 and 100 bytes.
fn cluster() -> Fixture {
    let fixture = Fixture::new(3);
    install_crd(&fixture, names::LEDGER_GROUP, "Artifact");
    install_crd(&fixture, names::BACKUPS_GROUP, "Backup");
    for (name, bytes) in [("a", 1), ("b", 10), ("c", 100)] {
        create_backup(&fixture, name, bytes);
    }
    fixture
}

fn reject_artifact_writes(fixture: &Fixture, reject: impl Fn(&Value) -> bool + Send + 'static) {
    fixture.server.on_write(move |write, _| {
        (write.path.contains("/artifacts") && reject(&write.body))
            .then_some(StatusCode::INTERNAL_SERVER_ERROR)
    });
}

/// The state and size of each Artifact that has a status, by key.
fn artifacts(fixture: &Fixture) -> Value {
    let all = fixture
        .server
        .under(&format!("/apis/{}/v1alpha1/artifacts", names::LEDGER_GROUP));
    let summary = |(_, artifact): &(String, Value)| {
        let key = artifact["spec"]["key"].as_str()?;
        let status = artifact.get("status")?;
        Some((key.to_owned(), json!([status["state"], status["sizeBytes"]])))
    };
    all.iter().filter_map(summary).collect()
}

fn event_reasons(fixture: &Fixture) -> Vec<Value> {
    let events = fixture.server.writes(&Method::POST, "/events");
    events.iter().map(|event| event.body["reason"].clone()).collect()
}

#[tokio::test(start_paused = true)]
async fn backup_deleted_before_its_artifact_is_written_stays_charged() {
    for failing in ["spec", "status"] {
        let fixture = cluster();
        reject_artifact_writes(&fixture, move |body| body[failing].is_object());
        let operator = Operator::start(&fixture, 1);
        assert_eq!(operator.used().await, Some((111, 3)), "{failing}");
        let metrics = operator.quota.metrics.runtime.text();
        assert!(
            metrics.contains(r#"used_bytes{namespace="backup"} 111"#),
            "{metrics}"
        );
        fixture.server.remove(&backup_path("b"));
        assert_eq!(operator.used().await, Some((111, 3)), "{failing}");
        assert_eq!(artifacts(&fixture), json!({}));

        reject_artifact_writes(&fixture, |_| false);
        tokio::time::sleep(Duration::from_secs(70)).await;
        let expected = json!({ "a": ["Attributed", 1], "b": ["Retained", 10], "c": ["Attributed", 100] });
        assert_eq!(artifacts(&fixture), expected, "{failing}");
        drop(operator);
        assert_eq!(Operator::start(&fixture, 1).used().await, Some((111, 3)));
        assert_eq!(event_reasons(&fixture), Vec::<Value>::new());
    }
}

#[tokio::test(start_paused = true)]
async fn crash_keeps_observed_deletions_and_warns_about_unobserved_ones() {
    let fixture = cluster();
    // Only the Artifact of a deleted Backup can be created.
    reject_artifact_writes(&fixture, |body| body["spec"]["recordedFor"].is_object());
    let operator = Operator::start(&fixture, 1);
    assert_eq!(operator.used().await, Some((111, 3)));
    fixture.server.remove(&backup_path("b"));
    assert_eq!(operator.used().await, Some((111, 3)));
    assert_eq!(artifacts(&fixture), json!({ "b": ["Retained", 10] }));

    drop(operator);
    fixture.server.remove(&backup_path("a"));
    assert_eq!(Operator::start(&fixture, 1).used().await, Some((110, 2)));
    assert_eq!(event_reasons(&fixture), ["LedgerIncomplete"]);
}

#[tokio::test(start_paused = true)]
async fn small_first_starts_and_restarts_write_artifacts_first() {
    let fixture = cluster();
    reject_artifact_writes(&fixture, |_| true);
    assert_eq!(Operator::start(&fixture, 4).used().await, None);
    reject_artifact_writes(&fixture, |_| false);
    assert_eq!(Operator::start(&fixture, 4).used().await, Some((111, 3)));

    create_backup(&fixture, "d", 1000);
    reject_artifact_writes(&fixture, |_| true);
    assert_eq!(Operator::start(&fixture, 1).used().await, None);
}
