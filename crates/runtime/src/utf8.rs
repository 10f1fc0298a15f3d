//! Replaces invalid UTF-8 in the API server's responses, so that one object cannot break a whole list or watch.
//!
//! The API server returns the `fieldsV1` of built-in kinds byte for byte, and any tenant can write them. kube rejects a
//! response that is not UTF-8 before [`holdfast_api::decode`] sees its items.

use axum::body::Bytes;
use axum::http::Request;
use http_body_util::BodyExt as _;
use kube::Client;
use kube::client::Body;

/// Wraps a client so that each invalid sequence in a response body becomes U+FFFD.
#[must_use]
pub fn lossy(client: Client) -> Client {
    let namespace = client.default_namespace().to_owned();
    let service = tower::service_fn(move |request: Request<Body>| {
        let client = client.clone();
        async move {
            let response = client.send(request).await?;
            Ok::<_, kube::Error>(response.map(|body| {
                let mut tail = Vec::new();
                body.map_frame(move |frame| frame.map_data(|chunk| repair(&mut tail, chunk)))
            }))
        }
    });
    Client::new(service, namespace)
}

/// A chunk can end inside a character, so invalid bytes at its end wait in `tail` for the next chunk.
fn repair(tail: &mut Vec<u8>, chunk: Bytes) -> Bytes {
    if tail.is_empty() && std::str::from_utf8(&chunk).is_ok() {
        return chunk;
    }

    let mut input = std::mem::take(tail);
    input.extend_from_slice(&chunk);

    let mut output = String::with_capacity(input.len());
    for part in input.utf8_chunks() {
        if !tail.is_empty() {
            output.push(char::REPLACEMENT_CHARACTER);
        }
        output.push_str(part.valid());
        *tail = part.invalid().to_vec();
    }
    Bytes::from(output)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read;
    use k8s_openapi::api::coordination::v1::Lease;
    use kube::Api;
    use kube::api::ListParams;

    #[tokio::test]
    async fn invalid_byte_in_managed_fields_does_not_break_a_list() {
        let mut list = br#"{"items":[{"metadata":{"name":"bad","managedFields":[{"fieldsV1":{"f:"#.to_vec();
        list.push(0xff);
        list.extend_from_slice(br#"":{}}}]}},{"metadata":{"name":"good"}}]}"#);
        let router = axum::Router::new().fallback(move || async move { list });
        let client = Client::new(router, "a");
        let params = ListParams::default();

        let strict: Api<Lease> = Api::all(client.clone());
        assert!(read::list(&strict, &params).await.is_err());
        let tolerant: Api<Lease> = Api::all(lossy(client));
        assert_eq!(read::list(&tolerant, &params).await.unwrap().len(), 2);
    }

    #[test]
    fn result_does_not_depend_on_chunk_boundaries() {
        let input = b"a\xc3\xa9\xff\xfe\xf0\x9f\x92\xbe\xe2\x82z\n";
        for size in 1..=input.len() {
            let mut tail = Vec::new();
            let mut output = Vec::new();
            for chunk in input.chunks(size) {
                output.extend_from_slice(&repair(&mut tail, Bytes::copy_from_slice(chunk)));
            }
            assert_eq!(output, String::from_utf8_lossy(input).as_bytes(), "{size}");
        }
    }
}
