//! Tests that quota usage is reported as stale while a watch is denied, failing or hung.

use super::*;
use crate::ledger::{Startup, resync};
use crate::testing;
use axum::body::Body as ResponseBody;
use axum::http::{Request, StatusCode};
use holdfast_api::backups::{Backup, BackupJob};
use holdfast_fakecluster::api::{Handling, Server};
use holdfast_quota_core::Usage;
use holdfast_quota_core::admission::LedgerState;
use holdfast_runtime::clock::Clock;
use kube::client::Body;
use parking_lot::Mutex;

/// The plural of the kind whose requests fail, and how they fail.
#[derive(Clone, Default)]
struct Fault(Arc<Mutex<Option<(&'static str, Handling)>>>);

impl Fault {
    fn set(&self, plural: &'static str, handling: Handling) {
        *self.0.lock() = Some((plural, handling));
    }

    fn handling(&self, path: &str) -> Handling {
        let fault = *self.0.lock();
        fault
            .filter(|(plural, _)| path.ends_with(*plural))
            .map_or(Handling::Normal, |(_, handling)| handling)
    }
}

/// A client of an empty fake API server. A fault also hangs the kind's open watch, as a dead connection does.
fn faulty_client(fault: Fault) -> Client {
    let intercepted = fault.clone();
    let server = Server::watched(Clock::system(), 0);
    let client = server.client_with(Arc::new(move |_, path, _| intercepted.handling(path)));
    let service = tower::service_fn(move |request: Request<Body>| {
        let (client, fault) = (client.clone(), fault.clone());
        async move {
            let path = request.uri().path().to_owned();
            let response = client.send(request).await?;
            let is_accepted = response.status().is_success();
            Ok::<_, kube::Error>(response.map(|body| {
                ResponseBody::from_stream(ResponseBody::new(body).into_data_stream().then(move |frame| {
                    let hangs = is_accepted && fault.handling(&path) != Handling::Normal;
                    async move {
                        if hangs {
                            std::future::pending::<()>().await;
                        }
                        frame
                    }
                }))
            }))
        }
    });
    Client::new(service, "default")
}

/// Starts the watches and waits for the initial sync.
async fn setup() -> (Fault, Arc<QuotaContext>) {
    let fault = Fault::default();
    let ctx = testing::context(faulty_client(fault.clone()));
    let kinds = [Kind::Artifact, Kind::Backup, Kind::Job];
    ctx.observe(Change::Installed(crate::crds::Installed {
        kinds: kinds.into(),
        strategies: BTreeSet::new(),
    }));
    tokio::spawn(follow_builtin(Arc::clone(&ctx)));
    for (kind, resource) in [
        (Kind::Artifact, ApiResource::erase::<Artifact>(&())),
        (Kind::Backup, ApiResource::erase::<Backup>(&())),
        (Kind::Job, ApiResource::erase::<BackupJob>(&())),
    ] {
        tokio::spawn(follow(Arc::clone(&ctx), Watched { kind, resource }));
    }
    while !ctx.cache.is_complete() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    resync(&ctx, Startup::Subsequent);
    (fault, ctx)
}

fn ledger_state(ctx: &QuotaContext) -> LedgerState {
    ctx.ledger_state("tenant-acme", Usage::default())
}

async fn after(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

/// Each watch times out, and its successful restart shows that no event was missed.
#[tokio::test(start_paused = true)]
async fn idle_cluster_stays_current() {
    let (_, ctx) = setup().await;
    for minute in 0..30 {
        assert_eq!(
            ledger_state(&ctx),
            LedgerState::Current(Usage::default()),
            "after {minute} minutes: {:?}",
            ctx.stalled_kinds(),
        );
        after(60).await;
    }
}

#[tokio::test(start_paused = true)]
async fn usage_is_stale_until_a_broken_watch_recovers() {
    for handling in [
        Handling::Rejected(StatusCode::FORBIDDEN),
        Handling::Rejected(StatusCode::INTERNAL_SERVER_ERROR),
        Handling::Ignored,
    ] {
        for (plural, kind) in [
            ("backupjobs", Kind::Job),
            ("backups", Kind::Backup),
            ("artifacts", Kind::Artifact),
            ("resourcequotas", Kind::Quota),
        ] {
            let (fault, ctx) = setup().await;
            after(200).await;
            fault.set(plural, handling);
            after(40).await;
            assert!(
                matches!(ledger_state(&ctx), LedgerState::Current(_)),
                "{plural} {handling:?}: still within one watch timeout"
            );
            after(55).await;
            assert_eq!(ledger_state(&ctx), LedgerState::Stale, "{plural} {handling:?}");
            assert_eq!(ctx.stalled_kinds(), [kind]);
            fault.set(plural, Handling::Normal);
            // One request timeout plus the maximum backoff.
            after(90).await;
            assert!(
                matches!(ledger_state(&ctx), LedgerState::Current(_)),
                "{plural} {handling:?}: recovered"
            );
        }
    }
}

/// A list is only as fresh as its start time.
#[tokio::test(start_paused = true)]
async fn relist_counts_only_once_complete() {
    let (_, ctx) = setup().await;
    ctx.watch_health.list_begins(&Kind::Backup);
    after(100).await;
    assert_eq!(ledger_state(&ctx), LedgerState::Stale);
    ctx.watch_health.list_ends(&Kind::Backup);
    assert_eq!(ledger_state(&ctx), LedgerState::Stale, "it began too long ago");
    after(60).await;
    assert!(matches!(ledger_state(&ctx), LedgerState::Current(_)));
}
