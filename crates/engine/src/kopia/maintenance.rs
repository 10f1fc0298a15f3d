//! Runs `kopia maintenance` to free unused storage.
//!
//! Maintenance keeps kopia's default safety margins. It runs only for the recorded maintenance owner, and
//! only if it would not delete unrelated objects. kopia compares the owner with the connection's `user@host`,
//! which is the same in every Job, so this module checks the owner itself and passes `--force`.

use super::command::{Access, Call};
use super::{Connection, layout, output};
use crate::backend::object_lock::LockableBucket;
use crate::{Effort, EngineError, ErrorClass, Location, Maintainer, Reclaimed};
use jiff::Timestamp;
use serde::Deserialize;
use std::collections::BTreeMap;

/// `maintenance info --json`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Info {
    #[serde(default)]
    owner: String,
    /// Number of parallel blob listings during maintenance; 0 is kopia's default.
    #[serde(default)]
    list_parallelism: u32,
    /// Whether full maintenance extends the object locks. Only another kopia client turns this on.
    #[serde(default)]
    extend_object_locks: bool,
    schedule: Schedule,
}

/// The `user@host` of every connection. kopia records it as the owner of a new repository.
const CLIENT_NAME: &str = "holdfast@holdfast";

#[derive(Debug, Deserialize)]
struct Schedule {
    /// `None` if maintenance has never run.
    #[serde(default)]
    runs: Option<BTreeMap<String, Vec<Run>>>,
}

#[derive(Debug, Deserialize)]
struct Run {
    #[serde(default)]
    success: bool,
    end: Option<Timestamp>,
    #[serde(default)]
    extra: Vec<Extra>,
}

#[derive(Debug, Deserialize)]
struct Extra {
    kind: String,
    data: serde_json::Value,
}

/// Unreferenced bytes found by the latest garbage collection: contents too recent to delete, plus contents
/// removed from the index whose packs still exist.
pub(super) fn marked(info: &Info) -> Option<u64> {
    let latest = info
        .schedule
        .runs
        .as_ref()?
        .get("snapshot-gc")?
        .first()
        .filter(|run| run.success)?;
    let stats = latest
        .extra
        .iter()
        .find(|extra| extra.kind == "snapshotGCStats")?;

    let stat = |name: &str| stats.data.get(name).and_then(serde_json::Value::as_u64);
    stat("unreferencedRecentContentSize")?.checked_add(stat("deletedContentSize")?)
}

/// The line `Total: 273638` of `blob stats --raw`.
pub(super) fn total(stdout: &str) -> Option<u64> {
    let line = stdout.lines().find_map(|line| line.strip_prefix("Total: "))?;
    line.trim().parse().ok()
}

pub(super) fn unexpected_output(context: &str, command: &str) -> EngineError {
    let why = format!("unexpected output from `kopia {command}`");
    output::unsupported_version(context, why)
}

impl Connection {
    pub(super) fn blob_bytes(&self) -> Result<u64, EngineError> {
        const CONTEXT: &str = "cannot read the repository size";

        let mut bytes = 0;
        for prefix in layout::listings(&self.at) {
            let arguments = ["blob", "stats", "--raw"].into_iter().chain(prefix);
            let result = self
                .session
                .run_checked(&Call::new(CONTEXT, Access::ReadOnly, arguments))?;
            bytes += total(&String::from_utf8_lossy(&result.stdout))
                .ok_or_else(|| unexpected_output(CONTEXT, "blob stats"))?;
        }
        Ok(bytes)
    }

    fn info(&self, context: &str) -> Result<Info, EngineError> {
        let reported = self.session.run_checked(&Call::new(
            context,
            Access::ReadOnly,
            ["maintenance", "info", "--json"],
        ))?;
        output::parse(context, &reported.stdout)
    }

    pub(super) fn recorded_maintainer(&self) -> Result<Maintainer, EngineError> {
        let info = self.info("cannot read the maintenance owner")?;
        let collections = info
            .schedule
            .runs
            .iter()
            .filter_map(|runs| runs.get("snapshot-gc"));
        let succeeded = collections.flatten().filter(|run| run.success);

        Ok(Maintainer {
            last_run: succeeded.filter_map(|run| run.end).max(),
            is_default: info.owner == CLIENT_NAME,
            name: info.owner,
        })
    }

    pub(super) fn record_maintainer(&self, name: &str) -> Result<(), EngineError> {
        const CONTEXT: &str = "cannot set the maintenance owner";

        // kopia expands `me` to the connection's `user@host`.
        if name.is_empty() || name == "me" {
            let why = format!("`{name}` is not a valid owner");
            let advice = "Choose another spec.ownership.owner";
            return Err(EngineError::new(ErrorClass::Failed, CONTEXT, why, advice));
        }

        self.connect_for_writing(CONTEXT)?;
        self.check_unique_id(CONTEXT)?;
        let owner = format!("--owner={name}");
        self.session.run_checked(&Call::new(
            CONTEXT,
            Access::ReadWrite,
            ["maintenance", "set", &owner],
        ))?;

        let found = self.info(CONTEXT)?.owner;
        if found == name {
            return Ok(());
        }

        let why = format!("the owner is {found} after the update");
        let advice = "Make sure that no other kopia client sets the owner, then retry";
        Err(EngineError::new(ErrorClass::Failed, CONTEXT, why, advice))
    }

    /// A copy of a locked repository keeps its lock settings, also in a bucket without Object Lock.
    fn check_lock_support(&self, context: &str) -> Result<(), EngineError> {
        if matches!(self.at, Location::S3(_)) && self.status(context)?.blob_retention.retention_period > 0 {
            LockableBucket::verify(&self.at)?;
        }
        Ok(())
    }

    pub(super) fn run_maintenance(
        &self,
        effort: Effort,
        maintainer: Option<&str>,
    ) -> Result<Reclaimed, EngineError> {
        const CONTEXT: &str = "cannot run maintenance";

        self.connect_for_writing(CONTEXT)?;
        self.check_unique_id(CONTEXT)?;

        let wanted = maintainer.unwrap_or(CLIENT_NAME);
        let info = self.info(CONTEXT)?;
        if info.owner != wanted {
            let why = format!("the maintenance owner is {}, not {wanted}", info.owner);
            let advice = "Stop maintenance on the other client, then set spec.ownership.takeoverPolicy: \
                Force on the Maintenance";
            return Err(EngineError::new(ErrorClass::Failed, CONTEXT, why, advice));
        }
        if effort == Effort::Full && info.extend_object_locks {
            self.check_lock_support(CONTEXT)?;
        }
        self.check_no_foreign_objects(CONTEXT, info.list_parallelism)?;

        let before = self.blob_bytes()?;
        let mut run = vec![
            "maintenance",
            "run",
            match effort {
                Effort::Quick => "--no-full",
                Effort::Full => "--full",
            },
        ];
        if wanted != CLIENT_NAME {
            run.push("--force");
        }
        self.session
            .run_checked(&Call::new(CONTEXT, Access::ReadWrite, run).throttled())?;

        let marked_bytes = match effort {
            Effort::Quick => 0,
            Effort::Full => {
                marked(&self.info(CONTEXT)?).ok_or_else(|| unexpected_output(CONTEXT, "maintenance info"))?
            }
        };
        Ok(Reclaimed {
            marked_bytes,
            // The blobs that maintenance writes reduce this figure.
            freed_bytes: before.saturating_sub(self.blob_bytes()?),
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn missing_statistics_are_not_zero() {
        assert_eq!(total("Count: 36\n"), None);
        assert_eq!(total("Total: 273.6 KB\n"), None);
        for text in [
            r#"{"schedule":{}}"#,
            r#"{"schedule":{"runs":null}}"#,
            r#"{"schedule":{"runs":{"snapshot-gc":[{"success":false}]}}}"#,
            r#"{"schedule":{"runs":{"snapshot-gc":[{"success":true,"extra":[{"kind":"snapshotGCStats","data":{}}]}]}}}"#,
        ] {
            assert_eq!(marked(&serde_json::from_str(text).unwrap()), None, "{text}");
        }
    }
}
