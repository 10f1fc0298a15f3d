//! Makes a backup read every file if a sampled file changed without a new modification time
//! (`docs/design/engines.md#changes-that-keep-the-modification-time`).

use crate::log::log;
use holdfast_engine::sample::Candidates;
use holdfast_engine::{BackupRequest, Listing, TAG_SAMPLE};
use holdfast_protocol::work::EngineKind;

/// Adds the sample to the request's tags, and sets `force_hash_percent` to 100 if the previous snapshot has a stale file.
/// Does nothing if the user chose 0 or 100 percent.
pub(crate) fn if_stale(
    request: &mut BackupRequest,
    candidates: Candidates,
    existing: &Listing,
    engine: EngineKind,
) {
    if matches!(request.options.force_hash_percent, Some(0 | 100)) {
        return;
    }
    let sample = candidates.read(&request.read_from);
    request
        .tags
        .extend(sample.tag().map(|value| (TAG_SAMPLE.to_owned(), value)));
    let source = &request.source;
    // The engine takes unchanged files from the newest of these snapshots.
    let earlier = existing.snapshots.iter().filter(|snapshot| match engine {
        EngineKind::Kopia => snapshot.source == *source,
        EngineKind::Restic => {
            snapshot.source.hostname == source.hostname && snapshot.source.path == source.path
        }
    });
    if let Some(previous) = earlier.max_by_key(|snapshot| snapshot.start)
        && let Some(path) = sample.stale_file(previous.tags.get(TAG_SAMPLE).map(String::as_str))
    {
        log(&format!(
            "reading every file, because the modification time of {path:?} does not show whether it changed"
        ));
        request.options.force_hash_percent = Some(100);
    }
}
