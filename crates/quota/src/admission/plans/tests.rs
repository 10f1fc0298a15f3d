//! Tests that a Plan gets a condition, and exactly one event per rejected scheduled backup.

use super::*;
use axum::body::Body;
use axum::http::{Method, Request, Response};
use holdfast_quota_core::admission::Request as QuotaRequest;
use serde_json::Value;
use std::convert::Infallible;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

#[test]
fn scheduled_time_is_parsed_from_job_name() {
    let tick = scheduled_time("shop-daily", "shop-daily-29790000").expect("a tick");
    assert_eq!(tick.as_second(), 29_790_000 * 60);
    for other in [
        "shop-daily",
        "shop-daily-x",
        "other-29790000",
        "shop-daily-99999999999999999",
        "shop-daily--29790000",
        "shop-daily-+29790000",
    ] {
        assert_eq!(scheduled_time("shop-daily", other), None, "{other}");
    }
}

#[test]
fn event_mentions_early_retry_only_if_enabled() {
    let now = note("shop-1", "exceeded quota: cap", true);
    assert!(now.contains("sooner if quota is freed"), "{now}");
    let never = note("shop-1", "exceeded quota: cap", false);
    assert!(
        never.contains("next scheduled time") && !never.contains("sooner"),
        "{never}"
    );
}

#[test]
fn tick_is_recent_from_two_minutes_ahead_to_twenty_behind() {
    let now = Timestamp::from_second(29_790_000 * 60).expect("a time");
    for (minutes, recent) in [
        (-21, false),
        (-20, false),
        (-19, true),
        (0, true),
        (2, true),
        (3, false),
    ] {
        let tick = now + SignedDuration::from_mins(minutes);
        assert_eq!(is_recent(tick, now), recent, "{minutes}");
    }
}

/// A fake API server that has the Plan `shop` and records created events.
#[derive(Default)]
struct Server {
    events: Mutex<Vec<Value>>,
    plan_requests: AtomicUsize,
    status: Mutex<Value>,
}

impl Server {
    fn respond(&self, method: &Method, path: &str, body: &[u8]) -> (u16, Value) {
        let rejected = |code: u16, reason: &str| {
            (
                code,
                json!({ "kind": "Status", "status": "Failure", "code": code, "reason": reason, "message": reason }),
            )
        };
        if path.contains("/plans/") {
            self.plan_requests.fetch_add(1, Ordering::SeqCst);
            let mut status = self.status.lock().expect("no panic");
            if path.ends_with("/plans/shop/status") {
                *status = serde_json::from_slice::<Value>(body).expect("JSON")["status"].take();
            } else if !path.ends_with("/plans/shop") {
                return rejected(404, "NotFound");
            }
            return (
                200,
                json!({
                    "apiVersion": "backups.cozystack.io/v1alpha1", "kind": "Plan",
                    "metadata": { "name": "shop", "namespace": "tenant-acme", "uid": "plan-uid" },
                    "status": *status,
                    "spec": {
                        "applicationRef": { "kind": "Etcd", "name": "control" },
                        "backupClassName": "any", "schedule": { "type": "cron", "cron": "0 3 * * *" },
                    },
                }),
            );
        }
        assert_eq!(
            (method, path),
            (
                &Method::POST,
                "/apis/events.k8s.io/v1/namespaces/tenant-acme/events"
            )
        );
        let event: Value = serde_json::from_slice(body).expect("JSON");
        let mut events = self.events.lock().expect("no panic");
        if events
            .iter()
            .any(|known| known["metadata"]["name"] == event["metadata"]["name"])
        {
            return rejected(409, "AlreadyExists");
        }
        events.push(event.clone());
        (201, event)
    }

    fn reported(&self) -> usize {
        self.events.lock().expect("no panic").len()
    }
}

/// The empty tracker of a new leader.
fn tracker(server: &Arc<Server>) -> TickTracker {
    let serving = Arc::clone(server);
    let service = tower::service_fn(move |request: Request<kube::client::Body>| {
        let server = Arc::clone(&serving);
        async move {
            let (head, body) = request.into_parts();
            let body = body.collect_bytes().await.unwrap_or_default();
            let (code, reported) = server.respond(&head.method, head.uri.path(), &body);
            let response = Response::builder()
                .status(code)
                .body(Body::from(reported.to_string()));
            Ok::<_, Infallible>(response.expect("a response"))
        }
    });
    let client = Client::new(service, "default");
    TickTracker {
        ticks: BTreeMap::new(),
        events: Events::new(client.clone(), "test"),
        writer: Writer::new(client.clone(), holdfast_runtime::leader::Leadership::always()),
        client,
        touch: true,
    }
}

fn rejected(plan: &str, job: &str) -> RejectedJob {
    RejectedJob {
        plan: plan.to_owned(),
        job: job.to_owned(),
        reason: Reason::QuotaExceeded,
        message: "exceeded quota: cap".to_owned(),
        request: QuotaRequest {
            namespace: "tenant-acme".to_owned(),
            uid: job.to_owned(),
            application: holdfast_quota_core::Application::default(),
            class: String::new(),
            name_exists: holdfast_quota_core::admission::NameExists::Unobserved,
            operation: holdfast_quota_core::admission::Operation::Create,
            dry_run: false,
        },
    }
}

#[tokio::test]
async fn one_event_per_tick_across_retries_and_leaders() {
    let server = Arc::new(Server::default());
    let now = Timestamp::now();
    let minutes = now.as_second() / 60;
    let run = format!("shop-{minutes}");
    for _leader in 0..3 {
        let mut tracker = tracker(&server);
        for _try in 0..3 {
            tracker.on_rejection(rejected("shop", &run), now).await;
        }
        assert_eq!(tracker.ticks.len(), 1);
    }
    assert_eq!(server.reported(), 1);
    let mut tracker = tracker(&server);
    tracker
        .on_rejection(rejected("shop", &format!("shop-{}", minutes - 1)), now)
        .await;
    assert_eq!(server.reported(), 2);
    let events = server.events.lock().expect("no panic");
    let first = &events[0];
    assert_eq!(first["regarding"]["uid"], "plan-uid");
    assert_eq!(
        (&first["type"], &first["reason"]),
        (&json!("Warning"), &json!("QuotaExceeded"))
    );
}

#[tokio::test]
async fn invented_job_names_cannot_flood_events_or_memory() {
    let server = Arc::new(Server::default());
    let mut tracker = tracker(&server);
    let now = Timestamp::now();
    let minutes = now.as_second() / 60;
    for n in 0..500 {
        for job in [
            format!("by-hand-{n}"),
            format!("shop-x{n}"),
            format!("shop-{}", minutes - 30 - n),
        ] {
            tracker.on_rejection(rejected("shop", &job), now).await;
        }
    }
    assert_eq!(
        server.plan_requests.load(Ordering::SeqCst),
        0,
        "no name matches a recent tick"
    );
    for n in 0..500 {
        let plan = format!("none-{n}");
        tracker
            .on_rejection(rejected(&plan, &format!("{plan}-{minutes}")), now)
            .await;
    }
    assert_eq!(
        (server.reported(), tracker.ticks.len()),
        (0, 0),
        "there are no such Plans"
    );
    for n in 0..500 {
        tracker
            .on_rejection(rejected("shop", &format!("shop-{}", minutes - n)), now)
            .await;
    }
    assert_eq!(
        (server.reported(), tracker.ticks.len()),
        (20, 20),
        "only the ticks of the last twenty minutes"
    );
}

#[tokio::test]
async fn plan_has_a_condition_from_a_rejected_run_until_an_admitted_one() {
    let server = Arc::new(Server::default());
    let now = Timestamp::now();
    let existing_condition = json!({ "type": "Error", "status": "False", "reason": "Valid", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z" });
    *server.status.lock().expect("no panic") = json!({ "conditions": [existing_condition] });
    let conditions = || server.status.lock().expect("no panic")["conditions"].clone();
    let mut tracker = tracker(&server);
    let run = format!("shop-{}", now.as_second() / 60);
    for reason in [Reason::LeaderChanged, Reason::QuotaExceeded] {
        tracker
            .on_rejection(
                RejectedJob {
                    reason,
                    ..rejected("shop", &run)
                },
                now,
            )
            .await;
        let set = &conditions()[1];
        assert_eq!(
            [&set["type"], &set["status"], &set["reason"]],
            ["BackupRejected", "True", reason.as_str()]
        );
        assert!(
            set["message"].to_string().contains("exceeded quota: cap"),
            "{set}"
        );
    }
    tracker.set_condition("tenant-acme", "shop", None).await;
    assert_eq!(
        conditions(),
        json!([existing_condition]),
        "Cozystack's condition is kept"
    );
}
