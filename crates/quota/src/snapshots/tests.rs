//! Tests the charges of Snapshots against a fake API server that fails chosen writes.

use super::*;
use crate::{cache, testing};
use axum::http::{Method, StatusCode};
use holdfast_api::names;
use holdfast_fakecluster::api::{Handling, Server};
use holdfast_quota_core::snapshots::{Listed, Stored};
use jiff::SignedDuration;
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const NAMESPACE: &str = "tenant-acme";
/// The bytes of each backup.
const LOGICAL: i64 = 1_000;
/// The part of [`LOGICAL`] that no other backup has.
const OWN: i64 = 100;

/// The state that outlasts a restart of the operator.
struct Cluster {
    server: Server,
    /// The Snapshots, oldest first.
    facts: Arc<Mutex<Vec<SnapshotFact>>>,
    /// How to handle each of the next writes, last to first.
    faults: Arc<Mutex<Vec<Handling>>>,
    is_scan_due: Arc<AtomicBool>,
}

impl Cluster {
    /// A cluster with two charged backups, and its operator.
    async fn new() -> (Self, Arc<QuotaContext>) {
        let cluster = Self {
            server: testing::api_server(),
            facts: Arc::default(),
            faults: Arc::default(),
            is_scan_due: Arc::default(),
        };
        let ctx = cluster.start_operator();
        for _ in 0..2 {
            cluster.back_up();
            reconcile(&ctx, NAMESPACE).await.expect("reconciled");
        }
        (cluster, ctx)
    }

    fn start_operator(&self) -> Arc<QuotaContext> {
        let faults = Arc::clone(&self.faults);
        let ctx = testing::synced_context(self.server.client_with(Arc::new(move |method, _, _| {
            if *method == Method::GET {
                return Handling::Normal;
            }
            faults.lock().pop().unwrap_or(Handling::Normal)
        })));

        let quota = json!({
            "metadata": { "name": "backups", "namespace": NAMESPACE },
            "spec": { "hard": { names::QUOTA_SIZE: "1Mi" } },
        });
        let quota = cache::wire::quota(serde_json::from_value(quota).expect("a ResourceQuota"));
        ctx.observe(cache::Change::Set(quota));

        let (facts, is_scan_due) = (Arc::clone(&self.facts), Arc::clone(&self.is_scan_due));
        ctx.connect(
            Box::new(move |_, _| Some(facts.lock().clone())),
            Box::new(move |_| is_scan_due.store(true, Ordering::Relaxed)),
        );
        self.deliver_watch_events(&ctx);
        ctx
    }

    fn deliver_watch_events(&self, ctx: &QuotaContext) {
        let artifacts = format!(
            "/apis/{}/{}/artifacts",
            names::LEDGER_GROUP,
            names::BACKUPS_VERSION
        );
        for (_, artifact) in self.server.under(&artifacts) {
            ctx.record_seen(&serde_json::from_value(artifact).expect("an Artifact"));
        }
    }

    fn back_up(&self) {
        let mut facts = self.facts.lock();
        let (name, first_of_source) = (facts.len().to_string(), facts.is_empty());
        let added_bytes = if first_of_source { LOGICAL } else { OWN };
        let taken_at = Timestamp::from_second(facts.len() as i64).ok();

        facts.push(SnapshotFact {
            stage: Stage::Owns(Stored {
                at: snapshots::location(&"repository".into(), &name.as_str().into()),
                snapshot: snapshots::entry("source", taken_at, Some(LOGICAL), Some(added_bytes)),
                first_of_source,
                storage: None,
            }),
            uid: name.clone(),
            name,
            version: "1".to_owned(),
            created_at: None,
            policy: "policy".to_owned(),
            safety_until: None,
        });
    }

    fn pin_newest(&self) {
        let mut facts = self.facts.lock();
        data(facts.last_mut().expect("a backup"))
            .at
            .key
            .push_str("-pinned");
    }

    fn delete_newest(&self, ctx: &QuotaContext) {
        let mut deleted = self.facts.lock().pop().expect("a backup");
        ctx.deleted(NAMESPACE, data(&mut deleted).at.clone());
    }

    /// A listing that starts late enough to free any Artifact.
    fn listing(&self) -> Listing {
        let mut snapshots = BTreeMap::new();
        for fact in self.facts.lock().iter_mut().rev() {
            let listed = Listed {
                snapshot: data(fact).snapshot.clone(),
                stored_bytes: Some(if snapshots.is_empty() { LOGICAL } else { OWN }),
                namespace: Some(NAMESPACE.to_owned()),
                policy: "policy".to_owned(),
            };
            snapshots.insert(data(fact).at.clone(), listed);
        }

        Listing {
            repository: "repository".into(),
            storage: None,
            only_namespace: None,
            started_at: Timestamp::now() + SignedDuration::from_mins(10),
            snapshots,
        }
    }

    fn stored_bytes(&self) -> i64 {
        LOGICAL + OWN * (self.facts.lock().len() as i64 - 1)
    }

    /// Retries the comparison, and scans only if Holdfast has asked for it. Returns the used bytes.
    async fn settle(&self, ctx: &QuotaContext) -> i64 {
        self.deliver_watch_events(ctx);
        reconcile(ctx, NAMESPACE).await.expect("reconciled");
        if self.is_scan_due.load(Ordering::Relaxed) {
            ctx.listed(self.listing()).await.expect("applied");
        }

        assert_eq!(ctx.estimated_since(&"repository".into(), None), BTreeMap::new());
        ctx.usage(NAMESPACE).used_size()
    }
}

fn data(fact: &mut SnapshotFact) -> &mut Stored {
    let Stage::Owns(stored) = &mut fact.stage else {
        panic!("the Snapshot has no data");
    };
    stored
}

#[tokio::test(start_paused = true)]
async fn backup_is_charged_once_after_the_server_refused_to_lower_a_size() {
    let (cluster, ctx) = Cluster::new().await;
    cluster.server.on_write(|write, objects| {
        let old = objects.by_path.get(write.path.strip_suffix("/status")?)?;
        let is_lowered = write.body["status"]["sizeBytes"].as_i64()? < old["status"]["sizeBytes"].as_i64()?;
        is_lowered.then_some(StatusCode::UNPROCESSABLE_ENTITY)
    });
    cluster.back_up();
    assert!(reconcile(&ctx, NAMESPACE).await.is_err());

    cluster.server.on_write(|_, _| None);
    assert_eq!(cluster.settle(&ctx).await, cluster.stored_bytes());
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Event {
    BackUp,
    Pin,
    Delete,
}

/// Lets `successes` writes for the `events` succeed, and the next one fail. Returns false if there is no such write.
async fn recovers(events: &[Event], successes: usize, fault: Handling, restarts: bool) -> bool {
    let case = format!("{events:?}, {fault:?} after {successes} writes, restart: {restarts}");
    let (cluster, mut ctx) = Cluster::new().await;
    let before = cluster.stored_bytes();
    for event in events {
        match event {
            Event::BackUp => cluster.back_up(),
            Event::Pin => cluster.pin_newest(),
            Event::Delete => cluster.delete_newest(&ctx),
        }
    }

    *cluster.faults.lock() = [vec![fault], vec![Handling::Normal; successes]].concat();
    let has_failed = reconcile(&ctx, NAMESPACE).await.is_err();
    cluster.faults.lock().clear();
    cluster.deliver_watch_events(&ctx);
    let used = ctx.usage(NAMESPACE).used_size();
    assert!(used >= before.min(cluster.stored_bytes()), "{used}: {case}");
    assert!(
        has_failed || !cluster.is_scan_due.load(Ordering::Relaxed),
        "needless scan: {case}"
    );

    if restarts {
        // A restart loses the confirmation of a deletion, but not the scan that follows it.
        cluster
            .is_scan_due
            .store(events.contains(&Event::Delete), Ordering::Relaxed);
        ctx = cluster.start_operator();
    }
    assert_eq!(cluster.settle(&ctx).await, cluster.stored_bytes(), "{case}");
    has_failed
}

#[tokio::test(start_paused = true)]
async fn usage_recovers_from_an_interruption_at_every_write() {
    use Event::*;
    let changes: [&[Event]; 5] = [&[BackUp], &[BackUp, BackUp], &[Pin], &[Pin, BackUp], &[Delete]];
    let faults = [
        Handling::Rejected(StatusCode::CONFLICT),
        Handling::Rejected(StatusCode::INTERNAL_SERVER_ERROR),
        Handling::ResponseLost(StatusCode::INTERNAL_SERVER_ERROR),
    ];

    for events in changes {
        for fault in faults {
            for restarts in [false, true] {
                let mut successes = 0;
                while recovers(events, successes, fault, restarts).await {
                    successes += 1;
                }
                assert!(successes >= 2, "{events:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn shared_data_is_charged_once_if_a_scan_and_a_backup_finish_together() {
    let (cluster, ctx) = Cluster::new().await;
    let listing = Listing {
        started_at: Timestamp::now(),
        ..cluster.listing()
    };
    cluster.back_up();

    let (_, scanned) = tokio::join!(reconcile(&ctx, NAMESPACE), ctx.listed(listing));
    scanned.expect("applied");
    assert_eq!(cluster.settle(&ctx).await, cluster.stored_bytes());
}

#[tokio::test(start_paused = true)]
async fn listing_waits_for_the_confirmed_deletions() {
    let (cluster, ctx) = Cluster::new().await;
    cluster.delete_newest(&ctx);
    assert!(ctx.listed(cluster.listing()).await.is_err());

    reconcile(&ctx, NAMESPACE).await.expect("reconciled");
    ctx.listed(cluster.listing()).await.expect("applied");
}

#[tokio::test(start_paused = true)]
async fn change_in_progress_asks_for_no_scan() {
    let (cluster, ctx) = Cluster::new().await;
    let operator = Arc::clone(&ctx);
    cluster.server.on_write(move |_, _| {
        let estimates = operator.estimated_since(&"repository".into(), None);
        (!estimates.is_empty()).then_some(StatusCode::INTERNAL_SERVER_ERROR)
    });

    cluster.back_up();
    reconcile(&ctx, NAMESPACE)
        .await
        .expect("no write sees an estimate");
}

#[test]
fn quota_check_reads_only_snapshots_changed_since_the_last_comparison() {
    let names = |all: &[&str]| Some(all.iter().map(ToString::to_string).collect::<BTreeSet<_>>());
    let mut pending = Pending::default();
    pending.mark_changed("unlimited");
    assert!(pending == Pending::default(), "no state without a quota");
    pending.start_comparison();
    pending.mark_changed("a");
    assert_eq!(pending.names_to_check(), None);
    pending.finish_comparison(&[]);
    assert_eq!(pending.names_to_check(), names(&["a"]));
    pending.start_comparison();
    pending.mark_changed("b");
    assert_eq!(pending.names_to_check(), names(&["a", "b"]));
    pending.finish_comparison(&[]);
    assert_eq!(pending.names_to_check(), names(&["b"]));

    pending.start_comparison();
    (0..MAX_CHANGED).for_each(|n| pending.mark_changed(&n.to_string()));
    pending.finish_comparison(&[]);
    assert_eq!(pending.names_to_check(), None, "changes were dropped");
}
