//! Uncached reads from the API server that tolerate malformed objects (see [`holdfast_api::decode`]).

use super::write::Object;
use holdfast_api::decode::Decoded;
use holdfast_api::names;
use holdfast_api::reference::MAX_NAME_BYTES;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, GetParams, ListParams};
use kube::core::{ObjectList, Request};
use serde::de::DeserializeOwned;

/// Reads an object. Returns `None` if the object or, unlike `Api::get_opt`, its CRD does not exist.
///
/// # Errors
/// If the request fails or the object cannot be decoded.
pub async fn find<K: Object>(api: &Api<K>, name: &str) -> kube::Result<Option<K>> {
    if !is_safe_name(name) {
        return Ok(None);
    }

    let get = if K::metadata_api() {
        Request::get_metadata
    } else {
        Request::get
    };
    let response = send(api, |url| get(url, name, &GetParams::default())).await;
    none_if_not_found(
        response.and_then(|object: Decoded<K>| object.into_object().map_err(kube::Error::SerdeError)),
    )
}

/// Tenants choose names in references. Such a name must neither fail the request nor change its path.
fn is_safe_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..")
        && name.len() <= MAX_NAME_BYTES
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-._:".contains(c))
}

/// Lists objects, following pagination. Logs and skips those that cannot be decoded.
///
/// # Errors
/// If a request fails.
pub async fn list<K: Object>(api: &Api<K>, params: &ListParams) -> kube::Result<Vec<K>> {
    let mut objects = Vec::new();
    for item in list_decoded(api, params).await? {
        match item.into_object() {
            Ok(object) => objects.push(object),
            Err(error) => tracing::warn!(url = api.resource_url(), %error, "skipping a malformed object"),
        }
    }
    Ok(objects)
}

/// Lists every pod that is not a mover, including terminating and finished ones.
///
/// # Errors
/// If a request fails.
pub async fn list_non_mover_pods(api: &Api<Pod>) -> kube::Result<Vec<Pod>> {
    let no_movers = ListParams::default().labels(&format!("!{}", names::OP_LABEL));
    list(api, &no_movers).await
}

/// Like [`list`], for callers that must account for undecodable objects.
///
/// # Errors
/// If a request fails.
pub async fn list_decoded<K: Object>(api: &Api<K>, params: &ListParams) -> kube::Result<Vec<Decoded<K>>> {
    let mut items = Vec::new();
    for_each(api, params, |item| items.push(item)).await?;
    Ok(items)
}

/// Like [`list_decoded`], but keeps only one page in memory.
///
/// # Errors
/// If a request fails. The objects of earlier pages have then been visited.
pub async fn for_each<K: Object>(
    api: &Api<K>,
    params: &ListParams,
    mut visit: impl FnMut(Decoded<K>),
) -> kube::Result<()> {
    let list = if K::metadata_api() {
        Request::list_metadata
    } else {
        Request::list
    };

    let mut params = params.clone();
    loop {
        let page: ObjectList<Decoded<K>> = send(api, |url| list(url, &params)).await?;
        page.items.into_iter().for_each(&mut visit);
        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            return Ok(());
        }
    }
}

pub(super) type HttpRequest = Result<axum::http::Request<Vec<u8>>, kube::core::request::Error>;

/// Sends a request to the URL of `api`, but decodes the response as `T`.
pub(super) async fn send<K: Object, T: DeserializeOwned>(
    api: &Api<K>,
    build: impl FnOnce(&Request) -> HttpRequest,
) -> kube::Result<T> {
    let request = build(&Request::new(api.resource_url())).map_err(kube::Error::BuildRequest)?;
    api.clone().into_client().request(request).await
}

fn none_if_not_found<K>(response: Result<K, kube::Error>) -> Result<Option<K>, kube::Error> {
    match response {
        Ok(object) => Ok(Some(object)),
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::core::Status;

    fn response(code: u16, reason: &str) -> Result<(), kube::Error> {
        let status = Status::failure("404 page not found", reason).with_code(code);
        Err(kube::Error::Api(status.boxed()))
    }

    #[test]
    fn missing_crd_means_object_not_found() {
        assert!(matches!(
            none_if_not_found(response(404, "Failed to parse error data")),
            Ok(None)
        ));
        assert!(matches!(none_if_not_found(response(404, "NotFound")), Ok(None)));
        assert!(matches!(none_if_not_found(Ok(())), Ok(Some(()))));
        // An API server that has not loaded its CRDs yet responds with 503.
        assert!(none_if_not_found(response(503, "Failed to parse error data")).is_err());
        assert!(none_if_not_found(response(403, "Forbidden")).is_err());
    }
}
