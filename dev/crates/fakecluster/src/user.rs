//! Authorizes a user's requests, and handles the parts of the API that only the plugin uses.

use crate::api::Server;
use crate::api::error::ApiError;
use crate::api::lists::Query;
use crate::api::path::ApiPath;
use crate::api::update::{drop_key, text};
use axum::body::{Body, to_bytes};
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, Request, StatusCode};
use axum::response::{IntoResponse as _, Response};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

/// What the user may not do. The default is a cluster administrator.
#[derive(Default, Clone)]
pub struct Restrictions {
    /// Pairs of a verb and a resource.
    pub forbidden: Vec<(String, String)>,
    /// The only namespace that the user can access.
    pub namespace: Option<String>,
    /// A resource whose requests fail with a server error.
    pub failing: Option<String>,
}

impl Restrictions {
    fn allow(&self, verb: &str, plural: &str, namespace: Option<&str>) -> bool {
        !self.forbidden.contains(&(verb.to_owned(), plural.to_owned()))
            && (self.namespace.is_none()
                // By default, the chart grants this to every user.
                || (verb, plural) == ("list", "volumesnapshotclasses")
                || self.namespace.as_deref() == namespace)
    }
}

pub async fn handle(server: Server, restrictions: Restrictions, request: Request<Body>) -> Response {
    let (mut head, body) = request.into_parts();
    let mut body: Value =
        serde_json::from_slice(&to_bytes(body, usize::MAX).await.unwrap()).unwrap_or_default();
    let path = head.uri.path().to_owned();
    let query = Query::parse(head.uri.query().unwrap_or_default());
    let Some(target) = ApiPath::parse(&path) else {
        return ApiError::injected(StatusCode::NOT_FOUND).into_response();
    };
    if target.plural == "selfsubjectaccessreviews" {
        let asked = &body["spec"]["resourceAttributes"];
        let allowed = restrictions.allow(
            text(&asked["verb"]),
            text(&asked["resource"]),
            asked["namespace"].as_str(),
        );
        body["status"] = json!({ "allowed": allowed });
        return body.to_string().into_response();
    }
    if target.plural == "selfsubjectreviews" {
        body["status"] = json!({ "userInfo": { "username": "user" } });
        return body.to_string().into_response();
    }
    let verb = match head.method.as_str() {
        "GET" if query.is_watch() => "watch",
        "GET" if target.name.is_none() => "list",
        "POST" => "create",
        "PUT" => "update",
        other => &other.to_lowercase(),
    };
    if !restrictions.allow(verb, target.plural, target.namespace) {
        let message = format!("{} is forbidden", target.resource());
        return ApiError::plain(StatusCode::FORBIDDEN, "Forbidden", &message).into_response();
    }
    if restrictions.failing.as_deref() == Some(target.plural) {
        return ApiError::injected(StatusCode::INTERNAL_SERVER_ERROR).into_response();
    }
    // Without field ownership, an apply creates the object or merges into it.
    if head
        .headers
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind == "application/apply-patch+yaml")
    {
        head.headers.remove(CONTENT_TYPE);
        if server.get(&path).is_none() {
            head.method = Method::POST;
            head.uri = path.rsplit_once('/').unwrap().0.parse().unwrap();
        }
    }
    if let Some(Value::Object(values)) = body.get("stringData").cloned() {
        drop_key(&mut body, "stringData");
        for (key, value) in values {
            body["data"][key] = json!(BASE64_STANDARD.encode(text(&value)));
        }
    }
    server
        .handle(Request::from_parts(head, Body::from(body.to_string())), &query)
        .await
}
