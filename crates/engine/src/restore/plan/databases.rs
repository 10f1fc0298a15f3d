//! Keeps a restore from pairing a database with the log of another version (`docs/design/writer.md#database-logs`).
//!
//! A database and the backup's log are restored together, also if the database is already equal. A restore that would
//! leave a database beside a non-empty log of another version is refused, unless `enableFileDeletion` deletes that
//! log. A restore of selected paths is also refused while a process has the database open in WAL mode, because that
//! process would keep using the index of the old log.

use super::{Request, Stage};
use crate::backup::databases::{has_connection, local_start};
use crate::database_logs::{database_name, find_file, is_log, start_of};
use crate::files::{Entry, shown};
use crate::restore::download::Downloader;
use crate::restore::local::{LocalFile, has_size, has_time};
use crate::restore::target::Handle;
use crate::restore::{Existing, PlanError};
use crate::{EngineError, Skipped};
use holdfast_protocol::restore::Rejection;
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;

/// How the restore of one directory departs from the rules for ordinary files.
#[derive(Default)]
pub(super) struct Exceptions {
    /// The target's logs that are deleted first.
    pub deleted: Vec<OsString>,
    /// The backup's logs that are not written, because the target keeps its own database.
    pub unwritten: BTreeSet<OsString>,
    /// The files that `ignoreErrors` skips, because their database or its log is lost.
    pub skipped: Vec<Skipped>,
}

/// An existing directory of the target, with the selected entries of the backup.
pub(super) struct Directory<'a> {
    pub request: &'a Request<'a>,
    pub stage: Stage<'a>,
    /// Relative to the target.
    pub path: &'a Path,
    pub handle: &'a Handle,
    /// The names in the target.
    pub names: &'a BTreeSet<OsString>,
    pub entries: &'a [Entry],
}

impl Directory<'_> {
    /// Applies the rules to each log in the backup or the target.
    ///
    /// # Errors
    /// A rejection if the restore would damage a database. Otherwise if the target or the repository cannot be read.
    pub fn exceptions(&self) -> Result<Exceptions, PlanError> {
        let mut exceptions = Exceptions::default();
        let new_names = self.entries.iter().map(|entry| &entry.name);
        for name in new_names
            .filter(|name| !self.names.contains(*name))
            .chain(self.names)
        {
            self.check(name, &mut exceptions)?;
        }
        Ok(exceptions)
    }

    fn check(&self, log: &OsStr, exceptions: &mut Exceptions) -> Result<(), PlanError> {
        let Some(name) = database_name(log) else {
            return Ok(());
        };
        let options = &self.request.options;
        let (new_database, new_log) = (find_file(self.entries, name), find_file(self.entries, log));
        let (has_old_database, old_log_bytes) = (self.size(name)?.is_some(), self.size(log)?);

        let is_affected =
            (new_database.is_some() || new_log.is_some()) && (has_old_database || old_log_bytes.is_some());
        if !is_affected || !self.is_log_of(log, name)? {
            return Ok(());
        }

        // The target keeps its database. Only one that equals the backup's may get the backup's log, as after an interruption.
        if has_old_database && options.existing == Existing::Keep {
            if old_log_bytes.is_none() && !self.is_in_target(new_database)? {
                exceptions.unwritten.insert(log.to_owned());
            }
            return Ok(());
        }

        let Some(new_database) = new_database else {
            let is_deleted = options.delete_extra && self.request.selection.includes(self.path);
            if has_old_database && !is_deleted {
                return Err(self.mismatch(name, log));
            }
            return Ok(());
        };

        // The operator keeps a whole volume from being restored while a pod uses it.
        if !self.request.selection.is_everything() && has_connection(&self.handle.child(name)) {
            let problem = format!("an application has the database {} open", self.shown(name));
            return Err(refusal(problem, "Stop the application, and restore again"));
        }

        match (old_log_bytes, new_log) {
            (_, Some(new_log)) if options.existing == Existing::Replace => {
                self.skip_if_lost([new_database, new_log], exceptions)?;
            }
            (Some(_), None) if options.delete_extra => exceptions.deleted.push(log.to_owned()),
            (Some(0), Some(_)) => exceptions.deleted.push(log.to_owned()),
            (Some(1..), _) if !self.is_in_target(new_log)? => return Err(self.mismatch(name, log)),
            (Some(_) | None, _) => {}
        }
        Ok(())
    }

    /// The size in bytes of the target's regular file `name`, if it exists.
    fn size(&self, name: &OsStr) -> Result<Option<u64>, EngineError> {
        if !self.names.contains(name) {
            return Ok(None);
        }
        let failed = |cause| self.request.failed(&self.path.join(name), cause);
        let found = self.handle.find(name).map_err(failed)?;
        Ok(found.filter(|found| found.is_file()).map(|found| found.len()))
    }

    /// Whether the file `log` is one in the backup or in the target.
    fn is_log_of(&self, log: &OsStr, database: &OsStr) -> Result<bool, EngineError> {
        let source = &*self.request.source;
        let database = || match find_file(self.entries, database) {
            Some(entry) => start_of(source, entry),
            None => Ok(Some(
                local_start(&self.handle.child(database)).unwrap_or_default(),
            )),
        };

        if self.size(log)?.is_some() && is_log(log, local_start(&self.handle.child(log)), database)? {
            return Ok(true);
        }
        find_file(self.entries, log)
            .map_or(Ok(false), |entry| is_log(log, start_of(source, entry)?, database))
    }

    /// Whether the target already has an identical copy of the backup's `file`. `None` means that the backup has no such file.
    fn is_in_target(&self, file: Option<&Entry>) -> Result<bool, EngineError> {
        let local = file.and_then(|file| LocalFile::open(self.handle, &file.name, file));
        let Some((file, local)) = file
            .zip(local)
            .filter(|(file, local)| has_size(&local.metadata, file))
        else {
            return Ok(false);
        };

        // SQLite changes the time with every write, so it can stand in for a comparison that would need a download.
        let source = &*self.request.source;
        if !source.capabilities().can_compare {
            return Ok(has_time(&local.metadata, file));
        }
        local.has_all_chunks(&Downloader::new(source, None, self.request.options.loss()), file)
    }

    /// With `ignoreErrors`, skips both `files` if either is lost. The writer would find that only after replacing the other.
    fn skip_if_lost(&self, files: [&Entry; 2], exceptions: &mut Exceptions) -> Result<(), EngineError> {
        let Request { source, options, .. } = self.request;
        if options.ignore_errors
            && matches!(self.stage, Stage::Writing(_))
            && let Err(error) = options
                .loss()
                .read(&**source, || source.contents(&files, &mut io::sink()))?
        {
            exceptions.skipped.extend(files.map(|file| Skipped {
                path: self.path.join(&file.name),
                error: error.clone(),
            }));
        }
        Ok(())
    }

    fn mismatch(&self, database: &OsStr, log: &OsStr) -> PlanError {
        let problem = format!(
            "the restore would leave the database {} beside the log {} of another version, which can corrupt it",
            self.shown(database),
            self.shown(log)
        );
        let remedy = "Stop the application, and restore the database with --path and --delete-extra \
                      (spec.options.enableFileDeletion), which deletes the volume's log and its commits";
        refusal(problem, remedy)
    }

    fn shown(&self, name: &OsStr) -> String {
        format!("/{}", shown(&self.path.join(name)))
    }
}

fn refusal(problem: String, remedy: &str) -> PlanError {
    PlanError::rejected(Rejection::TargetUnsuitable, problem, remedy)
}
