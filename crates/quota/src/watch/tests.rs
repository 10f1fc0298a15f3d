//! Tests that quota usage is reported as stale while a watch is denied, failing or hung.

use super::*;
use crate::ledger::resync;
use crate::testing;
use axum::body::{Body as ResponseBody, Bytes};
use axum::http::{Request, Response};
use holdfast_api::backups::{Backup, BackupJob};
use holdfast_quota_core::Usage;
use holdfast_quota_core::admission::LedgerState;
use kube::client::Body;
use serde_json::json;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Mutex;
use tokio::time::Instant;

/// What the API server does with requests about one kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Behavior {
    /// Lists and watches.
    Healthy,
    /// Responds with this status code and closes open watches.
    Rejects(u16),
    /// Connections hang.
    Hangs,
}

/// A fake API server with no objects and per-kind faults. Unlike the fake cluster, it can break a watch that is open.
#[derive(Clone, Default)]
struct Server(Arc<Mutex<Vec<(&'static str, Behavior)>>>);

impl Server {
    fn set(&self, plural: &'static str, behavior: Behavior) {
        let mut behaviors = self.0.lock().expect("no panic");
        behaviors.retain(|(known, _)| *known != plural);
        behaviors.push((plural, behavior));
    }

    fn behavior(&self, path: &str) -> Behavior {
        let behaviors = self.0.lock().expect("no panic");
        let plural = path.rsplit('/').next().unwrap_or_default();
        let of = behaviors.iter().find(|(known, _)| *known == plural);
        of.map_or(Behavior::Healthy, |(_, behavior)| *behavior)
    }

    async fn respond(self, request: Request<Body>) -> Result<Response<ResponseBody>, Infallible> {
        let path = request.uri().path().to_owned();
        let query = request.uri().query().unwrap_or_default().to_owned();
        let reply = |code: u16, reply: serde_json::Value| {
            let response = Response::builder()
                .status(code)
                .body(ResponseBody::from(reply.to_string()));
            response.expect("a response")
        };
        Ok(match self.behavior(&path) {
            Behavior::Hangs => std::future::pending().await,
            Behavior::Rejects(code) => reply(
                code,
                json!({ "kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code,
                    "reason": "Refused", "message": "not now" }),
            ),
            Behavior::Healthy if query.contains("watch=true") => {
                Response::new(self.events(path, length(&query)))
            }
            Behavior::Healthy => reply(
                200,
                json!({ "kind": "List", "apiVersion": "v1", "metadata": { "resourceVersion": "1" }, "items": [] }),
            ),
        })
    }

    /// An idle watch that ends at its timeout unless the connection hangs.
    fn events(self, path: String, length: Duration) -> ResponseBody {
        let quiet = async move {
            let until = Instant::now() + length;
            while Instant::now() < until {
                tokio::time::sleep(Duration::from_secs(1)).await;
                match self.behavior(&path) {
                    Behavior::Healthy => {}
                    Behavior::Rejects(_) => return,
                    Behavior::Hangs => std::future::pending().await,
                }
            }
        };
        let nothing =
            futures::stream::once(quiet).filter_map(|()| async { None::<Result<Bytes, Infallible>> });
        ResponseBody::from_stream(nothing)
    }
}

fn length(query: &str) -> Duration {
    let requested = query
        .split('&')
        .find_map(|part| part.strip_prefix("timeoutSeconds="));
    Duration::from_secs(requested.expect("a watch timeout").parse().expect("a number"))
}

/// Starts the watches and waits for the initial sync.
async fn setup() -> (Server, Arc<QuotaContext>) {
    let server = Server::default();
    let serving = server.clone();
    let client = kube::Client::new(
        tower::service_fn(move |request| serving.clone().respond(request)),
        "default",
    );
    let ctx = testing::context(client);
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
    resync(&ctx, false);
    (server, ctx)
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
    for behavior in [Behavior::Rejects(403), Behavior::Rejects(500), Behavior::Hangs] {
        for (plural, kind) in [
            ("backupjobs", Kind::Job),
            ("backups", Kind::Backup),
            ("artifacts", Kind::Artifact),
            ("resourcequotas", Kind::Quota),
        ] {
            let (server, ctx) = setup().await;
            after(200).await;
            server.set(plural, behavior);
            after(40).await;
            assert!(
                matches!(ledger_state(&ctx), LedgerState::Current(_)),
                "{plural} {behavior:?}: still within one watch timeout"
            );
            after(55).await;
            assert_eq!(ledger_state(&ctx), LedgerState::Stale, "{plural} {behavior:?}");
            assert_eq!(ctx.stalled_kinds(), [kind]);
            server.set(plural, Behavior::Healthy);
            // One request timeout plus the maximum backoff.
            after(90).await;
            assert!(
                matches!(ledger_state(&ctx), LedgerState::Current(_)),
                "{plural} {behavior:?}: recovered"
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
