//! Runs the built `kubectl holdfast quota` commands against a real API server as users with different RBAC
//! roles.
//!
//! No operator runs; the tests create Artifacts and quota status directly.

mod fixture;

use fixture::{Access, Fixture};
use holdfast_api::ledger::ArtifactState;
use holdfast_api::{Artifact, names};
use kube::Api;
use serde_json::{Value, json};

const MI: i64 = 1 << 20;

/// The only namespace in a report.
fn only(report: &Value) -> &Value {
    let all = report["namespaces"].as_array().expect("a list");
    assert_eq!(all.len(), 1, "{report}");
    &all[0]
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn accountant_sees_artifacts_and_tenant_sees_published_usage() {
    let fixture = Fixture::new("reported").await;
    let attributed = fixture.record("kept", 3 * MI, false).await;
    let retained = fixture.record("left", 2 * MI, true).await;
    fixture
        .quota("10Gi", "5Mi", r#"{"attributed":3145728,"retained":2097152}"#)
        .await;

    let report = fixture.user(Access::Accountant).await.json(&["quota"]);
    let namespace = only(&report);
    for (field, value) in [
        ("namespace", json!(fixture.namespace)),
        ("exists", json!(true)),
        ("source", json!("ledger")),
        ("usedBytes", json!(5 * MI)),
        ("usedCount", json!(2)),
        ("hardBytes", json!(10_i64 << 30)),
        ("attributed", json!(3 * MI)),
        ("retained", json!(2 * MI)),
        ("inFlight", json!(0)),
        ("warnings", json!([])),
    ] {
        assert_eq!(namespace[field], value, "{field} of {namespace:#}");
    }
    let keys = &namespace["quotas"][0]["keys"][0];
    assert_eq!(
        *keys,
        json!({ "key": names::QUOTA_SIZE, "used": "5Mi", "hard": "10Gi" })
    );
    let largest: Vec<(&str, &str)> = namespace["largest"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|item| {
            (
                item["name"].as_str().unwrap_or_default(),
                item["state"].as_str().unwrap_or_default(),
            )
        })
        .collect();
    assert_eq!(
        largest,
        [
            (attributed.as_str(), "Attributed"),
            (retained.as_str(), "Retained")
        ]
    );
    assert_eq!(report["notes"], json!([]));

    let tenant = fixture.user(Access::Tenant).await;
    assert_eq!(tenant.json(&["quota", "-l", "team"])["namespaces"], json!([]));
    assert_eq!(
        only(&tenant.json(&["quota", "-l", "!team"]))["namespace"],
        json!(fixture.namespace)
    );
    let report = tenant.json(&["quota"]);
    let namespace = only(&report);
    for (field, value) in [
        ("source", json!("breakdown")),
        ("usedBytes", json!(5 * MI)),
        ("attributed", json!(3 * MI)),
        ("retained", json!(2 * MI)),
        ("largest", json!([])),
    ] {
        assert_eq!(namespace[field], value, "{field} of {namespace:#}");
    }
    assert_eq!(report["notes"], json!([]));

    let rejected = fixture.user(Access::None).await.run(&["quota", "-o", "json"]);
    assert_eq!(
        (rejected.code, rejected.out.as_str()),
        (3, ""),
        "{}",
        rejected.error
    );
    let missing = format!(
        "you may not list resourcequotas in namespace {}",
        fixture.namespace
    );
    assert!(rejected.error.contains(&missing), "{}", rejected.error);
    fixture.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn capabilities_show_origin_and_note_missing_permissions() {
    let fixture = Fixture::new("capabilities").await;
    let declared = fixture
        .strategy("declared", Some(r#"{"deletesData":true}"#))
        .await;
    let plain = fixture.strategy("plain", None).await;
    let wrong = fixture.strategy("wrong", Some(r#"{"deletoin":true}"#)).await;
    let found = fixture
        .user(Access::Accountant)
        .await
        .json(&["quota", "capabilities"]);
    let find = |name: &str| -> Value {
        let all = found["strategies"].as_array().expect("a list");
        let strategy = all
            .iter()
            .find(|strategy| strategy["kind"] == "Etcd" && strategy["name"] == name);
        strategy
            .cloned()
            .unwrap_or_else(|| panic!("{name} is not in {found:#}"))
    };
    for (name, deletion, from) in [
        (&declared, true, "annotation"),
        (&plain, false, "builtIn"),
        (&wrong, false, "builtIn"),
    ] {
        let report = find(name);
        assert_eq!(
            (&report["deletesData"], &report["source"]),
            (&json!(deletion), &json!(from)),
            "{report:#}"
        );
    }
    let error = find(&wrong)["error"].as_str().unwrap_or_default().to_owned();
    assert!(error.contains("deletoin"), "{error}");
    assert!(find(&declared)["error"].is_null());

    // Built-in capabilities need no permission; annotations do.
    let found = fixture.user(Access::None).await.json(&["quota", "capabilities"]);
    let notes = found["notes"].to_string();
    assert!(
        notes.contains("no permission to list etcds.strategy.backups.cozystack.io"),
        "{notes}"
    );
    assert!(!found.to_string().contains(&declared), "{found:#}");
    fixture.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn write_off_requires_verb_and_confirmation_and_is_idempotent() {
    let fixture = Fixture::new("write-off").await;
    let attributed = fixture.record("kept", 3 * MI, false).await;
    let retained = fixture.record("left", 2 * MI, true).await;
    let records: Api<Artifact> = Api::all(fixture.client.clone());
    let state = async || {
        let record = records.get(&retained).await.expect("there");
        record.status.expect("a status")
    };

    // This user can patch the status but lacks the `write-off` verb.
    let command = ["quota", "write-off", retained.as_str(), "--yes", "-o", "json"];
    let rejected = fixture.user(Access::Patcher).await.run(&command);
    assert_eq!(
        (rejected.code, rejected.out.as_str()),
        (3, ""),
        "{}",
        rejected.error
    );
    let missing = format!("you lack the verb write-off on artifacts.ledger.backups.cozystack.io {retained}");
    assert!(rejected.error.contains(&missing), "{}", rejected.error);
    assert!(
        rejected.error.contains("holdfast-accountant"),
        "{}",
        rejected.error
    );
    assert_eq!(state().await.state, ArtifactState::Retained);

    let accountant = fixture.user(Access::Accountant).await;
    let unconfirmed = accountant.run(&["quota", "write-off", &retained]);
    assert_eq!(unconfirmed.code, 4, "not confirmed: {}", unconfirmed.error);
    assert_eq!(state().await.state, ArtifactState::Retained);
    let rejected = accountant.run(&["quota", "write-off", &retained, &attributed, "--yes"]);
    assert_eq!(rejected.code, 1, "{}", rejected.error);
    assert!(
        rejected.error.contains("delete the Backup first"),
        "{}",
        rejected.error
    );
    assert_eq!(state().await.state, ArtifactState::Retained, "all or nothing");

    let done: Value = accountant.json(&command[..4]);
    assert_eq!(done["bytes"], 2 * MI, "{done:#}");
    assert_eq!(done["writtenOff"][0]["name"], retained.as_str(), "{done:#}");
    assert_eq!((&done["already"], &done["failed"]), (&json!([]), &json!([])));
    let after = state().await;
    assert_eq!(after.state, ArtifactState::WrittenOff);
    assert_eq!(after.written_off_by.as_deref(), Some(accountant.name.as_str()));
    assert_eq!(after.size_bytes, Some(2 * MI), "the rest stays");
    let again = accountant.json(&command[..4]);
    assert_eq!(
        (&again["already"], &again["writtenOff"]),
        (&json!([retained]), &json!([]))
    );
    assert_eq!(state().await, after, "repeating the operation changes nothing");

    let report = accountant.json(&["quota"]);
    let namespace = only(&report);
    assert_eq!(
        (&namespace["usedBytes"], &namespace["writtenOff"]),
        (&json!(3 * MI), &json!(2 * MI))
    );
    fixture.end().await;
}
