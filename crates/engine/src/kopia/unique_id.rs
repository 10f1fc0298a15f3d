//! Reads a repository's unique id from its format blob, which is plain JSON, without the cost of a kopia process.
//!
//! This is only a shortcut. If it gives no id or an unexpected one, the caller asks kopia, which reports the cause.

use super::layout::FORMAT;
use crate::Location;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use object_store::ObjectStoreExt as _;
use object_store::path::Path;
use serde::Deserialize;
use std::time::Duration;
use std::{fs, thread};

/// The name of the format blob in remote storage.
const BLOB: &str = "kopia.repository";
const TIMEOUT: Duration = Duration::from_secs(2);

/// The id as `kopia repository status` prints it. `None` after any error, and for storage that only kopia can read.
pub(super) fn read(at: &Location) -> Option<String> {
    if at.point_in_time().is_some() {
        return None;
    }
    let blob = match at.directory() {
        Some(root) => fs::read(root.join(FORMAT)).ok()?,
        // A new thread can start a runtime whatever the caller's thread runs.
        None => thread::scope(|scope| scope.spawn(|| download(at)).join()).ok()??,
    };
    parse(&blob)
}

fn download(at: &Location) -> Option<Vec<u8>> {
    let name = format!("{}{BLOB}", at.prefix());
    let key = Path::parse(&name).ok()?;
    // Parsing drops a leading slash, which would name the blob of another repository.
    if key.to_string() != name {
        return None;
    }
    let store = at.object_store().ok()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .ok()?;
    let get = async { store.get(&key).await.ok()?.bytes().await.ok() };
    let blob = runtime.block_on(async { tokio::time::timeout(TIMEOUT, get).await });
    // Dropping the runtime would wait for a DNS query that hangs.
    runtime.shutdown_background();
    Some(blob.ok()??.to_vec())
}

fn parse(blob: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Format {
        #[serde(rename = "uniqueID")]
        unique_id: String,
    }
    let format: Format = serde_json::from_slice(blob).ok()?;
    let id = BASE64_STANDARD.decode(format.unique_id).ok()?;
    let digits: Vec<String> = id.iter().map(|byte| format!("{byte:02x}")).collect();
    (!digits.is_empty()).then(|| digits.concat())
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
