//! Measures the stored bytes of Kopia snapshots with `kopia snapshot list --storage-stats`. kopia reports only file
//! contents, so the sizes of directories and indexes are estimated from their number.

use super::command::{Access, Call};
use super::{Connection, output};
use crate::{SnapshotInfo, by_source};
use std::collections::BTreeMap;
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
        let now = Instant::now();
        // One command is fastest, but a missing object or a timeout loses all of its results.
        let halfway = now + deadline.saturating_duration_since(now) / 2;
        let together = (listed.len() > 1).then(|| self.storage_stats("--all", halfway));
        let measured = together.flatten().unwrap_or_else(|| {
            let alone = listed.keys().filter_map(|source| {
                let mut found = self.storage_stats(&source.to_string(), deadline)?;
                // kopia also lists the sources of parent directories.
                found.retain(|(snapshot, _)| snapshot.source == **source);
                Some(found)
            });
            alone.flatten().collect()
        });
        let bytes: BTreeMap<&str, u64> = measured
            .iter()
            .map(|(snapshot, bytes)| (snapshot.id.as_str(), *bytes))
            .collect();
        let mut counts = BTreeMap::new();
        for (snapshot, _) in &measured {
            *counts.entry(&snapshot.source).or_insert(0_usize) += 1;
        }
        let unchanged = listed.into_iter().filter_map(|(source, all)| {
            let sizes: Option<Vec<(String, u64)>> = all
                .iter()
                .map(|snapshot| Some((snapshot.id.clone(), *bytes.get(snapshot.id.as_str())?)))
                .collect();
            sizes.filter(|_| counts.get(source) == Some(&all.len()))
        });
        unchanged.flatten().collect()
    }

    /// Lists each source's snapshots newest first, with the bytes that no newer snapshot has.
    fn storage_stats(&self, selection: &str, deadline: Instant) -> Option<Vec<(SnapshotInfo, u64)>> {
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
        shares(output::parse(CONTEXT, &result.stdout).ok()?)
    }
}

/// The complete snapshots with their bytes. kopia counts data for the first manifest that has it, so the bytes of an
/// interrupted backup's checkpoint go to the next complete snapshot of its source.
fn shares(manifests: Vec<output::Manifest>) -> Option<Vec<(SnapshotInfo, u64)>> {
    let mut shares = Vec::new();
    let mut carried = BTreeMap::new();
    for manifest in manifests {
        let bytes = manifest.stored_bytes()?;
        let complete = manifest.complete();
        let snapshot = manifest.info();
        let bytes = bytes.saturating_add(carried.remove(&snapshot.source).unwrap_or(0));
        if complete {
            shares.push((snapshot, bytes));
        } else {
            carried.insert(snapshot.source, bytes);
        }
    }
    Some(shares)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn checkpoint_does_not_hide_the_data_of_its_source() {
        let manifest = |id: &str, path: &str, incomplete: &str, bytes: u64| {
            json!({
                "id": id, "source": { "host": "h", "userName": "u", "path": path }, "incomplete": incomplete,
                "startTime": "2026-01-01T00:00:00Z", "storageStats": { "newData": { "packedContentBytes": bytes } },
            })
        };
        let manifests = json!([
            manifest("interrupted", "/a", "checkpoint", 900),
            manifest("a", "/a", "", 100),
            manifest("only", "/b", "checkpoint", 50),
            manifest("c", "/c", "", 7),
        ]);
        let found = shares(serde_json::from_value(manifests).expect("manifests")).expect("sizes");
        let found: Vec<_> = found.iter().map(|(s, bytes)| (s.id.as_str(), *bytes)).collect();
        assert_eq!(found, [("a", 1000), ("c", 7)]);
    }
}
