//! Tests the quota admission webhook by creating BackupJobs through a real API server.

use super::driver;
use super::fixture::{CONTROLLER_MANAGER, COUNT, Fixture, SIZE, TIMEOUT, rejection};
use super::operator::Tenant;
use super::webhook::{Webhook, job, material, server_names};
use holdfast_api::backups::{Backup, RestoreJob};
use holdfast_api::names;
use holdfast_quota::admission::configure;
use holdfast_quota_core::reservations::RESERVATION_TTL;
use holdfast_runtime::tls::{CA_RENEW_BEFORE, CA_VALIDITY, Material, OVERLAP, renew};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::admissionregistration::v1::ValidatingWebhookConfiguration;
use k8s_openapi::api::authentication::v1::SelfSubjectReview;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, PostParams};
use serde_json::json;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// The test user is in `system:masters`.
#[tokio::test]
#[ignore = "needs control-plane"]
async fn dry_run_is_checked_without_reserving_even_for_cluster_admin() {
    let tenant = Tenant::new("dry-run").await;
    let reviews: Api<SelfSubjectReview> = Api::all(tenant.fixture.client.clone());
    let review = SelfSubjectReview::default();
    let review = reviews.create(&PostParams::default(), &review).await;
    let status = review.expect("answered").status.expect("a status");
    let groups = status.user_info.and_then(|user| user.groups).unwrap_or_default();
    assert!(groups.contains(&"system:masters".to_owned()), "{groups:?}");
    tenant.fixture.quota("cap", json!({ COUNT: "1" })).await;
    tenant.etcd("one", 1).await;
    tenant.fixture.until_used("cap", &[(COUNT, "1")]).await;
    let webhook = Webhook::open(&tenant, &[tenant.namespace()]).await;
    for dry_run in [true, false] {
        let (code, message) = rejection(webhook.submit("nightly", dry_run).await);
        assert_eq!(code, 403, "{message}");
        assert!(
            message.contains(
                "backupjobs.backups.cozystack.io \"nightly\" is forbidden: exceeded quota: cap, \
                 requested: backups.cozystack.io/count=1, used: backups.cozystack.io/count=1, \
                 limited: backups.cozystack.io/count=1"
            ),
            "{message}"
        );
    }
    tenant.fixture.merge_hard("cap", json!({ COUNT: "2" })).await;
    webhook.until(true).await;
    // One slot is free, so a leaked reservation would reject the next request.
    for _ in 0..3 {
        webhook.submit("nightly", true).await.expect("admitted");
    }
    assert_eq!(webhook.admission.release_recorded(), 0, "something was reserved");
    let jobs = tenant.jobs().list(&ListParams::default()).await.expect("listed");
    assert!(jobs.items.is_empty(), "{:?}", jobs.items);
    webhook.submit("nightly", false).await.expect("admitted");
    let (_, message) = rejection(webhook.submit("another", true).await);
    assert!(
        message.contains("backups.cozystack.io/count=1 (+1 running)"),
        "{message}"
    );
    webhook.close().await;
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn new_quota_below_usage_rejects_and_is_named() {
    let tenant = Tenant::new("appears").await;
    tenant.etcd("one", 5 << 10).await;
    tenant.until_states(&[("Attributed ReferencedByBackup", 1)]).await;
    let webhook = Webhook::open(&tenant, &[tenant.namespace()]).await;
    webhook.submit("free", true).await.expect("no limit");
    tenant.fixture.quota("large", json!({ SIZE: "10Gi" })).await;
    tenant.fixture.quota("small", json!({ SIZE: "4Gi" })).await;
    for quota in ["large", "small"] {
        tenant.fixture.until_used(quota, &[(SIZE, "5Gi")]).await;
    }
    let (_, first) = rejection(webhook.submit("nightly", false).await);
    assert!(
        first.contains(
            "exceeded quota: small, requested: backups.cozystack.io/size=unknown, \
             used: backups.cozystack.io/size=5Gi, limited: backups.cozystack.io/size=4Gi"
        ),
        "{first}"
    );
    // Add an exceeded quota that sorts first.
    tenant.fixture.quota("also", json!({ COUNT: "1" })).await;
    tenant.fixture.until_used("also", &[(COUNT, "1")]).await;
    let (_, second) = rejection(webhook.submit("nightly", false).await);
    assert!(second.contains("exceeded quota: also, "), "{second}");
    let (_, third) = rejection(webhook.submit("nightly", false).await);
    assert_eq!(second, third, "the text is stable");
    webhook.close().await;
    tenant.end().await;
}

/// A failed call would have the code 500, and the failure policy `Ignore` would admit the job.
#[tokio::test]
#[ignore = "needs control-plane"]
async fn largest_annotations_are_admitted_and_a_larger_request_is_denied() {
    let tenant = Tenant::new("large").await;
    let webhook = Webhook::open(&tenant, &[tenant.namespace()]).await;
    let submit = async |character: &str| {
        let mut large = job("large");
        large["metadata"]["annotations"] = json!({ "a": character.repeat(256 * 1024 - 1) });
        webhook.submit_in(tenant.namespace(), large, true).await
    };

    submit("x").await.expect("admitted");
    // The API server escapes this character with six bytes.
    let (code, message) = rejection(submit("<").await);
    assert_eq!(code, 400, "{message}");
    assert!(message.contains("shorten the BackupJob's metadata"), "{message}");

    webhook.close().await;
    tenant.end().await;
}

/// `applicationRef` has no namespace field.
#[tokio::test]
#[ignore = "needs control-plane"]
async fn job_always_counts_in_its_own_namespace() {
    let tenant = Tenant::new("own").await;
    let neighbour = Fixture::new("neighbour").await;
    tenant.fixture.quota("cap", json!({ COUNT: "1" })).await;
    tenant.etcd("one", 1).await;
    tenant.fixture.until_used("cap", &[(COUNT, "1")]).await;
    neighbour.quota("cap", json!({ COUNT: "1" })).await;
    neighbour.until_used("cap", &[(COUNT, "0")]).await;
    let webhook = Webhook::open(&tenant, &[tenant.namespace(), &neighbour.namespace]).await;
    let (_, before) = rejection(webhook.submit("nightly", true).await);

    let mut foreign = job("nightly");
    foreign["spec"]["applicationRef"]["namespace"] = json!(tenant.namespace());
    let created = webhook
        .submit_in(&neighbour.namespace, foreign.clone(), false)
        .await;
    let created = created.expect("the job's own namespace has quota");
    let kept = &created.data["spec"]["applicationRef"];
    assert!(kept["namespace"].is_null(), "{kept}");
    let (_, after) = rejection(webhook.submit("nightly", true).await);
    assert_eq!(before, after, "the job was counted in the referenced namespace");
    foreign["metadata"]["name"] = json!("another");
    let (_, message) = rejection(webhook.submit_in(&neighbour.namespace, foreign, true).await);
    assert!(message.contains("count=0 (+1 running)"), "{message}");
    webhook.close().await;
    neighbour.end().await;
    tenant.end().await;
}

/// Invariant 10 (`docs/design.md#invariants`).
#[tokio::test]
#[ignore = "needs control-plane"]
async fn webhook_outage_blocks_only_new_backup_jobs() {
    let tenant = Tenant::new("silent").await;
    tenant.fixture.quota("cap", json!({ COUNT: "10" })).await;
    tenant.fixture.until_used("cap", &[(COUNT, "0")]).await;
    let webhook = Webhook::open(&tenant, &[tenant.namespace()]).await;
    webhook.submit("running", false).await.expect("admitted");
    webhook.set_reachable(false);
    let (code, message) = rejection(webhook.submit("refused", false).await);
    assert_eq!(code, 500, "{message}");
    assert!(
        message.contains("failed calling webhook \"quota.holdfast.backups.cozystack.io\""),
        "{message}"
    );
    // The existing job can still finish, be restored and be deleted.
    let label = Patch::Merge(json!({ "metadata": { "labels": { "looked": "at" } } }));
    let labelled = tenant
        .jobs()
        .patch("running", &PatchParams::default(), &label)
        .await;
    labelled.expect("labelled");
    tenant.job_status("running", json!({ "phase": "Running" })).await;
    tenant.etcd("running", 1).await;
    tenant
        .job_status("running", json!({ "phase": "Succeeded" }))
        .await;
    let restores: Api<RestoreJob> = tenant.fixture.api();
    let restore = json!({ "metadata": { "name": "back" }, "spec": { "backupRef": { "name": "running" } } });
    let restore: RestoreJob = serde_json::from_value(restore).expect("a RestoreJob");
    let restored = restores.create(&PostParams::default(), &restore).await;
    restored.expect("restored");
    let gone = DeleteParams::default();
    tenant.jobs().delete("running", &gone).await.expect("deleted");
    let backups: Api<Backup> = tenant.backups();
    tenant.until_states(&[("Attributed ReferencedByBackup", 1)]).await;
    backups.delete("running", &gone).await.expect("deleted");
    tenant.until_states(&[("Retained RetainedByDriver", 1)]).await;

    webhook.set_reachable(true);
    webhook.submit("refused", false).await.expect("admitted");
    webhook.close().await;
    tenant.end().await;
}

/// Native quota admission runs after the webhook.
#[tokio::test]
#[ignore = "needs control-plane"]
async fn native_quota_rejection_leaks_no_reservation() {
    let tenant = Tenant::new("native").await;
    let native = "count/backupjobs.backups.cozystack.io";
    tenant
        .fixture
        .quota("cap", json!({ native: "2", SIZE: "10Gi", COUNT: "10" }))
        .await;
    tenant
        .fixture
        .until_used("cap", &[(native, "0"), (SIZE, "0"), (COUNT, "0")])
        .await;
    let webhook = Webhook::open(&tenant, &[tenant.namespace()]).await;
    // Native quota admission reads a cache, which may not have the initial count yet.
    webhook.until(true).await;
    for name in ["one", "two"] {
        webhook.submit(name, false).await.expect("admitted");
    }
    tenant.until_states(&[("InFlight Admitted", 2)]).await;
    tenant
        .fixture
        .until("both jobs to be recorded", async || {
            webhook.admission.release_recorded() == 0
        })
        .await;
    // A resync that overlaps a create resets the native count until the next resync.
    tenant
        .fixture
        .until_used("cap", &[(native, "2"), (SIZE, "0"), (COUNT, "0")])
        .await;
    let before = webhook.decisions();
    let submitted = Instant::now();
    let (code, message) = rejection(webhook.submit("three", false).await);
    assert_eq!(code, 403, "{message}");
    assert!(
        message.contains(&format!(
            "exceeded quota: cap, requested: {native}=1, used: {native}=2, limited: {native}=2"
        )),
        "{message}"
    );
    assert!(
        !message.contains("admission webhook"),
        "the rejection must come from native quota: {message}"
    );
    assert_eq!(webhook.decisions(), before + 1, "the webhook was called first");
    assert_eq!(
        webhook.admission.release_recorded(),
        1,
        "the webhook reserved quota"
    );

    tenant
        .fixture
        .until("the reservation to end", async || {
            webhook.admission.release_recorded() == 0
        })
        .await;
    assert!(
        submitted.elapsed() >= RESERVATION_TTL,
        "the reservation ended early"
    );
    tenant.until_states(&[("InFlight Admitted", 2)]).await;
    webhook.close().await;
    tenant.end().await;
}

/// The webhook reads `spec.hard`, not `status.hard`.
#[tokio::test]
#[ignore = "needs control-plane"]
async fn raised_limit_applies_while_controller_manager_is_paused() {
    let tenant = Tenant::new("paused").await;
    let _guard = tenant.fixture.controller_manager().await;
    tenant.fixture.quota("cap", json!({ SIZE: "1Gi" })).await;
    tenant.etcd("one", 1 << 10).await;
    tenant.fixture.until_used("cap", &[(SIZE, "1Gi")]).await;
    let webhook = Webhook::open(&tenant, &[tenant.namespace()]).await;
    let (_, message) = rejection(webhook.submit("nightly", false).await);
    assert!(message.contains("exceeded quota: cap"), "{message}");
    tenant.fixture.program("pause", CONTROLLER_MANAGER).await;
    tenant.fixture.merge_hard("cap", json!({ SIZE: "2Gi" })).await;
    let mut response = webhook.submit("nightly", true).await;
    let started = Instant::now();
    while response.is_err() && started.elapsed() < TIMEOUT {
        tokio::time::sleep(Duration::from_millis(200)).await;
        response = webhook.submit("nightly", true).await;
    }
    let quota = tenant.fixture.quotas().get("cap").await.expect("read");
    tenant.fixture.program("resume", CONTROLLER_MANAGER).await;
    response.expect("the raised limit decides");
    let mirrored = quota.status.and_then(|status| status.hard).unwrap_or_default();
    assert_eq!(mirrored[SIZE].0, "1Gi", "status.hard is not updated yet");
    webhook.close().await;
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn job_deleted_after_admission_counts_until_run_ends() {
    let tenant = Tenant::new("deleted").await;
    tenant.fixture.quota("cap", json!({ COUNT: "1" })).await;
    tenant.fixture.until_used("cap", &[(COUNT, "0")]).await;
    let webhook = Webhook::open(&tenant, &[tenant.namespace()]).await;
    webhook.submit("short", false).await.expect("admitted");
    tenant.job_status("short", json!({ "phase": "Running" })).await;
    driver::run_of(&tenant, "short", "InProgress").await;
    tenant.until_states(&[("InFlight Admitted", 1)]).await;
    let gone = tenant.jobs().delete("short", &DeleteParams::default()).await;
    gone.expect("deleted");
    tenant.until_states(&[("InFlight JobDeleted", 1)]).await;
    let (_, message) = rejection(webhook.submit("next", false).await);
    assert!(message.contains("count=0 (+1 running)"), "{message}");
    driver::run_of(&tenant, "short", "Failed").await;
    webhook.until(true).await;
    webhook.submit("next", false).await.expect("admitted");
    webhook.close().await;
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn unstarted_job_stops_counting_after_a_day_with_event() {
    let tenant = Tenant::exclusive("never").await;
    tenant.fixture.quota("cap", json!({ COUNT: "1" })).await;
    tenant.fixture.until_used("cap", &[(COUNT, "0")]).await;
    tenant.job("orphan").await;
    tenant.until_states(&[("InFlight Admitted", 1)]).await;
    let webhook = Webhook::open(&tenant, &[tenant.namespace()]).await;
    webhook.until(false).await;
    webhook.close().await;
    tenant.operator.stop();
    tenant.operator.start_ahead(SignedDuration::from_hours(25));
    tenant.until_states(&[]).await;
    let webhook = Webhook::open(&tenant, &[tenant.namespace()]).await;
    webhook.until(true).await;
    webhook.close().await;
    tenant
        .fixture
        .until("the event", async || {
            !tenant.events("BackupJobNotStarted").await.is_empty()
        })
        .await;
    let removed = tenant
        .operator
        .metric("cozystack_backup_quota_records_removed_total{reason=\"BackupJobNotStarted\"}");
    let events = tenant.events("BackupJobNotStarted").await;
    tenant
        .jobs()
        .delete("orphan", &DeleteParams::default())
        .await
        .expect("deleted");
    tenant.operator.restart();
    // The metric includes other tests' jobs, because the clock is shared.
    assert!(removed.is_some_and(|jobs| jobs >= 1.0), "{removed:?}");
    assert_eq!(events.len(), 1, "{events:?}");
    assert!(events[0].contains("within a day"), "{events:?}");
    tenant.end().await;
}

/// The stages of a CA rotation, all currently valid: one CA; the next CA published; the next CA signing.
fn rotation() -> [Material; 3] {
    let names = server_names();
    let now = Timestamp::now();
    // Backdate the rotation so that the next CA has just started signing.
    let promoted = now - SignedDuration::from_hours(1);
    let introduced = promoted - OVERLAP;
    let created = introduced - (CA_VALIDITY - CA_RENEW_BEFORE);
    let mut then: Option<Material> = None;
    for at in [created, introduced, promoted - SignedDuration::from_hours(1)] {
        let changed = renew(then.clone(), &names, at).expect("made").changed;
        then = changed.or(then);
    }
    let published = then.expect("made");
    assert!(published.next.is_some(), "the next CA exists");
    let alone = Material {
        next: None,
        ..published.clone()
    };
    let rotated = renew(Some(published.clone()), &names, now).expect("made").changed;
    let rotated = rotated.expect("the next CA signs");
    assert_ne!(rotated.leaf.issuer, published.leaf.issuer);
    [alone, published, rotated]
}

/// Every request uses a new TLS handshake while the certificate and `caBundle` change.
#[tokio::test]
#[ignore = "needs control-plane"]
async fn certificate_rotation_fails_no_request() {
    let tenant = Tenant::new("rotated").await;
    let stages = rotation();
    let webhook = Webhook::open_as(
        &tenant,
        names::QUOTA_WEBHOOK_CONFIGURATION,
        &[tenant.namespace()],
        &stages[0],
    )
    .await;
    let end = CancellationToken::new();
    let publisher = tokio::spawn(configure(
        tenant.operator.ctx().client.clone(),
        webhook.certs.clone(),
        webhook.admission.clone(),
        end.clone(),
    ));
    let configurations: Api<ValidatingWebhookConfiguration> = Api::all(tenant.fixture.client.clone());
    let trusted = async || {
        let configuration = configurations
            .get(names::QUOTA_WEBHOOK_CONFIGURATION)
            .await
            .expect("read");
        let webhook = configuration.webhooks.unwrap_or_default().remove(0);
        let bundle = webhook.client_config.ca_bundle.map(|bundle| bundle.0);
        String::from_utf8(bundle.unwrap_or_default()).expect("PEM")
    };
    let mut requests = 0;
    for stage in &stages {
        webhook.certs.load(stage).expect("served");
        let mut published = 0;
        // Before the bundle of this stage is published, and for a while after it.
        while published < 20 {
            webhook.cut().await;
            let response = webhook.submit("nightly", true).await;
            response.unwrap_or_else(|error| panic!("failed after {requests} requests: {error}"));
            requests += 1;
            published += i32::from(trusted().await == stage.bundle());
            assert!(requests < 1_000, "the bundle is never published");
        }
    }
    println!("{requests} requests, each on a new connection");
    // Control: an unpublished CA must fail the handshake.
    end.cancel();
    publisher.await.expect("no panic");
    webhook.certs.load(&material()).expect("served");
    webhook.cut().await;
    let (_, message) = rejection(webhook.submit("nightly", true).await);
    assert!(
        message.contains("certificate signed by unknown authority"),
        "{message}"
    );
    webhook.close().await;
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn limit_rendered_by_tenant_chart_is_published_and_enforced() {
    let tenant = Tenant::new("alias").await;
    let alias = format!("limits.{COUNT}");
    let twin = format!("requests.{COUNT}");
    let alias = alias.as_str();
    let twin = twin.as_str();
    tenant
        .fixture
        .quota("tenant-quota", json!({ alias: "1", twin: "1" }))
        .await;
    tenant.etcd("one", 1).await;
    tenant
        .fixture
        .until_used("tenant-quota", &[(alias, "1"), (twin, "0")])
        .await;
    let webhook = Webhook::open(&tenant, &[tenant.namespace()]).await;
    let (code, message) = rejection(webhook.submit("two", false).await);
    assert_eq!(code, 403, "{message}");
    assert!(message.contains(&format!("limited: {alias}=1")), "{message}");
    assert!(tenant.events("InvalidQuota").await.is_empty());
    webhook.close().await;
    tenant.end().await;
}
