//! Lists and deletes snapshots with the kopia CLI.

use super::command::{self, Access, Call};
use super::output::{self, Manifests, Row};
use super::{Connection, is_unambiguous};
use crate::{EngineError, ErrorClass, Listing, SourceId};
use holdfast_protocol::ids::SnapshotId;

pub(super) const IDS_PER_CALL: usize = 200;

pub(super) const LIST: [&str; 5] = [
    "snapshot",
    "list",
    "--json",
    "--no-retention",
    "--log-level=error",
];

impl Connection {
    /// Lists the snapshots of `scope`, which is `--all` or a source. kopia adds those of the source's parent paths.
    pub(super) fn checked_manifests(&self, scope: &str) -> Result<Manifests, EngineError> {
        const CONTEXT: &str = "cannot list backups";

        self.require_repository()?;
        let manifests = self.list_manifests(CONTEXT, &[scope])?;
        let listing = &manifests.listing;
        if listing.snapshots.is_empty() && listing.unreadable.is_empty() {
            self.check_empty(CONTEXT)?;
        }

        // Checked last, to prove that the listing came from the expected repository.
        self.check_unique_id(CONTEXT)?;
        Ok(manifests)
    }

    pub(super) fn source_manifests(&self, source: &SourceId) -> Result<Manifests, EngineError> {
        if !is_unambiguous(source) {
            return self.checked_manifests("--all");
        }
        self.checked_manifests(&source.to_string())
    }

    pub(super) fn list_snapshots(&self, context: &str, extra: &[&str]) -> Result<Listing, EngineError> {
        Ok(self.list_manifests(context, extra)?.listing)
    }

    /// Runs `snapshot list` with additional arguments.
    fn list_manifests(&self, context: &str, extra: &[&str]) -> Result<Manifests, EngineError> {
        let mut call = Call::new(context, Access::ReadOnly, LIST.iter().chain(extra));
        call.stderr_limit = command::FULL_STDERR_LIMIT;
        let result = self.session.run_checked(&call)?;
        if result.truncated {
            let why = "kopia reported too many errors to process";
            let advice = "Check the repository with `kopia snapshot verify`";
            return Err(EngineError::new(ErrorClass::Failed, context, why, advice));
        }

        output::manifests(context, &result.stdout, &result.stderr)
    }

    /// Runs `kopia <command> list`, for blobs or indexes.
    pub(super) fn ids(&self, context: &str, command: &str) -> Result<Vec<Row>, EngineError> {
        let call = Call::new(
            context,
            Access::ReadOnly,
            [command, "list", "--json", "--log-level=error"],
        );
        let result = self.session.run_checked(&call)?;
        output::parse(context, &result.stdout)
    }

    /// A repository that lost its indexes looks empty, so an empty listing is accepted only if other
    /// manifests are visible or no packs exist.
    fn check_empty(&self, context: &str) -> Result<(), EngineError> {
        // The contents with this prefix hold the manifests. `manifest list` would load and print those of every source.
        let manifests = Call::new(context, Access::ReadOnly, ["content", "list", "--prefix=m"]);
        if !self.session.run_checked(&manifests)?.stdout.is_empty() {
            return Ok(());
        }

        let packs = self
            .ids(context, "blob")?
            .iter()
            .filter(|b| b.id.starts_with(['p', 'q']))
            .count();
        if packs == 0 {
            return Ok(());
        }

        Err(EngineError::new(
            ErrorClass::Damaged,
            context,
            format!("the repository's indexes are empty although {packs} data files (packs) exist"),
            "Check that the storage is fully mounted, or restore the index directory `x` from a copy",
        ))
    }

    /// Deletes snapshots that are known to exist.
    pub(super) fn delete_manifests(&self, context: &str, ids: &[SnapshotId]) -> Result<(), EngineError> {
        check_manifest_ids(context, ids)?;
        for chunk in ids.chunks(IDS_PER_CALL) {
            self.connect_for_writing(context)?;
            let arguments = ["snapshot", "delete", "--delete"]
                .into_iter()
                .chain(chunk.iter().map(SnapshotId::as_str));
            self.session
                .run_checked(&Call::new(context, Access::ReadWrite, arguments))?;
        }
        Ok(())
    }
}

/// kopia treats any other string as an object id and deletes every snapshot with that root.
pub(super) fn check_manifest_ids(context: &str, ids: &[SnapshotId]) -> Result<(), EngineError> {
    let Some(id) = ids.iter().find(|id| !output::is_manifest_id(id)) else {
        return Ok(());
    };

    let why = format!("`{id}` is not a full snapshot ID");
    Err(EngineError::new(
        ErrorClass::Failed,
        context,
        why,
        "Use the 32-digit id",
    ))
}
