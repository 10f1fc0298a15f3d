//! The changes to existing files that some restores need before they write. The usual restore needs none.

use super::output;
use super::{Directories, Writer};
use crate::EngineError;
use crate::restore::local::has_time;
use crate::restore::plan::{Action, FirstChange, MakeRoom, Method, Stage, Step};
use rustix::fs::OFlags;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

impl Writer<'_> {
    /// Frees room for the marker file (`docs/design/writer.md#full-volumes`).
    pub(super) fn make_first_changes(&self, is_enough: &dyn Fn() -> bool) -> Result<(), EngineError> {
        for change in self.summary.first_changes.iter(&self.summary.deletions) {
            // Another change may succeed. The restore repeats this one if it needs it, and then reports the error.
            let changed = match &change {
                FirstChange::Delete(path) => self.delete(path).is_ok(),
                FirstChange::Truncate(path, size) => self.truncate(path, *size).is_ok(),
            };
            if !changed {
                continue;
            }
            if is_enough() {
                break;
            }

            // Some filesystems release the blocks only with their next commit.
            self.flush()?;
            if is_enough() {
                break;
            }
        }
        Ok(())
    }

    /// Shortens a file that the plan patches. Unlike a patch, this accepts a second name: the provisional marker.
    fn truncate(&self, path: &Path, size: u64) -> io::Result<()> {
        let name = path.file_name().unwrap_or_default();
        let existing = self.root.parent_of(path)?.open(name, OFlags::PATH)?;
        self.record_rewrite(&existing.metadata()?);
        output::reopen_for_writing(&existing)?.set_len(size)
    }

    /// Notes that the file `old` differs from the backup, if re-creating it may later free room.
    pub(super) fn record_rewrite(&self, old: &Metadata) {
        if self.request.options.may_delete_first() && self.request.volume.copies_on_write() {
            self.request.shortage.record_rewrite(old);
        }
    }

    /// Frees the room that the plan relies on (`docs/design/writer.md#room`).
    pub(super) fn make_room(&self) -> Result<(), EngineError> {
        let make_room = self.summary.budget.make_room;
        let shortage = &self.request.shortage;
        if make_room == MakeRoom::No && !shortage.has_occurred() {
            return Ok(());
        }

        // The steps must be those that the checks have added up.
        self.for_each_change(Stage::Checking, Directories::Existing, &mut |_, step| {
            let Step {
                path,
                entry,
                found,
                action,
                ..
            } = &step;
            let Some(found) = found.as_ref().filter(|found| !found.is_dir()) else {
                return Ok(());
            };
            // Only the existing file has these attributes, unless an earlier pass has begun to patch it.
            if step.keeps_attributes && has_time(found, entry) {
                return Ok(());
            }
            // A file that the Job's user may not delete can only be patched again.
            if shortage.recreates(path, found) && self.delete(path).is_ok() {
                return Ok(());
            }

            let has_excess = found.len() > entry.size && found.nlink() == 1;
            let is_patched = matches!(action, Action::Update(update) if update.method == Method::Patch);

            match make_room {
                MakeRoom::Shorten if has_excess && is_patched => {
                    self.truncate(path, entry.size).map_err(self.failed(path))
                }
                MakeRoom::Shorten if has_excess => self.delete(path),
                MakeRoom::Delete if !step.looks_unchanged() => self.delete(path),
                MakeRoom::No | MakeRoom::Shorten | MakeRoom::Delete => Ok(()),
            }
        })?;

        // Some filesystems release the blocks only with their next commit.
        self.flush()
    }
}
