//! Creates the Artifact objects for the Backups that existed before quota accounting was enabled
//! (`docs/design/quota.md#startup`).
//!
//! These Backups are already charged in memory, so publishing usage and admission do not wait for this task. Nor
//! does a Backup that changes or is deleted: its own reconcile creates the Artifact immediately.
//!
//! A charge is lost if the leader stops and the Backup is deleted before its Artifact exists. Finalizers would not
//! close that gap, because adding them also takes one write for each Backup.

use super::persist;
use crate::{QuotaContext, marker};
use futures::future::join_all;
use holdfast_runtime::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const INTERVAL: Duration = Duration::from_secs(1);
/// How many intervals the task leaves the API server to the initial ResourceQuota updates.
const MAX_POSTPONEMENTS: u32 = 10;

/// Writes unwritten records whenever this replica is the leader, until cancelled.
pub async fn run(ctx: Arc<QuotaContext>, end: CancellationToken) {
    let mut postponed = 0;
    while end.run_until_cancelled(sleep(INTERVAL)).await.is_some() {
        if !ctx.may_write() || ctx.ledger.unwritten() == 0 {
            continue;
        }

        let is_idle = ctx.items.is_empty() && ctx.namespaces.is_empty();
        if !is_idle && postponed < MAX_POSTPONEMENTS {
            postponed += 1;
            continue;
        }

        // The marker lets the next leader resume. Without it, that leader writes every Artifact before publishing.
        if let Err(error) = marker::store_counts(&ctx, marker::RecordCounts::of(&ctx)).await {
            tracing::warn!(%error, "cannot update the holdfast-ledger ConfigMap; retrying");
        }

        write_all(&ctx, &end).await;
        if ctx.ledger.unwritten() == 0 {
            tracing::info!("created the Artifacts of all existing Backups");
        }
    }
}

/// Tries each record once, so that a rejected Artifact does not block the others.
async fn write_all(ctx: &QuotaContext, end: &CancellationToken) {
    let mut after = String::new();
    while ctx.may_write() && !end.is_cancelled() {
        let writes = ctx.ledger.unwritten_batch(&after, ctx.settings.concurrency);
        let Some(last) = writes.last() else { return };
        after = last.change.name().to_owned();

        let results = join_all(writes.into_iter().map(|write| persist(ctx, vec![write]))).await;
        let failure = results
            .into_iter()
            .filter_map(Result::err)
            .find(|error| !matches!(error, Error::Conflict));
        if let Some(error) = failure {
            tracing::warn!(%error, "cannot create the Artifact of an existing Backup; retrying");
            sleep(INTERVAL).await;
        }
    }
}
