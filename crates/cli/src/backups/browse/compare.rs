//! Compares two backups that no single session serves, because they have different identities or repositories
//! (`docs/design/browse.md`). Each session is subject to its own access check.

use std::collections::BTreeMap;

use anyhow::Result;
use holdfast_protocol::browse::{Backup, Change, File};

use super::protocol::{Client, Depth, Missing, path_of};

/// How the contents of two files are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evidence {
    /// Both backups are in one repository.
    Fingerprint,
    /// Fingerprints depend on the repository's key, so a change is detected as a backup detects it.
    SizeAndTime,
}

/// The differences at or below `path`, sorted by path. Holds the listing of the older backup in memory.
///
/// # Errors
/// With [`Missing`] if neither backup has the path.
pub async fn diff(
    (older_client, older): (&mut Client, &Backup),
    (newer_client, newer): (&mut Client, &Backup),
    path: &str,
    evidence: Evidence,
) -> Result<Vec<Change>> {
    let same_contents: fn(&File, &File) -> bool = match evidence {
        Evidence::Fingerprint => File::has_same_fingerprint,
        Evidence::SizeAndTime => |a, b| (a.size, a.modified, &a.target) == (b.size, b.modified, &b.target),
    };
    let listed = older_client.list(older, path, Depth::Recursive).await;
    let is_in_older = listed.is_ok();
    let files = or_empty(listed)?.into_iter();
    let mut before: BTreeMap<_, _> = files.map(|file| (file.bytes().to_vec(), file)).collect();

    let mut changes = Vec::new();
    let compare = |after: &File| {
        changes.extend(Change::between(
            before.remove(after.bytes()),
            Some(after.clone()),
            same_contents,
        ));
        false
    };
    let listed = newer_client
        .list_filtered(newer, path, Depth::Recursive, compare)
        .await;
    if is_in_older { or_empty(listed) } else { listed }?;

    changes.extend(before.into_values().map(|file| Change {
        before: Some(file),
        after: None,
    }));
    changes.sort_by(|a, b| path_of(a).split('/').cmp(path_of(b).split('/')));
    Ok(changes)
}

fn or_empty(listed: Result<Vec<File>>) -> Result<Vec<File>> {
    match listed {
        Err(error) if error.is::<Missing>() => Ok(Vec::new()),
        listed => listed,
    }
}
