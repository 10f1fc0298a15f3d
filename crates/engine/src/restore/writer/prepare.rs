//! The changes to existing files that some restores need before they write. The usual restore needs none.

use super::output;
use super::schedule::Schedule;
use super::{Directories, Writer, metadata};
use crate::EngineError;
use crate::restore::local::has_time;
use crate::restore::plan::{Action, FirstChange, MakeRoom, Method, Step};
use crate::restore::target::Handle;
use crate::restore::{OnResumable, TrustTimes};
use jiff::SignedDuration;
use rustix::fs::OFlags;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::Ordering;

/// A change of time that every filesystem can store.
const TIME_SHIFT: SignedDuration = SignedDuration::from_secs(4);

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

        // Without the summary, the steps are those that the checks have added up.
        self.for_each_change(None, Directories::Existing, &mut |_, step| {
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

    /// For a source that cannot compare chunks, makes sure that only files with the backup's contents have its times, and
    /// then calls `on_resumable` (`docs/design/writer.md#resuming`).
    pub(super) fn become_resumable(&self, on_resumable: OnResumable<'_>) -> Result<(), EngineError> {
        let options = &self.request.options;
        if options.trust_times != TrustTimes::AfterCorrection || !self.resumes_by_time() {
            return Ok(());
        }

        if self.summary.has_old_files {
            self.correct_times()?;
            self.flush()?;
        }
        self.trusts_times.store(true, Ordering::Relaxed);
        on_resumable()
    }

    fn correct_times(&self) -> Result<(), EngineError> {
        let mut schedule = Schedule::new(self);
        self.for_each_change(
            Some(self.summary),
            Directories::Existing,
            &mut |directory, step| match self.correct_time(directory, &step) {
                Ok(true) => Ok(()),
                Ok(false) | Err(_) => schedule.add(step),
            },
        )?;
        schedule.finish()?;

        // The restore meets the replaced files again.
        self.progress.restart();
        self.mismatches.lock().clear();
        Ok(())
    }

    /// Gives an existing file the backup's time if its contents are proven, and another time if they are not. Returns false
    /// if the file still looks finished without proof.
    fn correct_time(&self, directory: &Handle, step: &Step) -> io::Result<bool> {
        let entry = &step.entry;
        let (Some(found), Some(time)) = (&step.found, entry.info.modified) else {
            return Ok(true);
        };
        let may_be_trusted_later = match step.action {
            Action::Update(_) => true,
            // A link that only the target shows is a separate file once its first name is replaced.
            Action::Link(_) => entry.info.hard_link.is_none(),
            Action::Nothing | Action::CreateDirectory => false,
        };

        let is_proven = self.is_proven(step);
        if !may_be_trusted_later || !found.is_file() || has_time(found, entry) == is_proven {
            return Ok(true);
        }
        // With the backup's time, a file that the plan replaces would look unchanged, and keep its attributes.
        if is_proven && matches!(step.action, Action::Update(update) if !update.may_keep) {
            return Ok(true);
        }
        // Another name of the file may be outside the restore, and a file with another time would lose its attributes.
        let is_linked = found.nlink() > 1 || matches!(step.action, Action::Link(_));
        if is_linked || step.keeps_attributes || self.request.options.skip_times {
            return Ok(is_proven);
        }

        let handle = directory.open(&entry.name, OFlags::PATH)?;
        let shift = if is_proven {
            SignedDuration::ZERO
        } else {
            TIME_SHIFT
        };
        metadata::set_time(&handle, time.checked_add(shift).map_err(io::Error::other)?)?;
        Ok(is_proven || !has_time(&handle.metadata()?, entry))
    }
}
