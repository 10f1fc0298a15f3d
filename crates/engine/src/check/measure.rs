//! Measures the stored bytes of snapshots. kopia's own `--storage-stats` cannot find the data that several sources have in
//! common.

use super::Inventory;
use super::walk::{ChunkWalk, Scope};
use crate::{EngineError, SnapshotInfo};
use holdfast_protocol::ids::SnapshotId;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Implements [`crate::Repository::measure`] with the source that `open` returns.
pub(crate) fn measure<S: Inventory>(
    open: impl FnOnce() -> Result<S, EngineError>,
    groups: &[Vec<&SnapshotInfo>],
    timeout: Duration,
) -> BTreeMap<SnapshotId, u64> {
    let deadline = Instant::now() + timeout;
    let log = |error: &EngineError| eprintln!("cannot measure backups: {}", error.why());
    let Ok(source) = open().inspect_err(log) else {
        return BTreeMap::new();
    };

    groups
        .iter()
        .take_while(|_| Instant::now() < deadline)
        .filter_map(|group| measure_group(&source, group, deadline).inspect_err(log).ok())
        .flatten()
        .collect()
}

/// Gives each chunk to the first of `snapshots` that has it.
fn measure_group<S: Inventory>(
    source: &S,
    snapshots: &[&SnapshotInfo],
    deadline: Instant,
) -> Result<Vec<(SnapshotId, u64)>, EngineError> {
    let mut walk = ChunkWalk::new(source, Scope::Stored { deadline });
    let mut sizes = Vec::new();

    for snapshot in snapshots {
        let mut bytes = 0;
        walk.visit_new(source.stored_root(snapshot)?, &mut |_, chunk| {
            if let Some(range) = source.position(&chunk)? {
                bytes += range.length + S::INDEX_BYTES;
            }
            Ok(())
        })?;
        sizes.push((snapshot.id.clone(), bytes));
    }
    Ok(sizes)
}
