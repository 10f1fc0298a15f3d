//! Tests the Deployment, Service and Secret that `spec.server` creates for kopia's web UI.

use crate::deletion::cluster_repository::{SHARED, shared};
use crate::fixture::{Fixture, repository_path};
use crate::jobs::pod_fields::{assert_settings_beside_repository, kopia_fixture, mover_settings, work};
use axum::http::Method;
use holdfast_api::names;
use holdfast_operator::server;
use serde_json::{Value, json};

const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/backup/deployments/nas-kopia-ui";
const SERVICE: &str = "/api/v1/namespaces/backup/services/nas-kopia-ui";
const SECRET: &str = "/api/v1/namespaces/backup/secrets/nas-kopia-ui-auth";

fn enabled(mut fixture: Fixture) -> Fixture {
    fixture.ctx.settings.kopia_ui = true;
    for namespace in ["backup", "holdfast-system"] {
        fixture.server.put(
            &format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/store"),
            json!({ "metadata": { "name": "store" }, "spec": { "accessModes": ["ReadWriteMany"] } }),
        );
    }
    fixture
}

/// Sets `spec.server` of the only repository, reconciles, and returns the reason of ServerReady.
async fn apply(fixture: &Fixture, spec: &Value) -> String {
    let key = fixture.ctx.cache.repositories_matching(|_| true)[0].key.clone();
    let path = key.namespace().map_or(SHARED.to_owned(), |_| repository_path());
    fixture.server.edit(&path, |r| {
        r["spec"]["engine"] = json!("Kopia");
        r["spec"]["server"] = spec.clone();
    });
    Box::pin(server::reconcile(&fixture.ctx, &key)).await.unwrap();
    let object = fixture.server.get(&path).unwrap();
    if object["status"]["server"].is_null() {
        return String::new();
    }
    fixture.condition(&object, "ServerReady").1
}

#[tokio::test]
async fn settings_reach_the_objects_and_the_password_is_stable() {
    let fixture = enabled(kopia_fixture());
    let service = json!({ "type": "NodePort", "port": 80, "annotations": { "a": "b" } });
    let mut spec = json!({ "service": service });
    let mut defaults = mover_settings();
    for field in ["securityContext", "podSecurityContext", "resources"] {
        spec[field] = defaults[field].take();
    }
    fixture
        .server
        .edit(&repository_path(), |r| r["spec"]["moverDefaults"] = defaults);
    assert_eq!(apply(&fixture, &spec).await, "PodNotStarted");
    assert_settings_beside_repository(fixture.server.get(DEPLOYMENT).unwrap());
    let service = fixture.server.get(SERVICE).unwrap();
    assert_eq!(service["spec"]["type"], "NodePort");
    assert_eq!(service["spec"]["ports"][0]["port"], 80);
    assert_eq!(service["metadata"]["annotations"]["a"], "b");
    fixture.server.edit(DEPLOYMENT, |d| {
        d["status"] = json!({ "updatedReplicas": 1, "availableReplicas": 1 })
    });
    assert_eq!(apply(&fixture, &spec).await, "AsExpected");
    assert!(fixture.server.writes(&Method::PUT, "kopia-ui").is_empty());

    let password = fixture.server.get(SECRET).unwrap()["data"]["password"].take();
    spec["auth"]["generate"]["username"] = json!("x");
    apply(&fixture, &spec).await;
    assert_eq!(
        fixture.server.get(SECRET).unwrap()["data"],
        json!({ "username": "eA==", "password": password })
    );
    assert_eq!(
        fixture.server.writes(&Method::PUT, DEPLOYMENT).len(),
        1,
        "a new login restarts the pod"
    );
    assert_eq!(apply(&fixture, &Value::Null).await, "");
    assert_eq!(
        [DEPLOYMENT, SERVICE, SECRET].map(|path| fixture.server.get(path)),
        [None, None, None]
    );
}

#[tokio::test]
async fn writable_or_unauthenticated_ui_warns_once() {
    for (read_only, insecure, expected) in [
        (true, false, json!([])),
        (false, false, json!(["ServerUnprotected"])),
        (true, true, json!(["ServerUnprotected"])),
        (false, true, json!(["ServerUnprotected"])),
    ] {
        let fixture = enabled(kopia_fixture());
        let auth = insecure.then(|| json!({ "insecure": { "acknowledgeInsecure": true } }));
        for _ in 0..2 {
            apply(&fixture, &json!({ "readOnly": read_only, "auth": auth })).await;
        }
        let serve = work(&fixture.server.get(DEPLOYMENT).unwrap())["operation"]["serve"].take();
        assert_eq!(
            (serve["readOnly"] == true, serve["login"].is_null()),
            (read_only, insecure)
        );
        let events = fixture.server.writes(&Method::POST, "/events");
        assert_eq!(
            events.iter().map(|e| e.body["reason"].clone()).collect::<Value>(),
            expected
        );
    }
}

#[tokio::test]
async fn ui_stops_while_its_login_is_unusable() {
    let fixture = enabled(kopia_fixture());
    apply(
        &fixture,
        &json!({ "auth": { "insecure": { "acknowledgeInsecure": true } } }),
    )
    .await;
    let spec = json!({ "auth": { "secretRef": { "name": "ui", "usernameKey": "U", "passwordKey": "P" } } });
    assert_eq!(apply(&fixture, &spec).await, "MissingCredentialsSecret");
    assert_eq!(fixture.server.get(DEPLOYMENT), None);
    fixture.server.put(
        "/api/v1/namespaces/backup/secrets/ui",
        json!({ "metadata": { "name": "ui" }, "data": { "U": "eA==", "P": "eA==" } }),
    );
    assert_eq!(apply(&fixture, &spec).await, "PodNotStarted");
    let volumes = fixture.server.get(DEPLOYMENT).unwrap()["spec"]["template"]["spec"]["volumes"].take();
    let login = &volumes.as_array().unwrap().last().unwrap()["secret"];
    assert_eq!(login["secretName"], "ui");
    assert_eq!(
        login["items"],
        json!([{ "key": "U", "path": "username" }, { "key": "P", "path": "password" }])
    );
    assert_eq!(
        apply(&fixture, &json!({ "auth": { "insecure": {} } })).await,
        "RepositoryNotReady"
    );
    assert_eq!(fixture.server.get(DEPLOYMENT), None);
}

#[tokio::test]
async fn ui_needs_the_feature_a_shared_volume_and_a_free_name() {
    let mut fixture = kopia_fixture();
    assert_eq!(apply(&fixture, &json!({})).await, "FeatureDisabled");
    fixture.ctx.settings.kopia_ui = true;
    assert_eq!(apply(&fixture, &json!({})).await, "InvalidSpec");
    let fixture = enabled(fixture);
    fixture.server.put(
        DEPLOYMENT,
        json!({ "metadata": { "name": "nas-kopia-ui", "namespace": "backup" } }),
    );
    assert_eq!(apply(&fixture, &json!({})).await, "NameConflict");
    let labels = json!({ names::MANAGED_BY_LABEL: "kopiur", names::COMPONENT_LABEL: "kopia-server" });
    fixture
        .server
        .edit(DEPLOYMENT, |d| d["metadata"]["labels"] = labels);
    assert_eq!(apply(&fixture, &json!({})).await, "PodNotStarted");
}

#[tokio::test]
async fn cluster_repository_ui_follows_its_namespace() {
    let fixture = enabled(shared(10));
    fixture.server.edit(SHARED, |r| {
        r["metadata"]["finalizers"] = json!([names::SERVER_FINALIZER])
    });
    for (spec, expected) in [
        (json!({}), json!(["holdfast-system"])),
        (json!({ "namespace": "backup" }), json!(["backup"])),
        (Value::Null, json!([])),
    ] {
        apply(&fixture, &spec).await;
        let deployments = fixture.server.under("/apis/apps/v1");
        assert_eq!(
            deployments
                .iter()
                .map(|(_, d)| d["metadata"]["namespace"].clone())
                .collect::<Value>(),
            expected
        );
    }
    assert!(fixture.server.get(SHARED).unwrap()["metadata"]["finalizers"][0].is_null());
}
