//! Tests quota accounting for BackupJobs that end without a recorded Backup.

use super::*;
use crate::admission::{JobSeen, QuotaSource as _};
use crate::cache::views::{BackupView, StrategyRef};
use crate::cache::{Change, Observed};
use crate::ledger::{Item, backup_fact, reconcile};
use crate::testing;
use axum::http::{Method, StatusCode};
use holdfast_api::names;
use holdfast_fakecluster::api::Handling;
use holdfast_quota_core::transitions::backup_seen;
use holdfast_quota_core::{Application, Reason, StrategyKind};
use holdfast_runtime::leader::Leadership;
use serde_json::json;
use std::sync::Arc;

const NAMESPACE: &str = "tenant-acme";
const UID: &str = "job-uid";

/// A client of a cluster with this many EtcdSnapshots and Jobs for the BackupJob. With `None`, their CRD is missing.
fn with_driver_objects(count: Option<usize>) -> kube::Client {
    let server = testing::api_server();
    let etcd_snapshots = capability::known(&etcd().kind).expect("a driver").resource;
    for Resource {
        group,
        version,
        plural,
    } in [etcd_snapshots, JOBS]
    {
        for index in 0..count.unwrap_or(0) {
            let name = format!("db-{index}");
            server.put(
                &format!("/apis/{group}/{version}/namespaces/{NAMESPACE}/{plural}/{name}"),
                json!({ "metadata": { "name": name, "labels": { names::OWNED_BY_JOB: "db" } } }),
            );
        }
    }
    server.client_with(Arc::new(move |_, path, _| {
        if count.is_none() && path.ends_with("/etcdsnapshots") {
            Handling::Rejected(StatusCode::NOT_FOUND)
        } else {
            Handling::Normal
        }
    }))
}

fn application() -> Arc<Application> {
    Arc::new(Application {
        group: "apps.cozystack.io".to_owned(),
        kind: "Etcd".to_owned(),
        name: "control".to_owned(),
    })
}

fn etcd() -> StrategyRef {
    StrategyRef {
        kind: StrategyKind {
            group: names::STRATEGY_GROUP.to_owned(),
            kind: "Etcd".to_owned(),
        },
        name: "any".to_owned(),
    }
}

/// A succeeded BackupJob of the given age.
fn succeeded(ago: SignedDuration) -> Change {
    job_in(Phase::Succeeded, ago)
}

fn job_in(phase: Phase, ago: SignedDuration) -> Change {
    Change::Set(Observed::Job(Box::new(JobView {
        uid: UID.into(),
        namespace: NAMESPACE.into(),
        name: "db".into(),
        created_at: Some(Timestamp::now() - ago),
        application: application(),
        class: "etcd".into(),
        plan: None,
        phase,
        started_at: Some(Timestamp::now() - ago),
        backup: Some("db".into()),
    })))
}

fn class(strategy: &str) -> Change {
    let class = json!({
        "apiVersion": "backups.cozystack.io/v1alpha1", "kind": "BackupClass", "metadata": { "name": "etcd" },
        "spec": { "strategies": [{
            "strategyRef": { "apiGroup": names::STRATEGY_GROUP, "kind": strategy, "name": "any" },
            "application": { "kind": "Etcd" },
        }] },
    });
    let class = serde_json::from_value(class).expect("a BackupClass");
    Change::Set(crate::cache::wire::class(class))
}

#[tokio::test]
async fn succeeded_job_stays_pending_until_its_backup_is_recorded() {
    let server = testing::api_server();
    let ctx = testing::synced_context(server.client());
    ctx.observe(succeeded(SignedDuration::ZERO));
    server.put(
        "/apis/backups.cozystack.io/v1alpha1/namespaces/tenant-acme/backups/db",
        json!({ "metadata": { "name": "db", "creationTimestamp": Timestamp::now().to_string() } }),
    );
    assert_eq!(ctx.job(UID), JobSeen::Seen, "not reconciled yet");
    let item = Item::Job(UID.into());
    assert_eq!(
        reconcile(&ctx, &item).await.expect("reconciled"),
        Next::After(BACKUP_REQUEUE)
    );
    assert_eq!(
        ctx.job(UID),
        JobSeen::Seen,
        "its Backup exists and is not recorded"
    );
    let view = BackupView {
        uid: "backup-uid".into(),
        namespace: NAMESPACE.into(),
        name: "db".into(),
        created_at: Timestamp::now(),
        application: application(),
        strategy: Arc::new(etcd()),
        uri: None,
        location_metadata: Box::default(),
        size_bytes: Some(7),
    };
    let fact = backup_fact(&ctx, &view);
    let recorded = ctx
        .ledger
        .read(|ledger| backup_seen(ledger, &fact, Timestamp::now()));
    let version = crate::ledger::cache::Version {
        uid: "r".to_owned(),
        resource_version: "1".to_owned(),
        has_status: true,
    };
    ctx.ledger.wrote(&recorded[0], Some(version));
    assert_eq!(
        reconcile(&ctx, &item).await.expect("reconciled"),
        Next::AwaitChange
    );
    assert_eq!(ctx.job(UID), JobSeen::Recorded);
}

#[tokio::test]
async fn succeeded_job_without_backup_is_charged_unless_it_predates_ledger() {
    for (ago, written) in [
        (SignedDuration::ZERO, true),
        (SignedDuration::from_mins(5), false),
    ] {
        let server = testing::api_server();
        let ctx = testing::synced_context(server.client());
        ctx.observe(class("Etcd"));
        // Ensure that a new job is created after the resync started.
        tokio::time::sleep(Duration::from_millis(5)).await;
        ctx.observe(succeeded(ago));
        let next = reconcile(&ctx, &Item::Job(UID.into())).await.expect("reconciled");
        assert_eq!(next, Next::AwaitChange);
        let reasons: Vec<Reason> = ctx
            .ledger
            .read(|ledger| ledger.records().map(|record| record.reason).collect());
        let wanted: &[Reason] = if written { &[Reason::NoBackupRecorded] } else { &[] };
        assert_eq!(reasons, wanted, "created {ago:?} ago");
        assert_eq!(!server.writes(&Method::POST, "/artifacts").is_empty(), written);
    }
}

#[tokio::test]
async fn child_tenant_without_backup_keys_shares_the_limit_of_its_parent() {
    use crate::admission::{AdmissionWebhook, KubeJobLookup, PlanNotifier};
    use crate::cache::views::NamespaceView;
    use holdfast_quota_core::admission::{Decision, NameExists, Operation, Request};
    const CHILD: &str = "tenant-acme-dev";
    let ctx = testing::synced_context(testing::api_server().client());
    for (name, hard) in [
        (NAMESPACE, json!({ names::QUOTA_COUNT: "2" })),
        (CHILD, json!({ "pods": "10" })),
    ] {
        let view = NamespaceView {
            name: name.to_owned(),
            uid: name.to_owned(),
            terminating: false,
        };
        ctx.observe(Change::Set(Observed::Namespace(Box::new(view))));
        let quota =
            json!({ "metadata": { "name": "tenant-quota", "namespace": name }, "spec": { "hard": hard } });
        ctx.observe(Change::Set(crate::cache::wire::quota(
            serde_json::from_value(quota).expect("a quota"),
        )));
    }
    let backup = json!({ "metadata": { "name": "b", "namespace": CHILD, "uid": "b" } });
    ctx.observe(Change::Set(crate::cache::wire::backup(
        serde_json::from_value(backup).expect("a Backup"),
    )));
    reconcile(&ctx, &Item::Backup("b".into()))
        .await
        .expect("reconciled");
    assert_eq!(
        ctx.usage(NAMESPACE).used_count(),
        1,
        "the parent publishes the child's usage"
    );

    let lookup = Arc::new(KubeJobLookup(ctx.client.clone()));
    let webhook = AdmissionWebhook::new(
        ctx.clone(),
        lookup,
        Leadership::always(),
        ctx.metrics.clone(),
        PlanNotifier::new().0,
    );
    webhook.taken_over(1, []);
    let admit = async |namespace: &str, uid: &str| {
        let request = Request {
            namespace: namespace.to_owned(),
            uid: uid.to_owned(),
            application: (*application()).clone(),
            class: String::new(),
            name_exists: NameExists::Unobserved,
            operation: Operation::Create,
            dry_run: false,
        };
        match webhook.admit(request, uid).await.expect("decided") {
            Decision::Reject { message, .. } => message,
            Decision::Admit(_) | Decision::AlreadyExists => String::new(),
        }
    };
    assert_eq!(admit(CHILD, "first").await, "");
    assert!(admit(NAMESPACE, "second").await.contains("count=1 (+1 running)"));
    assert!(
        admit(CHILD, "third")
            .await
            .ends_with("shares the backup quota of tenant-acme")
    );
}

#[tokio::test]
async fn failed_run_is_dropped_only_if_it_provably_created_no_driver_object() {
    for (driver_objects, charged) in [(Some(0), 0), (Some(1), 1), (None, 1)] {
        // The second job waits for a missing application until the driver's deadline.
        for (phase, ago) in [(Phase::Failed, 1), (Phase::Pending, 21)] {
            let ctx = testing::synced_context(with_driver_objects(driver_objects));
            ctx.observe(class("Etcd"));
            for (phase, ago) in [(Phase::None, 0), (phase, ago)] {
                ctx.observe(job_in(phase, SignedDuration::from_mins(ago)));
                reconcile(&ctx, &Item::Job(UID.into())).await.expect("reconciled");
            }
            let usage = ctx.usage(NAMESPACE);
            assert_eq!(
                (usage.used_count(), usage.in_flight()),
                (charged, 0),
                "{driver_objects:?} {phase:?}"
            );
        }
    }
}

#[tokio::test]
async fn deleted_job_stops_blocking_once_the_work_of_its_driver_is_gone() {
    // A Job may have uploaded data before it was deleted with its BackupJob.
    for (strategy, driver_objects, seconds_ago, running, charged) in [
        ("Job", Some(0), 10, 0, 1),
        ("Etcd", Some(0), 10, 0, 0),
        ("Etcd", Some(0), 0, 1, 0),
        ("Job", Some(1), 10, 1, 0),
        ("Etcd", None, 10, 1, 0),
    ] {
        let ctx = testing::synced_context(with_driver_objects(driver_objects));
        ctx.observe(class(strategy));
        ctx.observe(job_in(Phase::Running, SignedDuration::from_mins(1)));
        reconcile(&ctx, &Item::Job(UID.into())).await.expect("reconciled");
        ctx.observe(Change::ListBegins(Kind::Job));
        ctx.observe(Change::ListEnds(Kind::Job));
        let deleted_at = Timestamp::now() - SignedDuration::from_secs(seconds_ago);
        deleted_job(&ctx, UID, deleted_at).await.expect("reconciled");
        for name in crate::ledger::due(&ctx) {
            reconcile(&ctx, &Item::Record(name)).await.expect("reconciled");
        }
        let usage = ctx.usage(NAMESPACE);
        assert_eq!(
            (usage.in_flight(), usage.used_count()),
            (running, charged),
            "{strategy} {driver_objects:?} {seconds_ago}"
        );
    }
}
