//! Lets only callers who may get `/metrics` read the metrics, which describe every namespace.

use super::events::Events;
use super::review::{Authentication, Reviewer, Reviews, Unavailable, bearer, submit};
use axum::extract::{Extension, Request, State};
use axum::{Router, http::StatusCode, middleware::map_request_with_state};
use futures::future::BoxFuture;
use holdfast_api::conditions::Reason::ScrapeRefused;
use k8s_openapi::api::authentication::v1::TokenReview;
use k8s_openapi::api::authorization::v1::SubjectAccessReview;
use k8s_openapi::api::core::v1::ObjectReference;
use std::sync::atomic::{AtomicI64, Ordering};
use std::{net::IpAddr, sync::Arc};

/// All replicas together publish at most one event in this many seconds.
const REPORT_PERIOD: i64 = 300;

/// The last field is the latest period with an event.
type Guard = Arc<(Reviews, Events, ObjectReference, AtomicI64)>;

/// Requires a token for all routes but the probes. Events about `pod` tell `kubectl holdfast doctor` of refusals.
pub fn guard(router: Router, client: kube::Client, events: Events, pod: ObjectReference) -> Router {
    let reviews = Reviews::new(Arc::new(ScrapeReviewer(client)));
    let guard = Arc::new((reviews, events, pod, AtomicI64::new(0)));
    router.route_layer(map_request_with_state(guard, check))
}

async fn check(
    State(guard): State<Guard>,
    Extension(peer): Extension<IpAddr>,
    request: Request,
) -> Result<Request, (StatusCode, String)> {
    let (reviews, _, _, reported) = &*guard;
    let review = match bearer(request.headers()) {
        _ if matches!(request.uri().path(), "/healthz" | "/readyz") => return Ok(request),
        Some(token) => reviews.user(token).await,
        None => Ok(Authentication::Refused),
    };
    let (status, why) = match review.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))? {
        Authentication::User(_) => return Ok(request),
        Authentication::Refused => (StatusCode::UNAUTHORIZED, "it has no token".into()),
        Authentication::Denied(status, why) => (status, why),
    };

    let note = format!("Refused a scrape from {peer}: {why} (see docs/install.md#set-up-monitoring).");
    let period = jiff::Timestamp::now().as_second() / REPORT_PERIOD;
    if reported.swap(period, Ordering::Relaxed) != period {
        let (name, note) = (format!("holdfast-scrape-{period}"), note.clone());
        // Otherwise, a caller that disconnects would cancel the event.
        tokio::spawn(async move {
            let (_, events, pod, _) = &*guard;
            events.publish_once(&name, pod, ScrapeRefused, &note, "Get").await
        });
    }
    Err((status, note))
}

struct ScrapeReviewer(kube::Client);

impl Reviewer for ScrapeReviewer {
    fn review<'a>(&'a self, token: &'a str) -> BoxFuture<'a, Result<Authentication, Unavailable>> {
        Box::pin(async move {
            let mut review = TokenReview::default();
            review.spec.token = Some(token.to_owned());
            let status = submit(&self.0, &review).await?.status.unwrap_or_default();
            let (Some(true), Some(user)) = (status.authenticated, status.user) else {
                let why = "its token is not valid".into();
                return Ok(Authentication::Denied(StatusCode::UNAUTHORIZED, why));
            };

            let name = user.username.clone().unwrap_or_default();
            let mut access = SubjectAccessReview::default();
            (access.spec.user, access.spec.uid) = (user.username, user.uid);
            (access.spec.groups, access.spec.extra) = (user.groups, user.extra);
            let url = access.spec.non_resource_attributes.get_or_insert_default();
            (url.verb, url.path) = (Some("get".into()), Some("/metrics".into()));

            Ok(match submit(&self.0, &access).await?.status {
                Some(status) if status.allowed => Authentication::User(name),
                _ => Authentication::Denied(StatusCode::FORBIDDEN, format!("{name} may not get /metrics")),
            })
        })
    }
}

#[cfg(test)]
#[path = "scrapes_tests.rs"]
mod tests;
