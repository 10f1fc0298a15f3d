//! Polls the cluster until a condition holds. Errors are retried, and a timeout reports the last observation.

use anyhow::{Result, bail};
use kube::api::{Api, ListParams};
use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;
use std::fmt::Debug;
use std::future::Future;
use std::time::{Duration, Instant};

/// The limit for a wait that is expected to succeed. It outlasts the backoffs of the operator and of Kubernetes'
/// controllers on a busy node, and costs a passing test nothing.
pub const TIMEOUT: Duration = Duration::from_secs(300);

/// The result of one poll.
#[derive(Debug)]
pub enum Poll<T> {
    /// The condition holds.
    Ready(T),
    /// The condition does not hold yet; describes the observed state.
    Pending(String),
}

/// Polls every 750 ms for up to `limit`. `description` completes "waited for …".
pub async fn until<T, F>(description: &str, limit: Duration, poll: impl FnMut() -> F) -> Result<T>
where
    F: Future<Output = Result<Poll<T>>>,
{
    // Faster polling by parallel tests dominates the load on the API server.
    until_every(Duration::from_millis(750), description, limit, poll).await
}

/// Like [`until`], with a custom interval.
pub async fn until_every<T, F>(
    interval: Duration,
    description: &str,
    limit: Duration,
    mut poll: impl FnMut() -> F,
) -> Result<T>
where
    F: Future<Output = Result<Poll<T>>>,
{
    let started = Instant::now();
    loop {
        let seen = match poll().await {
            Ok(Poll::Ready(value)) => return Ok(value),
            Ok(Poll::Pending(seen)) => seen,
            Err(error) => format!("{error:#}"),
        };
        if started.elapsed() > limit {
            bail!(
                "waited {} s for {description}; seen last: {seen}",
                limit.as_secs()
            );
        }
        tokio::time::sleep(interval).await;
    }
}

/// Waits up to [`TIMEOUT`] until `check` succeeds, for a change that normally takes effect within a second.
pub async fn eventually<T, F>(description: &str, mut check: impl FnMut() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    until_every(Duration::from_millis(250), description, TIMEOUT, || {
        let result = check();
        async move { result.await.map(Poll::Ready) }
    })
    .await
}

/// Waits until no object's name satisfies `matches`.
pub async fn none_left<K>(
    api: &Api<K>,
    description: &str,
    limit: Duration,
    matches: impl Fn(&str) -> bool,
) -> Result<()>
where
    K: Resource + Clone + Debug + DeserializeOwned,
{
    until(description, limit, || async {
        let all = api.list(&ListParams::default()).await?.items;
        let left: Vec<String> = all
            .iter()
            .map(ResourceExt::name_any)
            .filter(|name| matches(name))
            .collect();
        Ok(if left.is_empty() {
            Poll::Ready(())
        } else {
            Poll::Pending(left.join(", "))
        })
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn timeout_reports_last_observation() {
        let poll = || async { Ok(Poll::<()>::Pending("two of three".into())) };
        let error = until("three", Duration::from_millis(10), poll)
            .await
            .expect_err("never three");
        assert_eq!(error.to_string(), "waited 0 s for three; seen last: two of three");
    }
}
