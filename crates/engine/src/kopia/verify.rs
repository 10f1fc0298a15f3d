//! Finds damaged Kopia snapshots with `kopia snapshot verify` and the engine's data check
//! (`docs/design/engines.md#verification`).
//!
//! kopia reads only the directories, because it samples whole files, and so rarely reads one of a few large files. It reports
//! shared data for one snapshot only, and can mistake a dropped connection for truncation, so only the data check declares
//! damage. Snapshots are addressed by their root object, which stays valid if they are pinned or pruned meanwhile.

use super::classify::{self, CommandPhase, DAMAGE};
use super::command::{Access, Call, FULL_STDERR_LIMIT};
use super::reader::KopiaSource;
use super::{Connection, metadata, output};
use crate::check;
use crate::source::Source as _;
use crate::{Damage, EngineError, READ_NOTHING, RestoreOptions, SnapshotInfo};
use holdfast_protocol::work::VerifyTuning;
use serde::Deserialize;
use std::collections::BTreeSet;

const CONTEXT: &str = "cannot verify backups";

/// The errors after which a verification stops, unless the user sets a limit.
const DEFAULT_MAX_ERRORS: u32 = 10_000;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Report {
    error_strings: Vec<String>,
}

/// Flags of `snapshot verify`.
fn flags(tuning: VerifyTuning) -> impl Iterator<Item = String> {
    let max_errors = tuning.max_errors.filter(|count| *count > 0);
    [
        ("max-errors", max_errors.or(Some(DEFAULT_MAX_ERRORS))),
        ("parallel", tuning.parallel),
        ("file-parallelism", tuning.file_parallelism),
        ("file-queue-length", tuning.file_queue_length),
    ]
    .into_iter()
    .filter_map(|(flag, value)| Some(format!("--{flag}={}", value?)))
}

impl Connection {
    /// Sets the limits of later verifications and restores.
    pub fn tune(&mut self, tuning: VerifyTuning) {
        self.tuning = tuning;
    }

    pub(super) fn find_damage(
        &self,
        snapshots: &[SnapshotInfo],
        read_percent: u8,
    ) -> Result<Vec<Damage>, EngineError> {
        let mut roots = metadata::named_by(snapshots);
        roots.extend(snapshots.iter().filter_map(|snapshot| snapshot.root.clone()));
        if snapshots.is_empty() {
            return Ok(Vec::new());
        }

        let errors = self.verification_errors(&roots)?;
        let lacks_root = snapshots.iter().any(|snapshot| snapshot.root.is_none());
        let is_suspect = !errors.is_empty() || lacks_root;
        if read_percent == READ_NOTHING && !is_suspect && !self.has_truncated_packs()? {
            return Ok(Vec::new());
        }

        let options = RestoreOptions {
            parallel: self.tuning.file_parallelism,
            ..RestoreOptions::default()
        };
        // kopia's walk can take hours, so the cache and the index may be out of date.
        self.clear_cache()?;
        let source = KopiaSource::new(self, &options)?;
        source.reload()?;

        let damage = check::find_damage(&source, snapshots, read_percent)?;

        match errors.first() {
            Some(error) if damage.is_empty() => {
                let why = format!(
                    "a second read found no damage, but kopia has skipped data: {}",
                    self.session.redact(error)
                );
                Err(EngineError::storage(CONTEXT, why))
            }
            Some(_) | None => Ok(damage),
        }
    }

    /// Whether the index may have data beyond the end of its pack, which `snapshot verify` does not notice.
    fn has_truncated_packs(&self) -> Result<bool, EngineError> {
        let mut call = Call::new(CONTEXT, Access::ReadOnly, ["content", "verify"]);
        call.stderr_limit = FULL_STDERR_LIMIT;
        let result = self.session.run(&call)?;
        if !result.success && !result.stderr.contains("missing pack blobs") {
            return Err(classify::failed(CONTEXT, CommandPhase::Working, &result));
        }
        Ok(result.truncated || result.stderr.contains(" out of bounds of its pack blob "))
    }

    /// kopia's unredacted errors about the directories under `roots`, and about data that is missing. Fails if kopia fails,
    /// and none of them suggests damage.
    fn verification_errors(&self, roots: &BTreeSet<String>) -> Result<Vec<String>, EngineError> {
        // Without arguments, kopia would verify the whole repository.
        if roots.is_empty() {
            return Ok(Vec::new());
        }

        let mut arguments: Vec<String> = ["snapshot", "verify", "--json"].map(str::to_owned).into();
        arguments.extend(flags(self.tuning));
        arguments.push("--verify-files-percent=0".to_owned());
        for root in roots {
            let kind = if output::is_directory_id(root) {
                "directory"
            } else {
                "file"
            };
            arguments.push(format!("--{kind}-id={root}"));
        }

        let result = self
            .session
            .run(&Call::new(CONTEXT, Access::ReadOnly, arguments).throttled())?;

        let report: Report = serde_json::from_slice(&result.stdout).unwrap_or_default();
        let errors = report.error_strings;
        let suggests_damage = errors
            .iter()
            .any(|error| error.contains("backed by missing blob") || classify::contains_any(error, &DAMAGE));
        if !suggests_damage && !result.success {
            return Err(classify::failed(CONTEXT, CommandPhase::Working, &result));
        }
        Ok(errors)
    }
}
