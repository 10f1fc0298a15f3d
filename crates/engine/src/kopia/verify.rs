//! Finds damaged Kopia snapshots with `kopia snapshot verify`.
//!
//! kopia reports shared data for one snapshot only, and can mistake a dropped connection for truncation. Its findings are
//! therefore only suspects, which the engine's data check reads again (`docs/design/engines.md#verification`). Snapshots are
//! addressed by their root object, which stays valid if they are pinned or pruned meanwhile.
//!
//! `snapshot verify` does not compare the length of a pack with the index, so `content verify` runs first.

use super::classify::{self, CommandPhase, DAMAGE};
use super::command::{Access, Call, FULL_STDERR_LIMIT};
use super::{Connection, output};
use crate::check::{self, Inventory as _};
use crate::files::Entry;
use crate::source::Source as _;
use crate::{Damage, EngineError, SnapshotInfo};
use holdfast_kopia_format::ObjectId;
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

fn max_errors(tuning: VerifyTuning) -> u32 {
    let limit = tuning.max_errors.filter(|count| *count > 0);
    limit.unwrap_or(DEFAULT_MAX_ERRORS)
}

/// Flags of `snapshot verify`.
fn flags(tuning: VerifyTuning) -> impl Iterator<Item = String> {
    [
        ("max-errors", Some(max_errors(tuning))),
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

    /// Searches the whole repository for truncated packs, and returns whether it has none. In that case, later
    /// verifications on this connection do not repeat the search.
    ///
    /// # Errors
    /// If the index or the list of packs cannot be read.
    pub fn check_packs(&mut self) -> Result<bool, EngineError> {
        let is_intact = !self.has_truncated_packs()?;
        self.tuning.skip_pack_check = is_intact;
        Ok(is_intact)
    }

    pub(super) fn find_damage(
        &self,
        snapshots: &[SnapshotInfo],
        read_percent: u8,
    ) -> Result<Vec<Damage>, EngineError> {
        let roots: BTreeSet<&str> = snapshots
            .iter()
            .filter_map(|snapshot| snapshot.root.as_deref())
            .collect();
        if snapshots.is_empty() {
            return Ok(Vec::new());
        }

        let has_truncated_packs = self.has_truncated_packs()?;
        let errors = self.verification_errors(&roots, read_percent)?;
        let lacks_root = snapshots.iter().any(|snapshot| snapshot.root.is_none());
        if errors.is_empty() && !has_truncated_packs && !lacks_root {
            return Ok(Vec::new());
        }

        let unread_files: Vec<_> = errors
            .iter()
            .filter_map(|error| error.strip_prefix("error reading object ")?.split(':').next())
            .filter(|id| id.parse::<ObjectId>().is_ok())
            .map(Entry::root)
            .collect();
        let damage = self.confirm_damage(snapshots, &unread_files)?;

        // After any other error, and at its limit, kopia has left out files that it does not name.
        let is_complete =
            unread_files.len() == errors.len() && errors.len() < max_errors(self.tuning) as usize;
        if damage.is_empty() && !is_complete {
            let why = format!(
                "a second read found no damage, but kopia has skipped data: {}",
                self.session.redact(&errors[0])
            );
            return Err(EngineError::storage(CONTEXT, why));
        }
        Ok(damage)
    }

    /// Searches the snapshots for missing data, and reads the `suspects` from the storage.
    fn confirm_damage(
        &self,
        snapshots: &[SnapshotInfo],
        suspects: &[Entry],
    ) -> Result<Vec<Damage>, EngineError> {
        self.clear_cache()?;
        let source = self.open_reader()?;
        source.reload()?;

        let mut contents = BTreeSet::new();
        source.stored_chunks(&suspects.iter().collect::<Vec<_>>(), &mut |chunks| {
            contents.extend(chunks.into_iter().map(|chunk| chunk.id));
            Ok(())
        })?;

        // Older repository formats mark a compressed object with `Z`.
        check::find_damage(&source, snapshots, |chunk| {
            contents.contains(chunk.id.strip_prefix(b"Z").unwrap_or(&chunk.id))
        })
    }

    /// Whether the index may have data beyond the end of its pack.
    fn has_truncated_packs(&self) -> Result<bool, EngineError> {
        if self.tuning.skip_pack_check {
            return Ok(false);
        }

        let mut call = Call::new(CONTEXT, Access::ReadOnly, ["content", "verify"]);
        call.stderr_limit = FULL_STDERR_LIMIT;
        let result = self.session.run(&call)?;
        if !result.success && !result.stderr.contains("missing pack blobs") {
            return Err(classify::failed(CONTEXT, CommandPhase::Working, &result));
        }
        Ok(result.truncated || result.stderr.contains(" out of bounds of its pack blob "))
    }

    /// kopia's errors about the data under `roots`. They are not redacted, because that could change an object ID.
    /// Fails if kopia fails, and none of them suggests damage.
    fn verification_errors(
        &self,
        roots: &BTreeSet<&str>,
        read_percent: u8,
    ) -> Result<Vec<String>, EngineError> {
        // Without arguments, kopia would verify the whole repository.
        if roots.is_empty() {
            return Ok(Vec::new());
        }

        let mut arguments: Vec<String> = ["snapshot", "verify", "--json"].map(str::to_owned).into();
        arguments.extend(flags(self.tuning));
        arguments.push(format!("--verify-files-percent={read_percent}"));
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
