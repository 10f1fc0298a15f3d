//! Tests that a Plan gets a condition, and exactly one event per rejected scheduled backup.

use super::*;
use axum::http::Method;
use holdfast_fakecluster::api::Server;
use holdfast_quota_core::admission::Request as QuotaRequest;
use serde_json::Value;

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
    let now = note("shop-1", "exceeded quota: cap", PlanRetry::WhenQuotaIsFreed);
    assert!(now.contains("sooner if quota is freed"), "{now}");
    let never = note("shop-1", "exceeded quota: cap", PlanRetry::OnSchedule);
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

const PLAN: &str = "/apis/backups.cozystack.io/v1alpha1/namespaces/tenant-acme/plans/shop";

fn server_with_plan() -> Server {
    let server = crate::testing::api_server();
    let plan = json!({
        "apiVersion": "backups.cozystack.io/v1alpha1", "kind": "Plan",
        "metadata": { "name": "shop", "namespace": "tenant-acme", "uid": "plan-uid" },
        "spec": {
            "applicationRef": { "kind": "Etcd", "name": "control" },
            "backupClassName": "any", "schedule": { "type": "cron", "cron": "0 3 * * *" },
        },
    });
    server.put(PLAN, plan);
    server
}

/// The submitted events by name. An API server stores one event for each name.
fn events(server: &Server) -> BTreeMap<String, Value> {
    let writes = server.writes(&Method::POST, "/namespaces/tenant-acme/events");
    writes
        .into_iter()
        .map(|write| (write.body["metadata"]["name"].to_string(), write.body))
        .collect()
}

/// The empty tracker of a new leader.
fn tracker(server: &Server) -> TickTracker {
    let client = server.client();
    TickTracker {
        ticks: BTreeMap::new(),
        events: Events::new(client.clone(), "test"),
        writer: Writer::new(client.clone(), holdfast_runtime::leader::Leadership::always()),
        client,
        retry: PlanRetry::WhenQuotaIsFreed,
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
    let server = server_with_plan();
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
    assert_eq!(events(&server).len(), 1);
    let mut tracker = tracker(&server);
    tracker
        .on_rejection(rejected("shop", &format!("shop-{}", minutes - 1)), now)
        .await;
    assert_eq!(events(&server).len(), 2);
    let (_, first) = events(&server).pop_first().expect("an event");
    assert_eq!(first["regarding"]["uid"], "plan-uid");
    assert_eq!(
        (&first["type"], &first["reason"]),
        (&json!("Warning"), &json!("QuotaExceeded"))
    );
}

#[tokio::test]
async fn invented_job_names_cannot_flood_events_or_memory() {
    let server = server_with_plan();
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
    assert_eq!(server.request_count(), 0, "no name matches a recent tick");
    for n in 0..500 {
        let plan = format!("none-{n}");
        tracker
            .on_rejection(rejected(&plan, &format!("{plan}-{minutes}")), now)
            .await;
    }
    assert_eq!(
        (events(&server).len(), tracker.ticks.len()),
        (0, 0),
        "there are no such Plans"
    );
    for n in 0..500 {
        tracker
            .on_rejection(rejected("shop", &format!("shop-{}", minutes - n)), now)
            .await;
    }
    assert_eq!(
        (events(&server).len(), tracker.ticks.len()),
        (20, 20),
        "only the ticks of the last twenty minutes"
    );
}

#[tokio::test]
async fn plan_has_a_condition_from_a_rejected_run_until_an_admitted_one() {
    let server = server_with_plan();
    let now = Timestamp::now();
    let existing_condition = json!({ "type": "Error", "status": "False", "reason": "Valid", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z" });
    server.edit(PLAN, |plan| {
        plan["status"] = json!({ "conditions": [existing_condition] })
    });
    let conditions = || server.get(PLAN).expect("the Plan")["status"]["conditions"].clone();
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
