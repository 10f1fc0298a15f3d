//! Set-up that the unit tests share.

use crate::QuotaContext;
use crate::cache::{Change, Kind};
use crate::crds::Installed;
use crate::ledger::{Startup, resync};
use crate::settings::QuotaSettings;
use holdfast_api::names;
use holdfast_fakecluster::api::Server;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::events::Events;
use holdfast_runtime::leader::Leadership;
use holdfast_runtime::metrics::Metrics;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// A fake API server that has only the namespace `tenant-acme`.
pub fn api_server() -> Server {
    let server = Server::watched(Clock::system(), 0);
    server.put(
        "/api/v1/namespaces/tenant-acme",
        json!({ "metadata": { "name": "tenant-acme" } }),
    );
    server
}

/// The context of a leader that enforces the quota and has observed nothing.
pub fn context(client: kube::Client) -> Arc<QuotaContext> {
    let settings = QuotaSettings {
        namespace: names::OPERATOR_NAMESPACE.to_owned(),
        pod_name: "test".to_owned(),
        enforcement: true,
        concurrency: 1,
        streaming_lists: false,
        strategy_groups: BTreeSet::new(),
        debounce: Duration::from_secs(1),
        import_threshold: crate::settings::IMPORT_THRESHOLD,
        floor: jiff::SignedDuration::ZERO,
    };

    QuotaContext::new(
        client.clone(),
        settings,
        Clock::system(),
        Leadership::always(),
        Events::new(client, "test"),
        Arc::new(Metrics::new()),
    )
}

/// A context that has synced with an empty cluster.
pub fn synced_context(client: kube::Client) -> Arc<QuotaContext> {
    let ctx = context(client);
    let kinds = [Kind::Artifact, Kind::Backup, Kind::Job, Kind::Class];
    ctx.observe(Change::Installed(Installed {
        kinds: kinds.clone().into(),
        strategies: BTreeSet::new(),
    }));
    for kind in kinds.into_iter().chain([Kind::Quota, Kind::Namespace]) {
        ctx.observe(Change::ListBegins(kind.clone()));
        ctx.watch_health.list_begins(&kind);
        ctx.watch_health.list_ends(&kind);
        ctx.observe(Change::ListEnds(kind));
    }
    resync(&ctx, Startup::Subsequent);
    ctx
}
