//! Authenticates the ServiceAccount tokens of Jobs that upload results, using the TokenReview API.
//!
//! Only tokens issued for Holdfast's audience are accepted. Successful reviews are cached for a minute by
//! token hash; tokens themselves are never stored or logged.

use futures::future::BoxFuture;
use holdfast_protocol::TOKEN_AUDIENCE;
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec, TokenReviewStatus};
use kube::api::{Api, ObjectMeta, PostParams};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

const CACHE_TTL: Duration = Duration::from_secs(60);
const CACHE_CAPACITY: usize = 1_024;
/// Prevents invalid tokens from flooding the API server with reviews.
const MAX_CONCURRENT_REVIEWS: usize = 8;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a TokenReview.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Authentication {
    /// The token is valid and belongs to this user.
    User(String),
    /// The token is invalid or has another audience.
    Refused,
}

/// The TokenReview request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the token could not be checked: {0}")]
pub struct Unavailable(pub String);

/// Authenticates tokens.
pub trait Reviewer: Send + Sync + 'static {
    fn review<'a>(&'a self, token: &'a str) -> BoxFuture<'a, Result<Authentication, Unavailable>>;
}

/// A successful review.
struct CachedReview {
    user: String,
    since: Instant,
}

impl CachedReview {
    fn is_fresh(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.since) < CACHE_TTL
    }
}

/// A [`Reviewer`] with a cache and a concurrency limit.
pub struct Reviews {
    reviewer: Arc<dyn Reviewer>,
    cache: Mutex<HashMap<[u8; 32], CachedReview>>,
    slots: Semaphore,
}

impl Reviews {
    #[must_use]
    pub fn new(reviewer: Arc<dyn Reviewer>) -> Self {
        Self {
            reviewer,
            cache: Mutex::default(),
            slots: Semaphore::new(MAX_CONCURRENT_REVIEWS),
        }
    }

    /// Authenticates a token.
    ///
    /// # Errors
    /// If the review fails or times out.
    pub async fn user(&self, token: &str) -> Result<Authentication, Unavailable> {
        let hash: [u8; 32] = Sha256::digest(token.as_bytes()).into();
        if let Some(user) = self.cached(&hash, Instant::now()) {
            return Ok(Authentication::User(user));
        }

        let request = async {
            let slot = self.slots.acquire().await;
            let authentication = self.reviewer.review(token).await;
            drop(slot);
            authentication
        };
        let since = Instant::now();
        let authentication = match tokio::time::timeout(REQUEST_TIMEOUT, request).await {
            Ok(authentication) => authentication?,
            Err(_) => return Err(Unavailable("the TokenReview timed out".into())),
        };

        if let Authentication::User(user) = &authentication {
            self.insert(hash, user, since);
        }
        Ok(authentication)
    }

    fn cached(&self, hash: &[u8; 32], now: Instant) -> Option<String> {
        let cache = self.cache.lock();
        let review = cache.get(hash)?;
        review.is_fresh(now).then(|| review.user.clone())
    }

    fn insert(&self, hash: [u8; 32], user: &str, since: Instant) {
        let mut cache = self.cache.lock();
        if cache.len() >= CACHE_CAPACITY {
            cache.retain(|_, review| review.is_fresh(since));
        }
        if cache.len() < CACHE_CAPACITY {
            cache.insert(
                hash,
                CachedReview {
                    user: user.to_owned(),
                    since,
                },
            );
        }
    }
}

/// Reviews tokens through the API server.
#[derive(Clone)]
pub struct KubeReviewer {
    api: Api<TokenReview>,
}

impl KubeReviewer {
    /// `client` needs permission to create TokenReviews.
    #[must_use]
    pub fn new(client: kube::Client) -> Self {
        Self {
            api: Api::all(client),
        }
    }
}

impl Reviewer for KubeReviewer {
    fn review<'a>(&'a self, token: &'a str) -> BoxFuture<'a, Result<Authentication, Unavailable>> {
        Box::pin(async move {
            let review = TokenReview {
                metadata: ObjectMeta::default(),
                spec: TokenReviewSpec {
                    token: Some(token.to_owned()),
                    audiences: Some(vec![TOKEN_AUDIENCE.to_owned()]),
                },
                status: None,
            };

            match self.api.create(&PostParams::default(), &review).await {
                Ok(response) => Ok(authentication(response.status.unwrap_or_default())),
                Err(error) => {
                    tracing::warn!(%error, "a token could not be reviewed");
                    Err(Unavailable("the TokenReview request failed".into()))
                }
            }
        })
    }
}

/// An authenticator without audience support returns none, which is rejected.
fn authentication(status: TokenReviewStatus) -> Authentication {
    let has_audience = status
        .audiences
        .unwrap_or_default()
        .iter()
        .any(|audience| audience == TOKEN_AUDIENCE);

    match status.user.and_then(|user| user.username) {
        Some(user) if status.authenticated == Some(true) && has_audience && !user.is_empty() => {
            Authentication::User(user)
        }
        Some(_) | None => Authentication::Refused,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::authentication::v1::UserInfo;
    use std::sync::atomic::{AtomicUsize, Ordering};

    fn status(authenticated: bool, audiences: &[&str]) -> TokenReviewStatus {
        TokenReviewStatus {
            authenticated: Some(authenticated),
            audiences: Some(audiences.iter().map(|&audience| audience.to_owned()).collect()),
            user: Some(UserInfo {
                username: Some("user".into()),
                ..UserInfo::default()
            }),
            error: None,
        }
    }

    #[test]
    fn only_an_authenticated_token_for_our_audience_counts() {
        assert_eq!(
            authentication(status(true, &[TOKEN_AUDIENCE])),
            Authentication::User("user".into())
        );
        assert_eq!(
            authentication(status(false, &[TOKEN_AUDIENCE])),
            Authentication::Refused
        );
        assert_eq!(
            authentication(status(true, &["https://kubernetes.default.svc"])),
            Authentication::Refused
        );
        assert_eq!(authentication(status(true, &[])), Authentication::Refused);
        assert_eq!(
            authentication(TokenReviewStatus::default()),
            Authentication::Refused
        );
    }

    #[derive(Default)]
    struct Counting(AtomicUsize);

    impl Reviewer for Counting {
        fn review<'a>(&'a self, token: &'a str) -> BoxFuture<'a, Result<Authentication, Unavailable>> {
            self.0.fetch_add(1, Ordering::SeqCst);
            Box::pin(async move {
                Ok(if token == "good" {
                    Authentication::User("user".into())
                } else {
                    Authentication::Refused
                })
            })
        }
    }

    #[tokio::test]
    async fn only_successful_reviews_are_cached_for_a_minute() {
        let counting = Arc::new(Counting::default());
        let reviews = Reviews::new(counting.clone());
        for _ in 0..5 {
            assert_eq!(
                reviews.user("good").await,
                Ok(Authentication::User("user".into()))
            );
        }
        assert_eq!(counting.0.load(Ordering::SeqCst), 1);
        for _ in 0..5 {
            assert_eq!(reviews.user("bad").await, Ok(Authentication::Refused));
        }
        assert_eq!(counting.0.load(Ordering::SeqCst), 6);
        let hash: [u8; 32] = Sha256::digest(b"good").into();
        assert_eq!(reviews.cached(&hash, Instant::now() + CACHE_TTL), None);
    }

    #[test]
    fn memory_is_bounded() {
        let reviews = Reviews::new(Arc::new(Counting::default()));
        let now = Instant::now();
        for n in 0..CACHE_CAPACITY * 2 {
            reviews.insert(Sha256::digest(n.to_string()).into(), "user", now);
        }
        assert_eq!(reviews.cache.lock().len(), CACHE_CAPACITY);
        reviews.insert([0; 32], "user", now + CACHE_TTL);
        assert_eq!(reviews.cache.lock().len(), 1, "expired entries are evicted");
    }
}
