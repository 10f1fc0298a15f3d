//! Reads a list from the API server one page at a time, so that memory does not grow with the list.

use futures::AsyncReadExt as _;
use holdfast_api::decode::Decoded;
use kube::api::ListParams;
use kube::core::{ObjectList, Request};
use kube::{Api, Resource};
use serde::de::DeserializeOwned;

/// The most objects in a page.
const MAX_OBJECTS: u32 = 500;
/// The most bytes of JSON in a page of several objects. One object can be larger than a megabyte.
const MAX_BYTES: u64 = 16 << 20;
/// After a page with fewer bytes than this, the next request asks for twice as many objects.
const SMALL_PAGE_BYTES: u64 = MAX_BYTES / 4;
/// After a page that exceeds [`MAX_BYTES`], the number of objects is divided by this.
const SHRINK_FACTOR: u32 = 8;

/// The pages of one list.
pub struct Pages<K> {
    api: Api<K>,
    /// The parameters of the next request.
    pub params: ListParams,
    is_done: bool,
}

impl<K: Resource + Clone + DeserializeOwned> Pages<K> {
    /// Prepares the list. Nothing is sent yet.
    pub fn new(api: Api<K>, params: ListParams) -> Self {
        Self {
            api,
            params,
            is_done: false,
        }
    }

    /// Returns the next page, or `None` after the last. An object that cannot be decoded is skipped with a warning.
    ///
    /// # Errors
    /// If a request fails or its response is not a list.
    pub async fn next(&mut self) -> Result<Option<Vec<K>>, kube::Error> {
        if self.is_done {
            return Ok(None);
        }

        let page: ObjectList<Decoded<K>> =
            serde_json::from_slice(&self.download().await?).map_err(kube::Error::SerdeError)?;
        self.params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        self.is_done = self.params.continue_token.is_none();

        let url = self.api.resource_url();
        let mut objects = Vec::new();
        for item in page.items {
            match item.into_object() {
                Ok(object) => objects.push(object),
                Err(error) => super::warn(&format!("the output omits an object in {url}: {error}")),
            }
        }
        Ok(Some(objects))
    }

    /// Downloads the next page. Asks again for fewer objects if the response exceeds [`MAX_BYTES`].
    async fn download(&mut self) -> Result<Vec<u8>, kube::Error> {
        let client = self.api.clone().into_client();
        let url = Request::new(self.api.resource_url());

        loop {
            let objects = *self.params.limit.get_or_insert(MAX_OBJECTS);
            let request = if K::metadata_api() {
                url.list_metadata(&self.params)
            } else {
                url.list(&self.params)
            };
            let response = client
                .request_stream(request.map_err(kube::Error::BuildRequest)?)
                .await?;

            let max_bytes = if objects > 1 { MAX_BYTES } else { u64::MAX };
            let mut body = Vec::new();
            let mut response = std::pin::pin!(response.take(max_bytes));
            response
                .read_to_end(&mut body)
                .await
                .map_err(kube::Error::ReadEvents)?;

            let is_truncated = response.limit() == 0;
            if is_truncated {
                self.params.limit = Some(objects.div_ceil(SHRINK_FACTOR));
                continue;
            }

            if (body.len() as u64) < SMALL_PAGE_BYTES {
                self.params.limit = Some(MAX_OBJECTS.min(objects * 2));
            }
            return Ok(body);
        }
    }
}
