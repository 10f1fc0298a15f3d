//! Deletes objects directly from a bucket, to simulate a driver's retention or a manual cleanup.

use anyhow::{Result, ensure};
use futures::TryStreamExt as _;
use object_store::path::Path;
use object_store::{ObjectStore as _, ObjectStoreExt as _};

use crate::bucket::Bucket;

/// Arguments of `holdfast-testkit remove`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    bucket: Bucket,
    /// An object key or a directory-like prefix.
    path: String,
}

/// Deletes the objects. Fails if none match.
pub async fn run(args: &Args) -> Result<()> {
    let store = args.bucket.open()?;
    let path = Path::from(args.path.as_str());
    let mut keys: Vec<Path> = store
        .list(Some(&path))
        .map_ok(|object| object.location)
        .try_collect()
        .await?;
    if store.head(&path).await.is_ok() {
        keys.push(path);
    }
    ensure!(!keys.is_empty(), "no objects under {}", args.path);
    for key in &keys {
        store.delete(key).await?;
        println!("{key} was removed");
    }
    Ok(())
}
