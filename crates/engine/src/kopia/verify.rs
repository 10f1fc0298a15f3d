//! Finds damaged Kopia snapshots with `kopia snapshot verify`.
//!
//! kopia visits shared data once and reports it for one snapshot only. After a failure, each snapshot is
//! therefore searched for the damaged objects. Snapshots are addressed by their root object, which stays valid
//! if they are pinned or pruned meanwhile.

use super::classify::{self, DAMAGE, Phase};
use super::command::{Access, Call};
use super::{Connection, output};
use crate::{Damage, EngineError, ErrorClass, SnapshotInfo};
use holdfast_protocol::work::VerifyTuning;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

const CONTEXT: &str = "cannot verify snapshots";

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Report {
    error_strings: Vec<String>,
}

/// Flags of `snapshot verify`.
fn flags(tuning: VerifyTuning) -> impl Iterator<Item = String> {
    let max_errors = tuning.max_errors.filter(|count| *count > 0).unwrap_or(10_000);
    [
        ("max-errors", Some(max_errors)),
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
        let roots: BTreeSet<&str> = snapshots
            .iter()
            .filter_map(|snapshot| snapshot.root.as_deref())
            .collect();
        let errors = self.damage_errors(&roots, read_percent)?;
        let mut reasons = BTreeMap::new();
        if let Some(first) = errors.first() {
            // Blobs also appear to be missing when the whole repository is unmounted.
            self.check_reachable()?;
            let corrupt: BTreeSet<&str> = errors
                .iter()
                .filter_map(|error| error.strip_prefix("error reading object ")?.split(':').next())
                .collect();
            for root in roots {
                reasons.extend(self.damage_under(root, &corrupt)?.map(|reason| (root, reason)));
            }
            if reasons.is_empty() {
                let advice = "Check the repository with `kopia snapshot verify`";
                return Err(EngineError::new(ErrorClass::Damaged, CONTEXT, first, advice));
            }
        }
        let damage = snapshots.iter().filter_map(|snapshot| {
            let reason = match snapshot.root.as_deref() {
                Some(root) => reasons.get(root)?.clone(),
                None => "the snapshot has no root directory".to_owned(),
            };
            Some(Damage {
                id: snapshot.id.clone(),
                reason,
            })
        });
        Ok(damage.collect())
    }

    /// kopia's errors about damaged data under `roots`. Fails if kopia fails for any other reason.
    fn damage_errors(&self, roots: &BTreeSet<&str>, read_percent: u8) -> Result<Vec<String>, EngineError> {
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
            .run(&Call::new(CONTEXT, Access::ReadOnly, arguments).without_timeout())?;
        let report: Report = serde_json::from_slice(&result.stdout).unwrap_or_default();
        let mut errors = report.error_strings;
        errors.retain(|error| {
            error.contains("backed by missing blob") || DAMAGE.iter().any(|pattern| error.contains(*pattern))
        });
        if errors.is_empty() && !result.success {
            return Err(classify::failed(CONTEXT, Phase::Working, &result));
        }
        Ok(errors)
    }

    /// The first missing data or `corrupt` object under `root`.
    fn damage_under(&self, root: &str, corrupt: &BTreeSet<&str>) -> Result<Option<String>, EngineError> {
        if corrupt.contains(root) {
            return Ok(Some("the snapshot's only file is corrupt".to_owned()));
        }
        let missing = self.damage_errors(&BTreeSet::from([root]), 0)?.into_iter().next();
        if missing.is_some() || corrupt.is_empty() || !output::is_directory_id(root) {
            return Ok(missing);
        }
        // Each line is `<object id> <root>/<path>`.
        let is_corrupt = |line: &[u8]| {
            String::from_utf8_lossy(line)
                .split(' ')
                .next()
                .is_some_and(|id| corrupt.contains(id))
        };
        let call = Call::new(
            CONTEXT,
            Access::ReadOnly,
            [
                "ls",
                "--recursive",
                "--show-object-id",
                "--no-error-summary",
                root,
            ],
        );
        let listed = self
            .session
            .run_checked(&call.without_timeout().filter_stdout(&is_corrupt))?;
        let text = String::from_utf8_lossy(&listed.stdout);
        let path = text
            .lines()
            .next()
            .map(|line| line.split_once('/').map_or(line, |(_, path)| path));
        Ok(path.map(|path| format!("{path}: the stored data is corrupt")))
    }
}
