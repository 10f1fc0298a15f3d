//! Finds damaged Kopia snapshots with `kopia snapshot verify`.
//!
//! kopia visits shared data once and reports it for one snapshot only. After a failure, each snapshot is
//! therefore searched for the damaged objects. Snapshots are addressed by their root object, which stays valid
//! if they are pinned or pruned meanwhile.
//!
//! `snapshot verify` does not compare the length of a pack with the index, so `content verify` runs first.

use super::classify::{self, CommandPhase, DAMAGE};
use super::command::{Access, Call, FULL_STDERR_LIMIT};
use super::{Connection, IDS_PER_CALL, output};
use crate::{Damage, EngineError, ErrorClass, READ_ALL, READ_NOTHING, SnapshotInfo};
use holdfast_protocol::work::VerifyTuning;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

const CONTEXT: &str = "cannot verify backups";

/// The errors after which a verification stops, unless the user sets a limit.
const DEFAULT_MAX_ERRORS: u32 = 10_000;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Report {
    error_strings: Vec<String>,
}

/// The list of chunks of a large file.
#[derive(Deserialize)]
struct ChunkList {
    entries: Vec<Chunk>,
}

#[derive(Deserialize)]
struct Chunk {
    #[serde(rename = "o")]
    object: String,
}

/// What is wrong with each damaged object, by ID.
type Corrupt = BTreeMap<String, String>;

/// Flags of `snapshot verify`.
fn flags(tuning: VerifyTuning) -> impl Iterator<Item = String> {
    let max_errors = tuning
        .max_errors
        .filter(|count| *count > 0)
        .unwrap_or(DEFAULT_MAX_ERRORS);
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

    /// Searches the whole repository for truncated packs, and returns whether it has none. In that case, later
    /// verifications on this connection do not repeat the search.
    ///
    /// # Errors
    /// If the index or the list of packs cannot be read.
    pub fn check_packs(&mut self) -> Result<bool, EngineError> {
        let is_intact = self.truncated_objects()?.is_some_and(|found| found.is_empty());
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

        let reasons = self.damaged_roots(roots, read_percent)?;
        let damage = snapshots.iter().filter_map(|snapshot| {
            let reason = match snapshot.root.as_deref() {
                Some(root) => reasons.get(root)?.clone(),
                None => "the backup has no root directory".to_owned(),
            };
            Some(Damage {
                id: snapshot.id.clone(),
                reason,
            })
        });
        Ok(damage.collect())
    }

    /// The first problem in each of the files and directories `roots` that is damaged, by object ID.
    fn damaged_roots<'a>(
        &self,
        roots: BTreeSet<&'a str>,
        read_percent: u8,
    ) -> Result<BTreeMap<&'a str, String>, EngineError> {
        let (mut corrupt, read_percent) = match self.truncated_objects()? {
            Some(truncated) => (truncated, read_percent),
            // Only reading every file shows which of them the truncated packs affect.
            None => (Corrupt::new(), READ_ALL),
        };
        let errors = self.damage_errors(&roots, read_percent)?;
        if errors.is_empty() && corrupt.is_empty() {
            return Ok(BTreeMap::new());
        }

        // Blobs also appear to be missing when the whole repository is unmounted.
        self.check_reachable()?;
        let unreadable = errors
            .iter()
            .filter_map(|error| error.strip_prefix("error reading object ")?.split(':').next());
        for id in unreadable {
            corrupt
                .entry(id.to_owned())
                .or_insert_with(|| "the stored data is corrupt".to_owned());
        }

        let mut reasons = BTreeMap::new();
        for root in roots {
            reasons.extend(self.damage_under(root, &corrupt)?.map(|reason| (root, reason)));
        }

        if reasons.is_empty()
            && let Some(first) = errors.first()
        {
            let advice = "Check the repository with `kopia snapshot verify`";
            return Err(EngineError::new(ErrorClass::Damaged, CONTEXT, first, advice));
        }
        Ok(reasons)
    }

    /// The objects with data beyond the end of their pack. `None` if there are some, but only reading every file
    /// can tell which.
    fn truncated_objects(&self) -> Result<Option<Corrupt>, EngineError> {
        if self.tuning.skip_pack_check {
            return Ok(Some(Corrupt::new()));
        }

        let mut call = Call::new(CONTEXT, Access::ReadOnly, ["content", "verify"]);
        call.stderr_limit = FULL_STDERR_LIMIT;
        let result = self.session.run(&call)?;
        if !result.success && !result.stderr.contains("missing pack blobs") {
            return Err(classify::failed(CONTEXT, CommandPhase::Working, &result));
        }

        let mut found = Corrupt::new();
        for line in result.stderr.lines() {
            if let Some((content, pack)) = line.split_once(" out of bounds of its pack blob ")
                && let Some(id) = content.rsplit(' ').next()
            {
                // Older repository formats mark a compressed object with `Z`.
                for object in [id.to_owned(), format!("Z{id}")] {
                    found.insert(object, format!("pack {} is truncated", pack.trim()));
                }
            }
        }

        let is_complete =
            !result.truncated && (found.is_empty() || self.add_large_files(&mut found).is_some());
        Ok(is_complete.then_some(found))
    }

    /// Adds the files that have a chunk in `corrupt`. `None` if a list of chunks is unreadable or is itself split.
    fn add_large_files(&self, corrupt: &mut Corrupt) -> Option<()> {
        let run = |arguments: Vec<&str>| {
            self.session
                .run_checked(&Call::new(CONTEXT, Access::ReadOnly, arguments))
                .ok()
        };

        let listed = String::from_utf8(run(vec!["content", "list", "--prefix=x"])?.stdout).ok()?;
        let all: Vec<&str> = listed.lines().collect();
        for ids in all.chunks(IDS_PER_CALL) {
            let shown = run([&["content", "show"], ids].concat())?.stdout;
            let mut lists = serde_json::Deserializer::from_slice(&shown).into_iter::<ChunkList>();
            for id in ids {
                let chunks = lists.next()?.ok()?.entries;
                if let Some(reason) = chunks
                    .iter()
                    .find_map(|chunk| corrupt.get(&chunk.object))
                    .cloned()
                {
                    corrupt.insert(format!("I{id}"), reason);
                }
            }
        }
        Some(())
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
            .run(&Call::new(CONTEXT, Access::ReadOnly, arguments).throttled())?;

        let report: Report = serde_json::from_slice(&result.stdout).unwrap_or_default();
        let mut errors = report.error_strings;
        errors.retain(|error| {
            error.contains("backed by missing blob") || classify::contains_any(error, &DAMAGE)
        });
        if errors.is_empty() && !result.success {
            return Err(classify::failed(CONTEXT, CommandPhase::Working, &result));
        }
        Ok(errors.iter().map(|error| self.session.redact(error)).collect())
    }

    /// The first missing data or `corrupt` object under `root`.
    fn damage_under(&self, root: &str, corrupt: &Corrupt) -> Result<Option<String>, EngineError> {
        if let Some(reason) = corrupt.get(root) {
            return Ok(Some(reason.clone()));
        }

        let missing = self
            .damage_errors(&BTreeSet::from([root]), READ_NOTHING)?
            .into_iter()
            .next();
        if missing.is_some() || corrupt.is_empty() || !output::is_directory_id(root) {
            return Ok(missing);
        }

        // Each line is `<object id> <root>/<path>`.
        let is_corrupt = |line: &[u8]| {
            String::from_utf8_lossy(line)
                .split(' ')
                .next()
                .is_some_and(|id| corrupt.contains_key(id))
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
            .run_checked(&call.throttled().filter_stdout(&is_corrupt))?;

        let text = String::from_utf8_lossy(&listed.stdout);
        Ok(text.lines().next().and_then(|line| {
            let path = line.split_once('/').map_or(line, |(_, path)| path);
            Some(format!("{path}: {}", corrupt.get(line.split(' ').next()?)?))
        }))
    }
}
