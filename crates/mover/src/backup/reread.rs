//! Makes a backup read every file if a file may have changed without a new modification time
//! (`docs/design/engines.md#changes-that-keep-the-modification-time`).

use crate::log::log;
use holdfast_engine::backup::sample::Candidates;
use holdfast_engine::{BackupRequest, SnapshotInfo, TAG_SAMPLE};
use holdfast_protocol::metadata::BackupMetadata;
use holdfast_protocol::work::EngineKind;

/// Adds the sample to the request's tags, and sets `force_hash_percent` to 100 if the previous snapshot has a stale file.
/// Takes no sample if the user chose 0 or 100 percent.
pub(crate) fn if_stale(
    request: &mut BackupRequest,
    candidates: Candidates,
    previous: Option<&SnapshotInfo>,
    engine: EngineKind,
) {
    let configured = request.options.force_hash_percent;

    // A rollback can bring back other contents with the size and time that its safety backup has. Restic compares the ctime.
    let follows_rollback = engine == EngineKind::Kopia
        && previous
            .and_then(|snapshot| BackupMetadata::from_tags(&snapshot.tags))
            .is_some_and(|tag| tag.safety);
    if follows_rollback {
        log("reading every file, because the previous backup is that of a rollback");
        request.options.force_hash_percent = Some(100);
    }

    if matches!(configured, Some(0 | 100)) {
        return;
    }
    let sample = candidates.read(&request.read_from);
    if let Some(value) = sample.tag() {
        request.tags.insert(TAG_SAMPLE.to_owned(), value);
    }

    if let Some(previous) = previous
        && let Some(path) = sample.stale_file(previous.tags.get(TAG_SAMPLE).map(String::as_str))
    {
        log(&format!(
            "reading every file, because the modification time of {path:?} does not show whether it changed"
        ));
        request.options.force_hash_percent = Some(100);
    }
}
