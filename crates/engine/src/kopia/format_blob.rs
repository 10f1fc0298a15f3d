//! Reads the blobs that describe a repository without a kopia process, which would download every index.
//!
//! This is only a shortcut. If it gives no result or an unexpected one, the caller asks kopia, which reports the cause.

use crate::Location;
use crate::backend::client::Client;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use holdfast_kopia_format::FORMAT_BLOB;
use holdfast_protocol::ids::RepositoryId;
use object_store::ObjectStoreExt as _;
use serde::Deserialize;
use std::time::Duration;
use std::{fs, io};

/// The blob with the Object Lock settings. Old repositories lack it.
const RETENTION_BLOB: &str = "kopia.blobcfg";
/// The time limit for reading the unique id. It is short, because a connected kopia reports the id about as fast.
const ID_TIMEOUT: Duration = Duration::from_secs(2);
const FINGERPRINT_TIMEOUT: Duration = Duration::from_secs(10);

/// The id as `kopia repository status` prints it. `None` after any error, and for storage that only kopia can read.
pub(super) fn unique_id(at: &Location) -> Option<RepositoryId> {
    read_with_id(at).map(|(_, id)| id)
}

/// The format blob and its id. `None` as for [`unique_id`].
pub(super) fn read_with_id(at: &Location) -> Option<(Vec<u8>, RepositoryId)> {
    let blob = read(at, FORMAT_BLOB, ID_TIMEOUT)?;
    let id = parse(&blob)?;
    Some((blob, id))
}

/// Whether a bucket answers that it has no format blob, or an empty one.
pub(super) fn is_absent(at: &Location) -> bool {
    at.directory().is_none() && read(at, FORMAT_BLOB, ID_TIMEOUT).is_some_and(|blob| blob.is_empty())
}

/// Implements [`crate::Engine::fingerprint`].
pub(super) fn fingerprint(at: &Location) -> Option<String> {
    let at = at.with_region();
    let format = read(&at, FORMAT_BLOB, FINGERPRINT_TIMEOUT).filter(|blob| parse(blob).is_some())?;
    let retention = read(&at, RETENTION_BLOB, FINGERPRINT_TIMEOUT)?;
    Some(crate::fingerprint(&[format, retention]))
}

/// The content of a blob, which is empty if the blob does not exist.
fn read(at: &Location, blob: &str, timeout: Duration) -> Option<Vec<u8>> {
    if at.point_in_time().is_some() {
        return None;
    }

    let Some(root) = at.directory() else {
        return download(at, blob, timeout);
    };

    match fs::read(root.join(format!("{blob}.f"))) {
        Ok(content) => Some(content),
        Err(error) => (error.kind() == io::ErrorKind::NotFound).then(Vec::new),
    }
}

fn download(at: &Location, blob: &str, timeout: Duration) -> Option<Vec<u8>> {
    let key = super::reader::object_key(at.prefix(), blob)?;
    let Client { store, runtime, .. } = Client::of(at).ok()?;
    let get = async move { store.get(&key).await?.bytes().await };
    // The caller's thread may run another runtime, in which this one cannot block.
    let task = runtime.spawn(async move { tokio::time::timeout(timeout, get).await });

    match futures::executor::block_on(task).ok()?.ok()? {
        Ok(content) => Some(content.to_vec()),
        Err(error) => matches!(error, object_store::Error::NotFound { .. }).then(Vec::new),
    }
}

/// The unique id in a format blob.
pub(super) fn parse(blob: &[u8]) -> Option<RepositoryId> {
    #[derive(Deserialize)]
    struct Format {
        #[serde(rename = "uniqueID")]
        unique_id: String,
    }

    let format: Format = serde_json::from_slice(blob).ok()?;
    let id = BASE64_STANDARD.decode(format.unique_id).ok()?;
    let digits: Vec<String> = id.iter().map(|byte| format!("{byte:02x}")).collect();
    (!digits.is_empty()).then(|| digits.concat().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_hexadecimal_or_unknown() {
        assert_eq!(
            parse(br#"{"tool":"x","uniqueID":"AAr/"}"#).as_deref(),
            Some("000aff")
        );
        for blob in ["", "{}", r#"{"uniqueID":""}"#, r#"{"uniqueID":"?"}"#] {
            assert_eq!(parse(blob.as_bytes()), None, "{blob}");
        }
    }
}
