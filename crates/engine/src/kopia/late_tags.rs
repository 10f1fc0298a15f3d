//! Reads what backups of format 2 recorded after their snapshot was saved.
//!
//! Only the pins of a saved snapshot can change. The engine therefore presents a pin of the form `holdfast-NAME:VALUE` as a tag.

use crate::TAG_PREFIX;
use holdfast_protocol::metadata::BackupMetadata;
use std::collections::BTreeMap;

const CHANGED_DATABASE: &str = "holdfast-changed-database";

/// Changes the `tags` as the `pin` says. Returns false for an ordinary pin.
pub(super) fn apply(tags: &mut BTreeMap<String, String>, pin: &str) -> bool {
    match pin.split_once(':') {
        Some((CHANGED_DATABASE, name)) => {
            if let Some(mut metadata) = BackupMetadata::from_tags(tags) {
                metadata.changed_database = Some(name.to_owned());
                tags.extend([metadata.tag()]);
            }
        }
        Some((key, value)) if key.starts_with(TAG_PREFIX) => {
            _ = tags.insert(key.to_owned(), value.to_owned())
        }
        Some(_) | None => return false,
    }
    true
}
