//! Measures the stored bytes of snapshots. kopia's own `--storage-stats` cannot find the data that several sources have in
//! common.

use super::Inventory;
use super::walk::{ChunkWalk, Scope};
use crate::source::Chunk;
use crate::{EngineError, SnapshotInfo, threads};
use holdfast_protocol::ids::SnapshotId;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, TrySendError};
use std::time::{Duration, Instant};

const BATCH_CHUNKS: usize = 1_000;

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
        .map(|measured| (measured.id, measured.bytes))
        .collect()
}

/// The stored bytes of the chunks that `snapshot` has and `previous` lacks. `None` unless every listing of both snapshots
/// can be read within `timeout`, and the index has all their chunks.
pub(crate) fn added_bytes<S: Inventory>(
    source: &S,
    previous: Option<&SnapshotInfo>,
    snapshot: &SnapshotInfo,
    timeout: Duration,
) -> Option<u64> {
    let both: Vec<_> = previous.into_iter().chain([snapshot]).collect();
    let sizes = measure_group(source, &both, Instant::now() + timeout).ok()?;
    if sizes.iter().any(|measured| measured.lacks_chunks) {
        return None;
    }
    Some(sizes.last()?.bytes)
}

struct Measured {
    id: SnapshotId,
    bytes: u64,
    /// Whether the index lacks chunks, which `bytes` therefore omits.
    lacks_chunks: bool,
}

/// Gives each chunk to the first of `snapshots` that has it.
fn measure_group<S: Inventory>(
    source: &S,
    snapshots: &[&SnapshotInfo],
    deadline: Instant,
) -> Result<Vec<Measured>, EngineError> {
    let mut walk = ChunkWalk::new(source, Scope::Stored { deadline });
    let mut sizes = Vec::new();

    for snapshot in snapshots {
        let root = source.stored_root(snapshot)?;
        let (bytes, lacks_chunks) = (AtomicU64::new(0), AtomicBool::new(false));
        let add = |chunks: Vec<Chunk>| {
            chunks.iter().try_for_each(|chunk| {
                match source.position(chunk)? {
                    Some(range) => _ = bytes.fetch_add(range.length + S::INDEX_BYTES, Ordering::Relaxed),
                    None => lacks_chunks.store(true, Ordering::Relaxed),
                }
                Ok(())
            })
        };

        // Searching the index takes as long as the walk, so another thread does that while it keeps up.
        let (sender, batches) = mpsc::sync_channel(8);
        let (walk, add, mut batch) = (&mut walk, &add, Vec::new());
        let visit_all = move || {
            walk.visit_new(snapshot, root, &mut |_, chunk| {
                batch.push(chunk);
                match (batch.len() >= BATCH_CHUNKS).then(|| sender.try_send(std::mem::take(&mut batch))) {
                    Some(Err(TrySendError::Full(batch) | TrySendError::Disconnected(batch))) => add(batch),
                    Some(Ok(())) | None => Ok(()),
                }
            })?;
            add(batch)
        };
        let (visited, searched) = threads::join(visit_all, move || batches.into_iter().try_for_each(add));
        visited.and(searched)?;

        sizes.push(Measured {
            id: snapshot.id.clone(),
            bytes: bytes.into_inner(),
            lacks_chunks: lacks_chunks.into_inner(),
        });
    }
    Ok(sizes)
}
