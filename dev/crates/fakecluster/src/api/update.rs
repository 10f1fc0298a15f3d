//! Helpers that apply updates and patches to stored objects.

use super::error::ApiError;
use super::objects::Change;
use super::path::ApiPath;
use axum::http::StatusCode;
use serde_json::Value;

pub fn parse_path(path: &str) -> Result<ApiPath<'_>, ApiError> {
    ApiPath::parse(path).ok_or_else(|| {
        ApiError::plain(
            StatusCode::NOT_FOUND,
            "NotFound",
            "the server could not find the requested resource",
        )
    })
}

pub fn kind(object: &Value) -> &str {
    text(&object["kind"])
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub fn changed(old: &Value, change: &Change<'_>) -> Result<Value, ApiError> {
    let mut new = old.clone();
    match change {
        Change::Replace(body) => new = (*body).clone(),
        Change::Merge(body) => json_patch::merge(&mut new, body),
        Change::Json(body) => {
            let patch: json_patch::Patch =
                serde_json::from_value((*body).clone()).map_err(|_| ApiError::patch())?;
            json_patch::patch(&mut new, &patch).map_err(|_| ApiError::patch())?;
        }
    }
    Ok(new)
}

/// Restores the fields that this kind of write cannot change.
pub fn restore_read_only_fields(api_path: &ApiPath<'_>, is_status: bool, old: &Value, new: &mut Value) {
    if is_status {
        let status = new["status"].take();
        *new = old.clone();
        new["status"] = status;
    } else if api_path.has_status() {
        new["status"] = old["status"].clone();
    }
    for key in [
        "name",
        "namespace",
        "uid",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "generation",
        "resourceVersion",
    ] {
        new["metadata"][key] = old["metadata"][key].clone();
    }
    for key in ["kind", "apiVersion"] {
        new[key] = old[key].clone();
    }
}

/// Removes null fields and empty metadata collections.
pub fn remove_empty_fields(object: &mut Value) {
    if let Some(map) = object.as_object_mut() {
        map.retain(|_, v| !v.is_null());
    }
    if let Some(meta) = object["metadata"].as_object_mut() {
        meta.retain(|_, v| {
            !v.is_null()
                && v.as_object().is_none_or(|m| !m.is_empty())
                && v.as_array().is_none_or(|a| !a.is_empty())
        });
    }
}

pub fn drop_key(value: &mut Value, key: &str) {
    if let Some(map) = value.as_object_mut() {
        map.remove(key);
    }
}

/// Returns the part of an object whose changes increment `metadata.generation`.
pub fn desired(object: &Value) -> Value {
    let mut object = object.clone();
    for key in ["metadata", "status"] {
        drop_key(&mut object, key);
    }
    object
}
