//! Authenticates bearer tokens with the TokenReview API, and caches the results for a minute by token hash. Tokens
//! themselves are never stored or logged. A Job that uploads results needs a token for Holdfast's audience.

use axum::http::{HeaderMap, StatusCode, header};
use futures::future::BoxFuture;
use holdfast_protocol::TOKEN_AUDIENCE;
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec, TokenReviewStatus};
use kube::api::{Api, ObjectMeta, PostParams};
use quick_cache::sync::Cache;
use serde::{Serialize, de::DeserializeOwned};
use sha2::{Digest, Sha256};
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::time::{Duration, Instant};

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
    /// The token is invalid or has another audience. This result is not cached, so that a Job's retry can succeed.
    Refused,
    /// The token gives no access, for this reason.
    Denied(StatusCode, String),
}

/// The TokenReview request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the token could not be checked: {0}")]
pub struct Unavailable(pub String);

/// Authenticates tokens.
pub trait Reviewer: Send + Sync + 'static {
    fn review<'a>(&'a self, token: &'a str) -> BoxFuture<'a, Result<Authentication, Unavailable>>;
}

/// A [`Reviewer`] with a cache and a concurrency limit.
pub struct Reviews {
    reviewer: Arc<dyn Reviewer>,
    /// Each result with the start of its review. Tokens that are used only once are evicted first.
    cache: Cache<[u8; 32], (Authentication, Instant)>,
    slots: Semaphore,
}

impl Reviews {
    #[must_use]
    pub fn new(reviewer: Arc<dyn Reviewer>) -> Self {
        Self {
            reviewer,
            cache: Cache::new(CACHE_CAPACITY),
            slots: Semaphore::new(MAX_CONCURRENT_REVIEWS),
        }
    }

    /// Authenticates a token.
    ///
    /// # Errors
    /// If the review fails or times out.
    pub async fn user(&self, token: &str) -> Result<Authentication, Unavailable> {
        let hash: [u8; 32] = Sha256::digest(token.as_bytes()).into();
        if let Some((result, _)) = self.cache.get(&hash).filter(|(_, at)| at.elapsed() < CACHE_TTL) {
            return Ok(result);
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

        if authentication != Authentication::Refused {
            self.cache.insert(hash, (authentication.clone(), since));
        }
        Ok(authentication)
    }
}

/// The bearer token of a request.
pub(crate) fn bearer(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    Some(value.strip_prefix("Bearer ")?.trim()).filter(|token| !token.is_empty())
}

/// Sends a review to the API server, and returns it with its status.
pub(crate) async fn submit<K>(client: &kube::Client, review: &K) -> Result<K, Unavailable>
where
    K: kube::Resource<DynamicType = ()> + Clone + std::fmt::Debug + Serialize + DeserializeOwned,
{
    let api: Api<K> = Api::all(client.clone());
    api.create(&PostParams::default(), review).await.map_err(|error| {
        tracing::warn!(%error, "a token could not be reviewed");
        Unavailable(format!("the {} request failed", K::kind(&())))
    })
}

/// Reviews tokens through the API server.
#[derive(Clone)]
pub struct KubeReviewer(kube::Client);

impl KubeReviewer {
    /// `client` needs permission to create TokenReviews.
    #[must_use]
    pub fn new(client: kube::Client) -> Self {
        Self(client)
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

            let response = submit(&self.0, &review).await?;
            Ok(authentication(response.status.unwrap_or_default()))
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
                } else if token.starts_with("denied") {
                    Authentication::Denied(StatusCode::FORBIDDEN, String::new())
                } else {
                    Authentication::Refused
                })
            })
        }
    }

    #[tokio::test(start_paused = true)]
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
        tokio::time::advance(CACHE_TTL).await;
        reviews.user("good").await.unwrap();
        assert_eq!(counting.0.load(Ordering::SeqCst), 7);
    }

    #[tokio::test(start_paused = true)]
    async fn flood_of_tokens_is_bounded_and_keeps_a_token_in_use() {
        let counting = Arc::new(Counting::default());
        let reviews = Reviews::new(counting.clone());
        for _ in 0..2 {
            reviews.user("good").await.unwrap();
        }
        let flood = CACHE_CAPACITY * 4;
        for n in 0..flood {
            reviews.user(&format!("denied-{n}")).await.unwrap();
        }
        assert!(reviews.cache.len() <= CACHE_CAPACITY);
        reviews.user("good").await.unwrap();
        assert_eq!(counting.0.load(Ordering::SeqCst), 1 + flood);
    }
}
