//! Measures the stored bytes of Kopia snapshots with `kopia snapshot list --storage-stats`, which counts file contents
//! but not directories.

use super::command::{Access, Call};
use super::{Connection, output};
use crate::{SnapshotInfo, by_source};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

const CONTEXT: &str = "cannot measure snapshots";

impl Connection {
    /// Implements [`crate::Repository::measure`].
    pub(super) fn measure_sources(
        &self,
        snapshots: &[SnapshotInfo],
        deadline: Instant,
    ) -> BTreeMap<String, u64> {
        let listed = by_source(snapshots);
        // One missing object aborts the command, so after a failure each source is measured alone.
        let measured = self.storage_stats("--all", deadline).unwrap_or_else(|| {
            let alone = listed.keys().filter_map(|source| {
                let mut found = self.storage_stats(&source.to_string(), deadline)?;
                // kopia also lists the sources of parent directories.
                found.retain(|snapshot| snapshot.source == **source);
                Some(found)
            });
            alone.flatten().collect()
        });
        let ids = |all: &[&SnapshotInfo]| {
            all.iter()
                .map(|snapshot| snapshot.id.clone())
                .collect::<BTreeSet<_>>()
        };
        by_source(&measured)
            .into_iter()
            .filter(|(source, all)| listed.get(source).is_some_and(|listed| ids(listed) == ids(all)))
            .flat_map(|(_, all)| all)
            .filter_map(|snapshot| Some((snapshot.id.clone(), snapshot.sizes?.bytes_new?)))
            .collect()
    }

    /// Lists snapshots newest first, so that `bytes_new` is the data that no newer snapshot has.
    fn storage_stats(&self, selection: &str, deadline: Instant) -> Option<Vec<SnapshotInfo>> {
        let arguments = [
            "snapshot",
            "list",
            "--json",
            "--no-retention",
            "--log-level=error",
            "--storage-stats",
            "--reverse",
        ];
        // A username may start with a dash.
        let separator = (selection != "--all").then_some("--");
        let mut call = Call::new(
            CONTEXT,
            Access::ReadOnly,
            arguments.into_iter().chain(separator).chain([selection]),
        );
        call.timeout = Some(deadline.checked_duration_since(Instant::now())?);
        let result = self.session.run_checked(&call).ok()?;
        Some(
            output::listing(CONTEXT, &result.stdout, &result.stderr)
                .ok()?
                .snapshots,
        )
    }
}
