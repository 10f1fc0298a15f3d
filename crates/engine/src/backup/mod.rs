//! The steps of a backup that both engines share: validating the request, inspecting the volume before it is read, and following it afterwards.

pub(crate) mod changes;
pub(crate) mod databases;
pub(crate) mod exclusions;
pub(crate) mod live;
pub(crate) mod read_error;
mod renames;
pub(crate) mod request;
mod rules;
pub mod sample;
pub mod savings;
pub(crate) mod sparse;
pub(crate) mod stale;
pub(crate) mod stored;
pub mod survey;
pub mod system_entries;

use crate::{BackupRequest, EngineError, Repository, SnapshotInfo};
use stale::Risk;
use std::collections::BTreeMap;
use survey::{Prepare, Survey};

/// The number of files that a backup lacks because they were replaced while it listed them. Only format 2 has this tag.
pub(crate) fn missing_files(tags: &BTreeMap<String, String>) -> u64 {
    tags.get("holdfast-missing")
        .map_or(0, |count| count.parse().unwrap_or(1))
}

/// What the safeguards before the reading of a volume leave for those during and after it.
pub(crate) struct Prepared {
    pub(crate) paged_files: databases::PagedFiles,
    pub(crate) surveyed: live::Surveyed,
    /// The size of the files.
    pub(crate) bytes: u64,
    /// The time before the survey.
    pub(crate) started: jiff::Timestamp,
    pub(crate) stale: stale::Stale,
}

/// Runs the safeguards that precede the reading of a directory, with the engine's `survey` of it. They complete the request's
/// tags, and find the files of which `parent` may have outdated contents.
pub(crate) fn prepare(
    repository: &dyn Repository,
    request: &mut BackupRequest,
    parent: Option<&SnapshotInfo>,
    survey: impl FnOnce(&mut BackupRequest, Risk<'_>) -> Result<Survey, EngineError>,
    prepare: Prepare<'_>,
) -> Result<Prepared, EngineError> {
    if !live::is_copy(request) {
        // Otherwise a file that was written just before the backup would count as changed during it.
        std::thread::sleep(live::TICK);
    }
    let started = jiff::Timestamp::now();
    let record = parent.and_then(changes::Record::of);
    let risk = Risk::of(parent, record.as_ref());
    let root = request.read_from.metadata();
    let mut survey = survey(request, risk)?;
    let mut surveyed = std::mem::take(&mut survey.surveyed);
    if let Ok(root) = root {
        surveyed.add(&request.read_from, &root);
    }
    let changes = std::mem::take(&mut survey.changes);
    let paged_files = std::mem::take(&mut survey.paged_files);

    let bytes = survey.bytes;
    let has_hidden_writes = sample::check(request, std::mem::take(&mut survey.candidates), parent);
    prepare(request, survey, parent);
    let stale = stale::check(repository, request, risk, changes, started, has_hidden_writes);
    Ok(Prepared {
        paged_files,
        surveyed,
        bytes,
        started,
        stale,
    })
}
