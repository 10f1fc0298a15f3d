//! Records in a Kopia snapshot what is known only after its backup (`docs/design/backups.md#recording-a-changed-database`).
//!
//! The tags of a snapshot are fixed before kopia reads the first file, and only its pins can change afterwards. The engine
//! therefore presents a pin of the form `holdfast-NAME:VALUE` as a tag.

use super::Connection;
use super::command::{Access, Call};
use crate::backup::databases;
use crate::{EngineError, SnapshotInfo, TAG_PREFIX};
use std::collections::BTreeMap;

const CHANGED_DATABASE: &str = "holdfast-changed-database";

/// The pin that records the `name` of a changed database.
pub(super) fn changed_database(name: String) -> String {
    format!("{CHANGED_DATABASE}:{name}")
}

/// Changes the `tags` as the `pin` says. Returns false for an ordinary pin.
pub(super) fn apply(tags: &mut BTreeMap<String, String>, pin: &str) -> bool {
    match pin.split_once(':') {
        Some((CHANGED_DATABASE, name)) => databases::record(tags, name),
        Some((key, value)) if key.starts_with(TAG_PREFIX) => {
            _ = tags.insert(key.to_owned(), value.to_owned())
        }
        Some(_) | None => return false,
    }
    true
}

impl Connection {
    /// Stores the `pins`, which gives the snapshot a new ID.
    pub(super) fn add_late_tags(&self, snapshot: &SnapshotInfo, pins: &[String]) -> Result<(), EngineError> {
        const CONTEXT: &str = "cannot record what changed during the backup";

        super::check_manifest_ids(CONTEXT, std::slice::from_ref(&snapshot.id))?;
        self.connect_for_writing(CONTEXT)?;

        let mut call = Call::new(
            CONTEXT,
            Access::ReadWrite,
            ["snapshot", "pin", snapshot.id.as_str()],
        );
        call.arguments
            .extend(pins.iter().map(|pin| format!("--add={pin}").into()));
        self.session.run_checked(&call).map(drop)
    }
}

/// Whether `found` is the snapshot `original` after [`Connection::add_late_tags`].
pub(super) fn is_recorded_copy(found: &SnapshotInfo, original: &SnapshotInfo) -> bool {
    found.id != original.id
        && found.source == original.source
        && found.start == original.start
        && found.tags != original.tags
}
