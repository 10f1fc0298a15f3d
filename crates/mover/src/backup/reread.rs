//! Makes a backup read every file if a file may have changed without a new modification time
//! (`docs/design/engines.md#changes-that-keep-the-modification-time`).

use crate::log::log;
use holdfast_engine::backup::sample::Candidates;
use holdfast_engine::{BackupRequest, SnapshotInfo, TAG_SAMPLE};

/// Adds the sample to the request's tags, and sets `force_hash_percent` to 100 if the previous snapshot has a stale file.
/// Takes no sample if the user chose 0 or 100 percent.
pub(crate) fn if_stale(request: &mut BackupRequest, candidates: Candidates, previous: Option<&SnapshotInfo>) {
    if matches!(request.options.force_hash_percent, Some(0 | 100)) {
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
