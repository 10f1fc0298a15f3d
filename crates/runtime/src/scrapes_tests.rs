//! Tests who can read the metrics, and which requests that costs, with a fake API server.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::Response;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tower::ServiceExt as _;

use super::*;
use crate::{foreign::Foreign, leader::Leadership, server};

/// The operator's HTTP port, and the objects that it has sent to the API server.
struct Port {
    router: Router,
    sent: Arc<Mutex<Vec<Value>>>,
}

/// A token is the name of its user, unless it is `forged` or `outage`. Only the user `prometheus` has permissions.
fn answer(mut object: Value) -> (u16, Value) {
    let spec = object["spec"].clone();
    object["status"] = match spec["token"].as_str() {
        Some("outage") => return (500, json!({ "kind": "Status", "code": 500 })),
        Some("forged") => json!({ "user": {}, "error": "invalid bearer token" }),
        Some(name) => json!({
            "authenticated": true,
            "user": { "username": name, "uid": "1", "groups": ["staff"], "extra": { "scopes": ["all"] } },
        }),
        None => json!({ "allowed": spec["user"] == "prometheus" }),
    };
    (201, object)
}

impl Port {
    fn new() -> Self {
        let sent = Arc::<Mutex<Vec<Value>>>::default();
        let log = Arc::clone(&sent);
        let api_server = tower::service_fn(move |request: Request<kube::client::Body>| {
            let log = Arc::clone(&log);
            async move {
                let body = request.into_body().collect_bytes().await.unwrap();
                let object: Value = serde_json::from_slice(&body).unwrap();
                log.lock().push(object.clone());
                let (status, body) = answer(object);
                let response = Response::builder().status(status);
                Ok::<_, Infallible>(response.body(Body::from(body.to_string())).unwrap())
            }
        });

        let client = kube::Client::new(api_server, "default");
        let events = Events::new(client.clone(), "pod");
        let pod = ObjectReference {
            namespace: Some("holdfast-system".into()),
            ..ObjectReference::default()
        };
        let ready = tokio::sync::watch::channel(true).1;
        let open = server::plain_router(ready, Arc::default(), Leadership::standby(), Foreign::none());
        let router = guard(open, client, events, pod);
        Self { router, sent }
    }

    async fn get(&self, path: &str, token: Option<&str>) -> (u16, String) {
        let mut request = Request::get(path).extension(IpAddr::from([192, 0, 2, 7]));
        if let Some(token) = token {
            request = request.header("Authorization", format!("Bearer {token}"));
        }
        let response = self.router.clone().oneshot(request.body(Body::empty()).unwrap());
        let (head, body) = response.await.unwrap().into_parts();
        let body = to_bytes(body, usize::MAX).await.unwrap();
        (head.status.as_u16(), String::from_utf8(body.into()).unwrap())
    }

    fn sent(&self, kind: &str) -> Vec<Value> {
        let sent = self.sent.lock();
        let of_kind = sent.iter().filter(|object| object["kind"] == kind);
        of_kind.cloned().collect()
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_permitted_token_reads_metrics_and_probes_need_none() {
    let port = Port::new();
    for (path, token, status, text) in [
        ("/metrics", Some("prometheus"), 200, "holdfast_leader 0"),
        ("/metrics", None, 401, "it has no token"),
        ("/metrics?/healthz", None, 401, "it has no token"),
        ("/metrics", Some(" "), 401, "it has no token"),
        ("/metrics", Some("forged"), 401, "its token is not valid"),
        ("/metrics", Some("tenant"), 403, "tenant may not get"),
        ("/metrics", Some("outage"), 503, "could not be checked"),
        ("/healthz", None, 200, "ok"),
        ("/readyz", Some("outage"), 200, "ok"),
    ] {
        let (actual, body) = port.get(path, token).await;
        assert!(
            actual == status && body.contains(text),
            "{path} {token:?}: {actual} {body}"
        );
        assert!(status == 200 || !body.contains("holdfast_leader"));
    }

    assert_eq!(
        port.sent("SubjectAccessReview")[0]["spec"],
        json!({
            "user": "prometheus", "uid": "1", "groups": ["staff"], "extra": { "scopes": ["all"] },
            "nonResourceAttributes": { "verb": "get", "path": "/metrics" },
        })
    );
}

#[tokio::test(start_paused = true)]
async fn repeated_scrapes_share_their_reviews_and_events() {
    let port = Port::new();
    for _ in 0..50 {
        for token in [Some("tenant"), Some("prometheus"), Some("forged"), None] {
            port.get("/metrics", token).await;
        }
    }
    tokio::time::sleep(Duration::from_secs(1)).await;

    assert_eq!(port.sent("TokenReview").len(), 3);
    assert_eq!(port.sent("SubjectAccessReview").len(), 2);
    let events = port.sent("Event");
    assert!(events.len() <= 2, "at most one period ends during the test");
    assert_eq!(events[0]["reason"], "ScrapeRefused");
    let note = events[0]["note"].as_str().unwrap();
    assert!(note.contains("192.0.2.7: tenant may not get"), "{note}");

    tokio::time::advance(Duration::from_secs(60)).await;
    port.get("/metrics", Some("prometheus")).await;
    assert_eq!(port.sent("SubjectAccessReview").len(), 3);
}
