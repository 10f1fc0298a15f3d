//! Records a changed database in a Kopia snapshot (`docs/design/backups.md#recording-a-changed-database`).
//!
//! The tags of a snapshot are fixed before kopia reads the first file, and only its pins can change afterwards. The name
//! is therefore stored as a pin, which the engine presents as a part of the tags.

use super::Connection;
use super::command::{Access, Call};
use crate::backup::databases;
use crate::{EngineError, SnapshotInfo};
use std::collections::BTreeMap;

/// The start of the pin, which the database's name follows.
pub(super) const PIN_PREFIX: &str = "holdfast-changed-database:";

impl Connection {
    /// Stores the `name` of a changed database, which gives the snapshot a new ID.
    pub(super) fn record_changed_database(
        &self,
        snapshot: &SnapshotInfo,
        name: &str,
    ) -> Result<(), EngineError> {
        const CONTEXT: &str = "cannot record that a database changed during the backup";

        super::check_manifest_ids(CONTEXT, std::slice::from_ref(&snapshot.id))?;
        self.connect_for_writing(CONTEXT)?;

        let pin = format!("--add={PIN_PREFIX}{name}");
        let arguments = ["snapshot", "pin", snapshot.id.as_str(), pin.as_str()];
        let call = Call::new(CONTEXT, Access::ReadWrite, arguments);
        self.session.run_checked(&call).map(drop)
    }
}

/// Whether `found` is the snapshot `original` after [`Connection::record_changed_database`].
pub(super) fn is_recorded_copy(found: &SnapshotInfo, original: &SnapshotInfo) -> bool {
    found.id != original.id
        && found.source == original.source
        && found.start == original.start
        && databases::recorded(&found.tags).is_some()
}

/// Gives each snapshot's changed database to its other IDs. A concurrent writer can bring the original manifest back.
pub(super) fn share_among_copies(snapshots: &mut [SnapshotInfo]) {
    let key = |snapshot: &SnapshotInfo| (snapshot.start, snapshot.snapshot_uid.clone());
    let names: BTreeMap<_, _> = snapshots
        .iter()
        .filter_map(|snapshot| Some((key(snapshot), databases::recorded(&snapshot.tags)?)))
        .collect();

    for snapshot in snapshots {
        if let Some(name) = names.get(&key(snapshot)) {
            databases::record(&mut snapshot.tags, name);
        }
    }
}
