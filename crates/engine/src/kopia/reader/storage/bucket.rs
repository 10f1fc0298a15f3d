//! The blobs of a Kopia repository in S3, Azure or Google Cloud (kopia's `repo/blob/s3`, `azure` and `gcs`).

use crate::backend::client::Client;
use crate::backend::listing::{self, Depth};
use crate::{Location, diagnosis};
use bytes::Bytes;
use futures::TryStreamExt as _;
use holdfast_kopia_format::{Blob, Error, ObjectLock, Storage};
use jiff::Timestamp;
use object_store::path::Path;
use object_store::{Attribute, ObjectStoreExt as _, PutOptions};
use parking_lot::Mutex;
use reqwest::header::HeaderMap;
use serde_json::Value;
use std::fmt::Display;
use std::ops::Range;

/// The optional object in which a user names an S3 storage class for each kind of blob.
const STORAGE_CONFIG: &str = ".storageconfig";

pub(super) struct BucketStorage {
    client: Client,
    /// Need not end with a slash.
    prefix: String,
    is_s3: bool,
    /// The content of [`STORAGE_CONFIG`], from the first upload on.
    config: Mutex<Option<Value>>,
}

impl BucketStorage {
    pub(super) fn new(at: &Location) -> Result<Self, Error> {
        Ok(Self {
            client: Client::of(at).map_err(failed)?,
            prefix: at.prefix().to_owned(),
            is_s3: matches!(at, Location::S3(_)),
            config: Mutex::default(),
        })
    }

    fn key(&self, name: &str) -> Result<Path, Error> {
        object_key(&self.prefix, name).ok_or_else(|| Error::Unsupported("an unusual prefix".to_owned()))
    }

    /// `None` if the object does not exist.
    fn send<T>(&self, request: impl Future<Output = object_store::Result<T>>) -> Result<Option<T>, Error> {
        match self.client.runtime.block_on(request) {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            result => result.map(Some).map_err(|cause| refused(&cause)),
        }
    }

    /// The class of the first rule whose prefix matches. `None` selects the bucket's default.
    fn storage_class(&self, name: &str) -> Result<Option<String>, Error> {
        let mut config = self.config.lock();
        if config.is_none() && self.is_s3 {
            let key = self.key(STORAGE_CONFIG)?;
            let json = self.send(async { self.client.store.get(&key).await?.bytes().await })?;
            // Like kopia, this ignores whatever follows the first value.
            let json = json.unwrap_or_else(|| "null".into());
            let first = serde_json::Deserializer::from_slice(&json).into_iter().next();
            let invalid = || Error::Damaged(format!("{key} is not valid JSON, so correct or delete it"));
            *config = Some(first.and_then(Result::ok).ok_or_else(invalid)?);
        }

        let rules = config
            .iter()
            .filter_map(|config| field(config, "blobOptions")?.as_array());
        let rule = rules
            .flatten()
            .find(|rule| name.starts_with(text(rule, "prefix")));
        let class = rule.map(|rule| text(rule, "storageClass").to_owned());
        Ok(class.filter(|class| !class.is_empty()))
    }
}

/// kopia ignores the case of a field's name.
fn field<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    let mut fields = object.as_object()?.iter();
    Some(fields.rfind(|(key, _)| key.eq_ignore_ascii_case(name))?.1)
}

fn text<'a>(object: &'a Value, name: &str) -> &'a str {
    field(object, name).and_then(Value::as_str).unwrap_or_default()
}

/// The key of a blob. `None` if the client would change it: without its leading slash, it is the key of another repository.
pub(in crate::kopia) fn object_key(prefix: &str, blob: &str) -> Option<Path> {
    let name = format!("{prefix}{blob}");
    Path::parse(&name).ok().filter(|key| key.as_ref() == name)
}

impl Storage for BucketStorage {
    fn list(&self, prefix: &str) -> Result<Vec<Blob>, Error> {
        let Client { store, runtime, .. } = &self.client;
        let prefix = format!("{}{prefix}", self.prefix);
        let mut blobs = Vec::new();

        // Other repositories may be below this one.
        let listed = listing::pages(store.as_ref(), &prefix, Depth::Children).try_for_each(|page| {
            blobs.extend(page.objects.iter().filter_map(|object| {
                let name = object.location.as_ref().strip_prefix(&self.prefix)?;
                Some(Blob {
                    name: name.to_owned(),
                    bytes: object.size,
                })
            }));
            futures::future::ok(())
        });
        runtime.block_on(listed).map_err(|cause| refused(&cause))?;
        Ok(blobs)
    }

    fn read(&self, name: &str, range: Range<u64>) -> Result<Vec<u8>, Error> {
        let bytes = self.send(self.client.store.get_range(&self.key(name)?, range))?;
        bytes
            .map(Vec::from)
            .ok_or_else(|| Error::Damaged(format!("{name} does not exist")))
    }

    fn write(&self, name: &str, bytes: Bytes, lock: Option<&ObjectLock>) -> Result<(), Error> {
        let mut options = PutOptions::default();
        options
            .attributes
            .insert(Attribute::ContentType, "application/x-kopia".into());
        if let Some(class) = self.storage_class(name)? {
            options.attributes.insert(Attribute::StorageClass, class.into());
        }
        if let Some(lock) = lock {
            let headers = lock_headers(lock).filter(|_| self.is_s3);
            let unsupported = || Error::Unsupported("these Object Lock settings".to_owned());
            options.extensions.insert(headers.ok_or_else(unsupported)?);
        }

        let Client { store, runtime, .. } = &self.client;
        let written = runtime.block_on(store.put_opts(&self.key(name)?, bytes.into(), options));
        written.map(drop).map_err(|cause| refused(&cause))
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        self.send(self.client.delete(&self.key(name)?)).map(drop)
    }
}

fn lock_headers(lock: &ObjectLock) -> Option<HeaderMap> {
    let until = Timestamp::now().checked_add(lock.period).ok()?;
    let mut headers = HeaderMap::new();
    headers.insert("x-amz-object-lock-mode", lock.mode.parse().ok()?);
    headers.insert(
        "x-amz-object-lock-retain-until-date",
        format!("{until:.0}").parse().ok()?,
    );
    Some(headers)
}

fn refused(cause: &object_store::Error) -> Error {
    failed(diagnosis::with_root_cause(cause))
}

fn failed(cause: impl Display) -> Error {
    Error::Storage(cause.to_string())
}
