//! The admission webhook that passes the user of each deletion and approval to [`Audit`]. It allows every request.

use super::{Audit, Change};
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::post;
use holdfast_runtime::clock::Clock;
use k8s_openapi::api::authentication::v1::UserInfo;
use kube::core::ObjectMeta;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Semaphore;

/// Fits two versions of the largest object that etcd stores, so that padding an object does not hide its deleter.
const BODY_LIMIT: usize = 8 << 20;
/// Bodies in memory at a time.
const CONCURRENT_REVIEWS: usize = 8;

/// Unlike kube's type, these skip the free-form parts of an object.
#[derive(Deserialize)]
struct Review {
    request: Request,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Request {
    uid: String,
    user_info: UserInfo,
    /// Unset in a deletion.
    object: Option<Object>,
    old_object: Option<Object>,
    dry_run: bool,
}

#[derive(Deserialize)]
struct Object {
    metadata: Metadata,
}

#[derive(Deserialize)]
struct Metadata {
    uid: Option<String>,
    annotations: Option<BTreeMap<String, String>>,
}

impl From<Object> for ObjectMeta {
    fn from(object: Object) -> Self {
        let Metadata { uid, annotations } = object.metadata;
        Self {
            uid,
            annotations,
            ..Self::default()
        }
    }
}

/// The state of the webhook's handler.
pub struct Webhook {
    pub(super) audit: Arc<Audit>,
    pub(super) clock: Clock,
    /// The API server sends no credentials. It alone can post a review, because no tenant can read this random path.
    pub(super) path: String,
    /// The number of dry runs that have arrived.
    pub(super) probes: AtomicU64,
    slots: Semaphore,
}

impl Webhook {
    #[must_use]
    pub fn new(audit: Arc<Audit>, clock: Clock) -> Arc<Self> {
        Arc::new(Self {
            audit,
            clock,
            path: format!("/v1/audit/{:032x}", rand::random::<u128>()),
            probes: AtomicU64::new(0),
            slots: Semaphore::new(CONCURRENT_REVIEWS),
        })
    }

    pub fn router(self: &Arc<Self>) -> Router {
        let this = Arc::clone(self);
        Router::new().route(&self.path, post(async move |body| this.review(body).await))
    }

    async fn review(&self, body: Body) -> Result<impl IntoResponse + use<>, StatusCode> {
        let _slot = self.slots.acquire().await;
        let body = to_bytes(body, BODY_LIMIT).await;
        let body = body.map_err(|_| StatusCode::PAYLOAD_TOO_LARGE)?;
        let Review { request } = serde_json::from_slice(&body).map_err(|_| StatusCode::BAD_REQUEST)?;

        let [new, old] = [request.object, request.old_object].map(|object| object.map(ObjectMeta::from));
        if request.dry_run {
            self.probes.fetch_add(1, Ordering::Relaxed);
        } else if let (Some(old), Some(user)) = (old, request.user_info.username) {
            // The request has no name if it deletes a collection.
            let uid = old.uid.as_deref().unwrap_or_default();
            let added = new.iter().flat_map(Change::annotations);
            let added = added.filter(|change| Change::annotations(&old).all(|before| before != *change));
            for change in added.chain(new.is_none().then_some(Change::Delete)) {
                self.audit.propose(uid, change, &user, self.clock.now());
            }
        }

        let response = json!({
            "apiVersion": "admission.k8s.io/v1",
            "kind": "AdmissionReview",
            "response": { "uid": request.uid, "allowed": true },
        });
        Ok(([(header::CONTENT_TYPE, "application/json")], response.to_string()))
    }
}
