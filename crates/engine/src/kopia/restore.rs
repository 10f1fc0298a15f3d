//! Maps a Kopia snapshot to the target of a restore.

use super::command::{Access, Call};
use super::reader::KopiaSource;
use super::{Connection, check_manifest_ids, entry, memory, metadata, output, unchanged};
use crate::files::{CONTEXT, Entry, Reader};
use crate::restore::Coverage;
use crate::source::Layout;
use crate::{
    EngineError, PlanError, ProgressCounter, RestoreOptions, RestorePlan, SnapshotInfo, TAG_METADATA, outage,
};
use holdfast_protocol::ids::SnapshotId;
use serde::Deserialize;
use std::path::Path;

impl Connection {
    /// Implements [`crate::Repository::plan_restore`].
    pub(super) fn plan(
        &self,
        snapshot: &SnapshotInfo,
        to: &Path,
        options: &RestoreOptions,
        progress: &ProgressCounter,
    ) -> Result<RestorePlan<'_>, PlanError> {
        check_manifest_ids(CONTEXT, std::slice::from_ref(&snapshot.id))?;
        self.require_repository()?;
        let options = RestoreOptions {
            parallel: options.parallel.or(self.tuning.restore_parallel),
            ..options.clone()
        };

        let (mut source, recorded_root) = outage::retry(|| {
            let (source, root) = memory::join(
                || KopiaSource::new(self, &options),
                || self.root_entry(&snapshot.id),
            );
            Ok((source?, root?))
        })?;

        let tag = snapshot.tags.get(TAG_METADATA);
        let root = outage::retry(|| source.root_with_metadata(snapshot))?;
        let stores_attributes = root.is_some() || tag.is_some_and(|tag| tag == metadata::NONE);

        let mut layout = Layout {
            root: root.unwrap_or_else(|| source.root(snapshot)),
            root_access: None,
            coverage: Coverage::Partial,
            stores_attributes,
            is_metadata_lost: tag.is_some() && !stores_attributes,
            proven: outage::retry(|| unchanged::proven_files(&source, to, &options))?,
        };
        if !recorded_root.is_directory() {
            let name = Path::new(&snapshot.source.path).file_name().unwrap_or_default();
            source.single_file = Some(Entry {
                name: name.to_owned(),
                ..recorded_root.into()
            });
        } else if !recorded_root.is_virtual() {
            layout.root_access = Some(recorded_root.info().access);
            layout.coverage = Coverage::Volume;
        }

        RestorePlan::new(Box::new(source), layout, snapshot, to, &options, progress)
    }

    /// The root of the snapshot `id` with its metadata, which only the manifest has.
    fn root_entry(&self, id: &SnapshotId) -> Result<entry::Entry, EngineError> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Manifest {
            root_entry: entry::Entry,
        }

        let json = match self.read_manifests(&[id])?.pop() {
            Some(manifest) => manifest.to_string(),
            None => {
                let call = Call::new(CONTEXT, Access::ReadOnly, ["manifest", "show", id]);
                let shown = self.session.run_checked(&call)?.stdout;
                // kopia prints the manifest's labels as comments.
                String::from_utf8_lossy(&shown)
                    .lines()
                    .filter(|line| !line.starts_with("//"))
                    .collect()
            }
        };
        Ok(output::parse::<Manifest>(CONTEXT, json.as_bytes())?.root_entry)
    }
}
