//! Records when each Kubernetes watch last received data, so that quota admission can detect a stale cache.
//!
//! A completed list, an accepted watch request and every watch frame, including bookmarks, count as activity.
//! During a relist nothing counts until the list completes.

use super::cache::Kind;
use axum::body::Bytes;
use axum::http::{Request, Response};
use holdfast_quota_core::watch_health::{STALL_THRESHOLD, WATCH_TIMEOUT, is_stalled};
use http_body_util::{BodyExt as _, Either};
use kube::Client;
use kube::client::Body;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

#[derive(Debug, Clone, Copy, Default)]
struct Activity {
    last_activity: Option<Instant>,
    /// When the current relist started.
    listing: Option<Instant>,
}

/// The last activity of each kind's watch.
pub struct WatchHealth {
    by_kind: Mutex<HashMap<Kind, Activity>>,
    started: Instant,
}

impl Default for WatchHealth {
    fn default() -> Self {
        Self {
            by_kind: Mutex::default(),
            started: Instant::now(),
        }
    }
}

impl WatchHealth {
    fn lock(&self) -> MutexGuard<'_, HashMap<Kind, Activity>> {
        self.by_kind.lock()
    }

    /// Marks the start of a relist.
    pub fn list_begins(&self, kind: &Kind) {
        self.lock().entry(kind.clone()).or_default().listing = Some(Instant::now());
    }

    /// Marks the end of a relist, whose data is as old as its start.
    pub fn list_ends(&self, kind: &Kind) {
        let mut by_kind = self.lock();
        let activity = by_kind.entry(kind.clone()).or_default();
        if let Some(started) = activity.listing.take() {
            activity.last_activity = Some(started);
        }
    }

    /// Records data received on a watch.
    fn record_activity(&self, kind: &Kind) {
        if let Some(activity) = self.lock().get_mut(kind)
            && activity.listing.is_none()
        {
            activity.last_activity = Some(Instant::now());
        }
    }

    fn last_activity(&self, kind: &Kind) -> Option<Instant> {
        self.lock().get(kind).and_then(|activity| activity.last_activity)
    }

    /// Time since the watch last received data; `None` if it never has.
    #[must_use]
    pub fn idle_for(&self, kind: &Kind) -> Option<Duration> {
        self.last_activity(kind)
            .map(|last_activity| last_activity.elapsed())
    }

    /// Whether the kind's watch has stalled.
    #[must_use]
    pub fn is_stalled(&self, kind: &Kind) -> bool {
        let last_activity = self
            .last_activity(kind)
            .map(|last_activity| last_activity.saturating_duration_since(self.started));
        is_stalled(last_activity, self.started.elapsed(), STALL_THRESHOLD)
    }

    /// Wraps a client to record watch activity for `kind`. Lists and response headers get a timeout, because
    /// a half-open connection would otherwise hang forever.
    #[must_use]
    pub fn instrument(self: &Arc<Self>, client: &Client, kind: &Kind) -> Client {
        let watch_health = Arc::clone(self);
        let inner = client.clone();
        let kind = kind.clone();

        let service = tower::service_fn(move |request: Request<Body>| {
            let watch_health = Arc::clone(&watch_health);
            let client = inner.clone();
            let kind = kind.clone();
            async move {
                if !request.uri().query().is_some_and(is_watch) {
                    let buffered = async {
                        let (head, body) = client.send(request).await?.into_parts();
                        Ok(Response::from_parts(head, body.collect_bytes().await?))
                    };
                    let result: Response<Bytes> = with_timeout(buffered).await?;
                    return Ok(result.map(|bytes| Either::Left(Body::from(bytes))));
                }

                let response = with_timeout(client.send(request)).await?;
                let succeeded = response.status().is_success();
                let record = move || {
                    if succeeded {
                        watch_health.record_activity(&kind);
                    }
                };
                record();

                Ok::<_, kube::Error>(response.map(|body| {
                    Either::Right(body.map_frame(move |frame| {
                        record();
                        frame
                    }))
                }))
            }
        });

        Client::new(service, client.default_namespace())
    }
}

async fn with_timeout<T>(result: impl Future<Output = kube::Result<T>>) -> kube::Result<T> {
    let timed_out = || {
        format!(
            "the API server did not respond within {} s",
            WATCH_TIMEOUT.as_secs()
        )
    };
    tokio::time::timeout(WATCH_TIMEOUT, result)
        .await
        .unwrap_or_else(|_| Err(kube::Error::Service(timed_out().into())))
}

fn is_watch(query: &str) -> bool {
    query.split('&').any(|part| part == "watch=true")
}
