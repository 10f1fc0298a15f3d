//! Error responses, worded exactly like those of the real API server.

use super::path::ApiPath;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

/// A failure `Status`.
#[derive(Debug, Clone, PartialEq)]
pub struct ApiError {
    pub code: StatusCode,
    reason: &'static str,
    message: String,
    details: Value,
}

impl ApiError {
    fn about(
        code: StatusCode,
        reason: &'static str,
        api_path: &ApiPath<'_>,
        name: &str,
        message: String,
    ) -> Self {
        let mut details = json!({ "name": name, "kind": api_path.plural });
        if !api_path.group.is_empty() {
            details["group"] = json!(api_path.group);
        }
        Self {
            code,
            reason,
            message,
            details,
        }
    }

    pub fn not_found(api_path: &ApiPath<'_>, name: &str) -> Self {
        let message = format!("{} \"{name}\" not found", api_path.resource());
        Self::about(StatusCode::NOT_FOUND, "NotFound", api_path, name, message)
    }

    pub fn exists(api_path: &ApiPath<'_>, name: &str) -> Self {
        let message = format!("{} \"{name}\" already exists", api_path.resource());
        Self::about(StatusCode::CONFLICT, "AlreadyExists", api_path, name, message)
    }

    pub fn conflict(api_path: &ApiPath<'_>, name: &str, why: &str) -> Self {
        let message = format!(
            "Operation cannot be fulfilled on {} \"{name}\": {why}",
            api_path.resource()
        );
        Self::about(StatusCode::CONFLICT, "Conflict", api_path, name, message)
    }

    pub fn modified(api_path: &ApiPath<'_>, name: &str) -> Self {
        let why =
            "the object has been modified; please apply your changes to the latest version and try again";
        Self::conflict(api_path, name, why)
    }

    /// A failed delete precondition. The real server uses the kind here instead of the resource name.
    pub fn precondition(
        kind: &str,
        api_path: &ApiPath<'_>,
        name: &str,
        label: &str,
        wanted: &str,
        found: &str,
    ) -> Self {
        let might = if label == "UID" {
            "deleted and then recreated"
        } else {
            "modified"
        };
        let why = format!(
            "the {label} in the precondition ({wanted}) does not match the {label} in record ({found}). The object might have been {might}"
        );
        let api_path = ApiPath {
            plural: kind,
            ..*api_path
        };
        Self::conflict(&api_path, name, &why)
    }

    /// A create request in a terminating namespace.
    pub fn terminating(api_path: &ApiPath<'_>, name: &str, namespace: &str) -> Self {
        let cause =
            format!("unable to create new content in namespace {namespace} because it is being terminated");
        let message = format!("{} \"{name}\" is forbidden: {cause}", api_path.resource());
        let mut error = Self::about(StatusCode::FORBIDDEN, "Forbidden", api_path, name, message);
        error.details["causes"] = json!([{
            "reason": "NamespaceTerminating",
            "message": format!("namespace {namespace} is being terminated"),
            "field": "metadata.namespace",
        }]);
        error
    }

    /// A failed JSON patch. The operator matches on this message.
    pub fn patch() -> Self {
        let message = "the server rejected our request due to an error in our request";
        let mut error = Self::plain(StatusCode::UNPROCESSABLE_ENTITY, "Invalid", message);
        error.details = json!({});
        error
    }

    /// An invalid field.
    pub fn invalid(
        kind: &str,
        api_path: &ApiPath<'_>,
        name: &str,
        field: &str,
        label: &str,
        why: &str,
    ) -> Self {
        let named = if api_path.group.is_empty() {
            kind.to_owned()
        } else {
            format!("{kind}.{}", api_path.group)
        };
        let message = format!("{named} \"{name}\" is invalid: {field}: {why}");
        let cause = json!({ "reason": label, "message": why, "field": field });
        // The real server reports the cause twice for custom resources.
        let twice = api_path.is_custom() && field != "metadata.resourceVersion";
        let causes = vec![cause; if twice { 2 } else { 1 }];
        let mut details = json!({ "name": name, "kind": kind, "causes": causes });
        if !api_path.group.is_empty() {
            details["group"] = json!(api_path.group);
        }
        Self {
            code: StatusCode::UNPROCESSABLE_ENTITY,
            reason: "Invalid",
            message,
            details,
        }
    }

    pub fn plain(code: StatusCode, reason: &'static str, message: &str) -> Self {
        Self {
            code,
            reason,
            message: message.to_owned(),
            details: Value::Null,
        }
    }

    /// An expired resource version or continue token.
    pub fn expired(message: &str) -> Self {
        Self::plain(StatusCode::GONE, "Expired", message)
    }

    /// The denial of a ValidatingAdmissionPolicy that demands a label.
    pub fn lacks_label(plural: &str, name: &Value, label: &str) -> Self {
        let message = format!(
            "{plural} {name} is forbidden: ValidatingAdmissionPolicy 'labels' with binding 'labels' denied request: \
             the label {label} is required"
        );
        Self::plain(StatusCode::UNPROCESSABLE_ENTITY, "Invalid", &message)
    }

    /// The rejection of an object by a ResourceQuota that limits `key`.
    pub fn exceeds_quota(key: &str, name: &Value, used: usize, limit: usize) -> Self {
        let message = format!(
            "{} {name} is forbidden: exceeded quota: cap, requested: {key}=1, used: {key}={used}, limited: {key}={limit}",
            key.trim_start_matches("count/")
        );
        Self::plain(StatusCode::FORBIDDEN, "Forbidden", &message)
    }

    /// An error injected by a test.
    pub fn injected(code: StatusCode) -> Self {
        let reason = match code {
            StatusCode::NOT_FOUND => "NotFound",
            StatusCode::CONFLICT => "Conflict",
            StatusCode::UNPROCESSABLE_ENTITY => "Invalid",
            _ => "InternalError",
        };
        Self::plain(code, reason, "injected error")
    }

    pub fn body(&self) -> Value {
        let mut body = json!({
            "kind": "Status", "apiVersion": "v1", "status": "Failure", "metadata": {},
            "code": self.code.as_u16(), "message": self.message,
        });
        if !self.reason.is_empty() {
            body["reason"] = json!(self.reason);
        }
        if !self.details.is_null() {
            body["details"] = self.details.clone();
        }
        body
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.code, axum::Json(self.body())).into_response()
    }
}
