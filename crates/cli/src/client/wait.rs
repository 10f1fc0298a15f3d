//! Repeats the reads of a command that waits for the cluster, also through a restart of the API server.

use std::fmt::{self, Debug};
use std::pin::pin;
use std::time::Duration;

use anyhow::Result;
use futures::StreamExt as _;
use kube::api::{WatchEvent, WatchParams};
use kube::{Api, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

/// The usual time between two reads.
const INTERVAL: Duration = Duration::from_secs(1);
/// The shortest wait for a change, so that a lagging API server cache cannot cause a busy loop.
const MIN_PAUSE: Duration = Duration::from_millis(50);
/// How long one read is repeated during an [`Outage`].
const MAX_OUTAGE: Duration = Duration::from_mins(5);
/// How often one read is repeated after other errors. An API server that has just started can lack its roles and CRDs.
const MAX_REJECTIONS: u32 = 10;

/// The error of a request that the API server has not answered, or could not serve.
#[derive(Debug)]
pub struct Outage(pub String);

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The deadline and the pace of a wait. The caller decides what a passed deadline means.
#[derive(Clone, Copy)]
pub struct Wait {
    deadline: Option<Instant>,
    interval: Duration,
}

impl Wait {
    /// `None` is unlimited.
    pub fn until(deadline: Option<Instant>) -> Self {
        Self {
            deadline,
            interval: INTERVAL,
        }
    }

    /// A wait that is over after `limit`, or at an earlier `deadline`.
    pub fn at_most(limit: Duration, deadline: Option<Instant>) -> Self {
        Self::until(deadline.into_iter().chain([Instant::now() + limit]).min())
    }

    pub fn every(self, interval: Duration) -> Self {
        Self { interval, ..self }
    }

    pub fn is_over(self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    /// Pauses, and then calls [`Self::read`].
    pub async fn next<T>(self, read: impl AsyncFn() -> Result<T>) -> Result<T> {
        sleep(self.interval).await;
        self.read(read).await
    }

    /// Repeats `read` until it succeeds. Returns its last error if that lasts, or the wait is over.
    pub async fn read<T>(self, read: impl AsyncFn() -> Result<T>) -> Result<T> {
        let started = Instant::now();
        let (mut rejections, mut has_warned) = (0, false);
        loop {
            let error = match Box::pin(read()).await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };

            rejections += u32::from(!error.is::<Outage>());
            if rejections > MAX_REJECTIONS || started.elapsed() >= MAX_OUTAGE || self.is_over() {
                return Err(error);
            }
            if error.is::<Outage>() && !std::mem::replace(&mut has_warned, true) {
                super::warn("the API server is unavailable. Trying again for up to five minutes.");
            }
            sleep(INTERVAL).await;
        }
    }

    /// Pauses as [`Self::next`] does, but only until `object` is modified or deleted, if it can be watched.
    pub async fn changed<K>(self, api: &Api<K>, object: &impl Resource)
    where
        K: Resource + Clone + Debug + DeserializeOwned,
    {
        let event = async {
            let params = WatchParams::default()
                .fields(&format!("metadata.name={}", object.name_any()))
                .disable_bookmarks();
            // The object's own version may be too old to watch from. Version 0 starts with the cached state.
            let mut events = pin!(api.watch(&params, "0").await.ok()?);
            loop {
                match events.next().await?.ok()? {
                    WatchEvent::Added(same) if same.resource_version() == object.resource_version() => {}
                    WatchEvent::Added(_) | WatchEvent::Modified(_) | WatchEvent::Deleted(_) => {
                        return Some(());
                    }
                    WatchEvent::Bookmark(_) | WatchEvent::Error(_) => return None,
                }
            }
        };

        let paced = async {
            let (changed, ()) = tokio::join!(event, sleep(MIN_PAUSE));
            changed
        };
        tokio::select! {
            Some(()) = paced => {}
            () = sleep(self.interval) => {}
        }
    }
}
