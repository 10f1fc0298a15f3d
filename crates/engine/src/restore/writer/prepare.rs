//! The changes to existing files that some restores need before they write. The usual restore needs none.

use super::output;
use super::{Directories, Writer};
use crate::EngineError;
use crate::restore::plan::{MakeRoom, Release, Stage};
use rustix::fs::OFlags;
use std::fs::Metadata;
use std::io;
use std::path::Path;

impl Writer<'_> {
    /// Frees room for the marker file (`docs/design/writer.md#full-volumes`).
    pub(super) fn make_first_changes(&self, is_enough: &dyn Fn() -> bool) -> Result<(), EngineError> {
        for (path, release) in self.summary.first_changes.iter(&self.summary.deletions) {
            // Another change may succeed. The restore repeats this one if it needs it, and then reports the error.
            if self.release(path, release).is_err() {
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

    fn release(&self, path: &Path, release: Release) -> Result<(), EngineError> {
        match release {
            Release::Delete => self.delete(path),
            Release::Truncate(size) => self.truncate(path, size).map_err(self.failed(path)),
        }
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
            let Some(release) = step.may_free(make_room, shortage) else {
                return Ok(());
            };
            match self.release(&step.path, release) {
                // A file that the Job's user may not delete can only be patched again.
                Err(_) if shortage.has_occurred() => Ok(()),
                released => released,
            }
        })?;

        // Some filesystems release the blocks only with their next commit.
        self.flush()
    }
}
