//! Tests the event and the retry annotation that a Plan gets when the quota rejects its BackupJob.

use super::fixture::COUNT;
use super::operator::{ETCD, Tenant};
use super::webhook::SlowServerLookup;
use axum::http::Request;
use holdfast_api::backups::Plan;
use holdfast_api::names;
use holdfast_quota::admission::{self, AdmissionWebhook, KubeJobLookup, PlanNotifier, PlanRetry};
use holdfast_runtime::leader::Leadership;
use k8s_openapi::api::events::v1::Event;
use kube::api::{ListParams, PostParams};
use kube::{Api, Client, Config};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Several times the polling interval for available quota.
const QUIET_PERIOD: Duration = Duration::from_secs(7);

/// The webhook served over plain HTTP; stops when dropped.
struct HttpWebhook {
    client: Client,
    end: CancellationToken,
}

impl Drop for HttpWebhook {
    fn drop(&mut self) {
        self.end.cancel();
    }
}

impl HttpWebhook {
    async fn open(tenant: &Tenant, retry: PlanRetry) -> Self {
        let ctx = tenant.operator.ctx();
        let client = ctx.client.clone();
        let events = ctx.events.clone();
        let (plans, rejections) = PlanNotifier::new();
        let admission = AdmissionWebhook::new(
            ctx.clone(),
            Arc::new(SlowServerLookup(KubeJobLookup(client.clone()))),
            Leadership::always(),
            ctx.metrics.clone(),
            plans,
        );
        let end = CancellationToken::new();
        tokio::spawn(admission::take_over(
            Arc::clone(&admission),
            client.clone(),
            end.clone(),
        ));
        tokio::spawn(admission::notify_plans(
            Arc::clone(&admission),
            rejections,
            client,
            events,
            retry,
            end.clone(),
        ));
        let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0))
            .await
            .expect("a port");
        let address = listener.local_addr().expect("an address");
        let router = admission.router();
        let until = end.clone();
        tokio::spawn(async move {
            let served = axum::serve(listener, router);
            served.with_graceful_shutdown(until.cancelled_owned()).await
        });
        let config = Config::new(format!("http://{address}").parse().expect("an address"));
        let server = Self {
            client: Client::try_from(config).expect("a client"),
            end,
        };
        // Every request is rejected until the leader takeover completes.
        tenant
            .fixture
            .until("the leader takeover to complete", async || {
                let (_, message) = server.submit(tenant, "none", "first", true).await;
                !message.contains("just taken over")
            })
            .await;
        server
    }

    /// Sends an AdmissionReview. Returns whether it was allowed, and the message.
    async fn submit(&self, tenant: &Tenant, plan: &str, job: &str, dry_run: bool) -> (bool, String) {
        let application = json!({ "apiGroup": "apps.cozystack.io", "kind": ETCD, "name": "control" });
        let object = json!({
            "apiVersion": "backups.cozystack.io/v1alpha1", "kind": "BackupJob",
            "metadata": { "name": job, "namespace": tenant.namespace(), "uid": format!("uid-of-{job}") },
            "spec": { "planRef": { "name": plan }, "applicationRef": application, "backupClassName": "any" },
        });
        let version = |key: &str, text: &str| json!({ "group": "backups.cozystack.io", "version": "v1alpha1", key: text });
        let review = json!({
            "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview",
            "request": {
                "uid": "call", "kind": version("kind", "BackupJob"), "resource": version("resource", "backupjobs"),
                "name": job, "namespace": tenant.namespace(), "operation": "CREATE", "userInfo": {},
                "object": object, "dryRun": dry_run,
            },
        });
        let request = Request::post(admission::PATH)
            .header("content-type", "application/json")
            .body(serde_json::to_vec(&review).expect("JSON"))
            .expect("a request");
        let reply: Value = self.client.request(request).await.expect("an answer");
        let response = &reply["response"];
        let message = response["status"]["message"].as_str().unwrap_or_default();
        (response["allowed"] == true, message.to_owned())
    }

    /// Polls until the decision matches, because limit changes take a moment to reach the cache.
    async fn until(&self, tenant: &Tenant, job: &str, allowed: bool) {
        let text = format!("a dry run with allowed={allowed}");
        tenant
            .fixture
            .until(&text, async || {
                self.submit(tenant, "none", job, true).await.0 == allowed
            })
            .await;
    }
}

/// A namespace at its count limit, with a Plan.
async fn full(test: &str) -> Tenant {
    let tenant = Tenant::new(test).await;
    tenant.fixture.quota("cap", json!({ COUNT: "1" })).await;
    tenant.backup("one", ETCD, Some("s3://b/one"), Some(1)).await;
    tenant.fixture.until_used("cap", &[(COUNT, "1")]).await;
    let plan = json!({
        "metadata": { "name": "shop" },
        "spec": {
            "applicationRef": { "apiGroup": "apps.cozystack.io", "kind": ETCD, "name": "control" },
            "backupClassName": "any", "schedule": { "type": "cron", "cron": "0 3 * * *" },
        },
    });
    let plan: Plan = serde_json::from_value(plan).expect("a Plan");
    let plans: Api<Plan> = tenant.fixture.api();
    plans
        .create(&PostParams::default(), &plan)
        .await
        .expect("created");
    tenant
}

/// The name that Cozystack gives a job scheduled `minutes_ago`.
fn run_of(minutes_ago: i64) -> String {
    format!("shop-{}", jiff::Timestamp::now().as_second() / 60 - minutes_ago)
}

async fn retry_annotation(tenant: &Tenant) -> Option<String> {
    let plans: Api<Plan> = tenant.fixture.api();
    let plan = plans.get("shop").await.expect("read");
    plan.metadata.annotations?.remove(names::QUOTA_AVAILABLE_AT)
}

/// The number of events on the Plan, including repeats in an event series.
async fn event_count(tenant: &Tenant) -> i32 {
    let once = |event: Event| event.series.map_or(1, |series| series.count);
    plan_events(tenant).await.into_iter().map(once).sum()
}

/// All events on the Plan.
async fn plan_events(tenant: &Tenant) -> Vec<Event> {
    let events: Api<Event> = tenant.fixture.api();
    let all = events.list(&ListParams::default()).await.expect("listed");
    let on_plan = |event: &Event| {
        event
            .regarding
            .as_ref()
            .is_some_and(|about| about.kind.as_deref() == Some("Plan"))
    };
    all.items.into_iter().filter(on_plan).collect()
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn rejected_run_emits_one_event_and_plan_is_annotated_when_quota_frees() {
    let tenant = full("plan-touched").await;
    let server = HttpWebhook::open(&tenant, PlanRetry::WhenQuotaIsFreed).await;
    let run = run_of(0);
    server.until(&tenant, &run, false).await;
    let (allowed, message) = server.submit(&tenant, "shop", &run, true).await;
    assert!(!allowed && message.contains("exceeded quota: cap"), "{message}");
    tokio::time::sleep(QUIET_PERIOD).await;
    assert!(
        plan_events(&tenant).await.is_empty(),
        "a dry run emitted an event"
    );

    // Mimic the Plan controller's retries.
    for _ in 0..5 {
        assert!(!server.submit(&tenant, "shop", &run, false).await.0);
    }
    tenant
        .fixture
        .until("an event on the Plan", async || {
            !plan_events(&tenant).await.is_empty()
        })
        .await;
    tokio::time::sleep(QUIET_PERIOD).await;
    let events = plan_events(&tenant).await;
    let [event] = events.as_slice() else {
        panic!("{events:?}");
    };
    assert_eq!(event.reason.as_deref(), Some("QuotaExceeded"));
    assert_eq!(event.type_.as_deref(), Some("Warning"));
    assert!(event.series.is_none(), "the event was repeated: {event:?}");
    let note = event.note.clone().unwrap_or_default();
    assert!(
        note.contains(&run) && note.contains("exceeded quota: cap"),
        "{note}"
    );
    assert_eq!(retry_annotation(&tenant).await, None, "no quota is available");
    let plan = tenant.fixture.api::<Plan>().get("shop").await.expect("read");
    let conditions = plan.status.unwrap_or_default().conditions;
    assert!(
        holdfast_api::conditions::is_true(&conditions, "BackupRejected"),
        "{conditions:?}"
    );

    tenant.fixture.merge_hard("cap", json!({ COUNT: "2" })).await;
    tenant
        .fixture
        .until("the Plan to be annotated", async || {
            retry_annotation(&tenant).await.is_some()
        })
        .await;
    let first = retry_annotation(&tenant).await;
    tokio::time::sleep(QUIET_PERIOD).await;
    assert_eq!(
        retry_annotation(&tenant).await,
        first,
        "the Plan was annotated twice"
    );
    assert!(
        server.submit(&tenant, "shop", &run, false).await.0,
        "quota is available"
    );

    // The next scheduled run gets its own event.
    let next = run_of(-1);
    assert!(
        !server.submit(&tenant, "shop", &next, false).await.0,
        "the quota is used up again"
    );
    tenant
        .fixture
        .until("a second event on the Plan", async || {
            event_count(&tenant).await == 2
        })
        .await;
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn plan_is_not_annotated_if_disabled_or_past_retry_window() {
    let tenant = full("plan-untouched").await;
    for (retry, minutes_ago) in [(PlanRetry::OnSchedule, 0), (PlanRetry::WhenQuotaIsFreed, 10)] {
        tenant.fixture.merge_hard("cap", json!({ COUNT: "1" })).await;
        let server = HttpWebhook::open(&tenant, retry).await;
        let run = run_of(minutes_ago);
        server.until(&tenant, &run, false).await;
        let before = event_count(&tenant).await;
        assert!(!server.submit(&tenant, "shop", &run, false).await.0);
        tenant
            .fixture
            .until("the event", async || event_count(&tenant).await == before + 1)
            .await;
        tenant.fixture.merge_hard("cap", json!({ COUNT: "2" })).await;
        server.until(&tenant, &run, true).await;
        tokio::time::sleep(QUIET_PERIOD).await;
        assert_eq!(
            retry_annotation(&tenant).await,
            None,
            "{retry:?}, {minutes_ago} minutes after its tick"
        );
    }
    tenant.end().await;
}
