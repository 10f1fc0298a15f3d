//! Finds damaged Restic snapshots with the engine's data check. rustic's own check reports packs rather than snapshots.

use super::Connection;
use super::reader::Blobs;
use crate::check::{self, Inventory as _};
use crate::{Damage, EngineError, SnapshotInfo, outage};

pub(super) const CONTEXT: &str = "cannot verify backups";

impl Connection {
    /// Implements [`crate::Repository::verify`].
    pub(super) fn find_damage(
        &self,
        snapshots: &[SnapshotInfo],
        read_percent: u8,
    ) -> Result<Vec<Damage>, EngineError> {
        let source = outage::retry(|| Blobs::open(self))?;
        let existing = snapshots
            .iter()
            .filter(|snapshot| source.stored_root(snapshot).is_ok() || self.storage.may_exist(&snapshot.id));
        let damage = check::find_damage(&source, existing, read_percent)?;

        // Snapshots also appear to be deleted when the whole repository is unmounted.
        outage::retry(|| self.check_unique_id(CONTEXT))?;
        Ok(damage)
    }
}
