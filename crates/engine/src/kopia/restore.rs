//! Restores a Kopia snapshot into a directory with `kopia snapshot restore`.
//!
//! Only an id from a listing is restored, because kopia treats any other string as an object id.

use super::classify::{self, CommandPhase, DAMAGE, SNAPSHOT_READ};
use super::command::{Access, Call, FULL_STDERR_LIMIT};
use super::direct_write::{SnapshotFile, is_long_name, uses_temporary_names};
use super::directories::parents;
use super::metadata_diff::{Entry, set_time};
use super::prefetch::Prefetcher;
use super::resume::{self, Finished, Prepared};
use super::skip_rule::is_skipped_at;
use super::unchanged::{KnownFiles, is_system_directory};
use super::{Connection, cache, check_manifest_ids, output};
use crate::error::DAMAGED_ADVICE;
use crate::extra::Extra;
use crate::files::{FileKind, OWNER_WRITE, OwnerAndMode};
use crate::restore::Coverage;
use crate::selection::{Selectable, SelectedEntries, Selection, make_writable, set_access};
use crate::{
    Attempt, EngineError, ErrorClass, Existing, Mismatch, OnResumable, ProgressCounter, RestoreOptions,
    RestorePlan, Restored, Skipped, SnapshotInfo,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashSet};
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

const CONTEXT: &str = "cannot restore the backup";

/// Bounds the memory used for skipped entries whose messages were lost.
const MAX_UNNAMED: usize = 100_000;

/// How many skipped entries of each kind are read again, each by its own process, to tell an outage from damage.
const MAX_REREADS: usize = 10;

/// Flags of `snapshot restore`.
fn flags(options: &RestoreOptions) -> Vec<&'static str> {
    let mut flags = vec![if options.strict_metadata {
        "--no-ignore-permission-errors"
    } else {
        "--ignore-permission-errors"
    }];

    match options.existing {
        Existing::Replace => flags.extend([
            "--overwrite-files",
            "--overwrite-directories",
            "--overwrite-symlinks",
        ]),
        // kopia skips only identical files. A file that differs fails the restore instead of being replaced.
        Existing::Keep => flags.extend([
            "--skip-existing",
            "--no-overwrite-files",
            "--no-overwrite-symlinks",
        ]),
        Existing::Reject => flags.extend(["--no-overwrite-files", "--no-overwrite-symlinks"]),
    }

    let optional = [
        (!options.owners, "--skip-owners"),
        (options.skip_times, "--skip-times"),
        (options.skip_permissions, "--skip-permissions"),
        (options.sparse, "--write-sparse-files"),
        (uses_temporary_names(options), "--write-files-atomically"),
        (options.ignore_errors, "--ignore-errors"),
        (options.attempt != Attempt::Single, "--flush-files"),
    ];
    flags.extend(
        optional
            .into_iter()
            .filter(|(enabled, _)| *enabled)
            .map(|(_, flag)| flag),
    );
    flags
}

/// Relative paths of the symlinks under `to` that point to a directory or dangle (the restore may create their
/// target).
fn directory_symlinks(to: &Path) -> Result<HashSet<PathBuf>, EngineError> {
    let mut found = HashSet::new();
    let mut pending = vec![PathBuf::new()];

    while let Some(directory) = pending.pop() {
        let path = to.join(&directory);
        // kopia cannot write through a directory that it cannot enter, such as root's `lost+found`.
        if !path.join(".").exists() {
            continue;
        }

        let failed = |cause| EngineError::target(&path, cause);
        for entry in fs::read_dir(&path).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let kind = entry.file_type().map_err(failed)?;
            if kind.is_dir() {
                pending.push(directory.join(entry.file_name()));
            } else if kind.is_symlink() && fs::metadata(entry.path()).map_or(true, |end| end.is_dir()) {
                found.insert(directory.join(entry.file_name()));
            }
        }
    }

    Ok(found)
}

/// Parses the file count from `Restored 2 files, 2 directories and 0 symbolic links (200 KB).`
fn restored_files(stderr: &str) -> Option<u64> {
    let line = stderr.lines().find_map(|line| line.strip_prefix("Restored "))?;
    line.split(' ').next()?.parse().ok()
}

/// Parses the `ignored error <reason> on <path>` messages of `--ignore-errors`.
pub(super) fn skipped_entries(stderr: &str, to: &Path) -> Vec<Skipped> {
    let stderr = format!("\n{stderr}");
    let (messages, summary) = stderr.rsplit_once("\nRestored ").unwrap_or((&stderr, ""));
    let mut skipped: Vec<Skipped> = messages
        .split("\nignored error ")
        .skip(1)
        .map(|message| parse_skipped(message, to))
        .collect();

    let total = summary
        .split_once(", ignored ")
        .and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    if let Some(total) = total.filter(|total| *total > skipped.len()) {
        skipped.resize(
            usize::min(total, skipped.len() + MAX_UNNAMED),
            Skipped {
                path: "(unknown)".into(),
                reason: "kopia's output was truncated".to_owned(),
            },
        );
    }
    skipped
}

/// Parses `<reason> on <path>`, where the path is relative to `to`.
fn parse_skipped(message: &str, to: &Path) -> Skipped {
    let message = message.trim_end_matches('\n');

    // The reason and the path may both contain " on ". The right split yields a path that the reason repeats, as it does
    // for a file, or that is a directory in the target.
    let mut splits = message
        .match_indices(" on ")
        .map(|(at, on)| (&message[..at], &message[at + on.len()..]));
    let (reason, path) = splits
        .find(|(reason, path)| reason.contains(&*to.join(path).to_string_lossy()) || to.join(path).is_dir())
        .or_else(|| message.rsplit_once(" on "))
        .unwrap_or((message, ""));

    Skipped {
        path: path.into(),
        reason: reason.to_owned(),
    }
}

/// Relative paths of the read-only entries under `to` that kopia may have to write to.
fn read_only_entries(to: &Path, options: &RestoreOptions) -> HashSet<PathBuf> {
    // Only sparse files are written in place, and a resumable restore keeps or removes those. Other files are replaced by
    // renaming.
    let writes_in_place = options.sparse && options.attempt == Attempt::Single;

    let mut found = HashSet::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(to.join(&directory)).into_iter().flatten().flatten() {
            let path = directory.join(entry.file_name());
            let is_dir = entry.file_type().is_ok_and(|kind| kind.is_dir());
            if (is_dir || writes_in_place)
                && entry.metadata().is_ok_and(|meta| meta.mode() & OWNER_WRITE == 0)
            {
                found.insert(path.clone());
            }
            if is_dir && !is_system_directory(&path) {
                pending.push(path);
            }
        }
    }
    found
}

/// Gives a directory the metadata that kopia sets after the directory's last entry, where permitted.
fn finish_directory(directory: &Path, entry: &Entry, options: &RestoreOptions) {
    if !options.skip_times {
        let _ = set_time(directory, entry.restored_time());
    }
    set_access(directory, entry, options);
}

/// The data that one `snapshot restore` command reads.
struct RestoreSource {
    /// A snapshot id with an optional path.
    name: String,
    /// The object ID, if the data is a directory.
    root: Option<String>,
    /// The entry of a selected path. `None` for a whole snapshot.
    selected: Option<Entry>,
    files: u64,
    bytes: u64,
    access: Access,
    /// The entries that the target already has are not read.
    known: KnownFiles,
}

/// What a restore changes in the target.
enum Changes {
    /// The whole snapshot is written, after these entries are deleted.
    Whole(Option<Extra>),
    Selected(SelectedEntries<Entry>),
}

/// A Kopia restore that has passed its checks.
pub(super) struct Plan<'a> {
    connection: &'a Connection,
    source: RestoreSource,
    /// The target directory or, for a snapshot of a single file, the path of that file.
    to: PathBuf,
    options: RestoreOptions,
    progress: ProgressCounter,
    changes: Changes,
}

impl<'a> Plan<'a> {
    /// Implements [`crate::Repository::plan_restore`].
    pub(super) fn new(
        connection: &'a Connection,
        snapshot: &SnapshotInfo,
        to: &Path,
        options: &RestoreOptions,
        progress: &ProgressCounter,
    ) -> Result<Self, EngineError> {
        check_manifest_ids(CONTEXT, std::slice::from_ref(&snapshot.id))?;
        let sizes = snapshot.sizes.unwrap_or_default();
        let mut to = std::path::absolute(to).map_err(|cause| EngineError::target(to, cause))?;

        let root = snapshot.root.as_deref().filter(|id| output::is_directory_id(id));
        let is_stream = options.delete_extra && root.is_some() && connection.is_stream(root)?;
        let coverage = if root.is_some() && !is_stream {
            Coverage::Volume
        } else {
            Coverage::Partial
        };
        options.check_deletion(coverage)?;

        let mut source = RestoreSource {
            name: snapshot.id.to_string(),
            root: root.map(str::to_owned),
            selected: None,
            files: sizes.files_new.saturating_add(sizes.files_unchanged),
            bytes: sizes.size_bytes,
            access: Access::ReadOnly,
            known: KnownFiles::default(),
        };

        let changes = if options.paths.is_empty() {
            if !options.sparse {
                connection.check_symlinks(root, &to, options)?;
            }
            if !connection.may_prefetch(source.files)
                && cache::should_bypass(&connection.session.cache, sizes)
            {
                source.access = Access::Uncached;
                connection.open(CONTEXT, source.access, CommandPhase::Working)?;
            }
            source.known = connection.known_files(root, &to, options)?;
            Changes::Whole(connection.find_extra(&source, &to, Coverage::Volume, options)?)
        } else {
            Changes::Selected(connection.select(root, &to, options)?)
        };

        if root.is_none() {
            to.extend(Path::new(&snapshot.source.path).file_name());
        }
        Ok(Self {
            connection,
            source,
            to,
            options: options.clone(),
            progress: progress.clone(),
            changes,
        })
    }
}

impl RestorePlan for Plan<'_> {
    fn execute(self: Box<Self>, on_resumable: OnResumable<'_>) -> Result<Restored, EngineError> {
        let Self {
            connection,
            source,
            to,
            options,
            progress,
            changes,
        } = *self;

        let restored = match changes {
            Changes::Whole(extra) => {
                let prepared = connection.prepare_target(&source, extra, &to, &options)?;
                options.become_resumable(&to, on_resumable)?;
                connection.write(&source, prepared, &to, &options, &progress)?
            }
            Changes::Selected(entries) => entries.restore(&to, &options, on_resumable, |path, entry| {
                connection.restore_path(&source.name, path, entry, &to, &options, &progress)
            })?,
        };

        options.sync(&to)?;
        Ok(restored)
    }
}

impl Connection {
    /// Fails if kopia would write through a symlink in the target.
    fn check_symlinks(
        &self,
        root: Option<&str>,
        to: &Path,
        options: &RestoreOptions,
    ) -> Result<(), EngineError> {
        // A symlink in the place of a directory or a file is deleted as an extra file before kopia writes.
        if options.delete_extra {
            return Ok(());
        }

        let links = directory_symlinks(to)?;
        if links.is_empty() {
            return Ok(());
        }

        let mut conflict = None;
        if root.is_none() {
            // A snapshot of a single file has no directories to compare, so any such link counts.
            conflict = links.iter().next().cloned();
        } else {
            let parents = parents(links.iter().map(PathBuf::as_path));
            self.walk_entries(root, |path, entry| {
                if entry.info().kind != FileKind::Symlink && links.contains(path) {
                    conflict = Some(path.to_owned());
                }
                Ok(parents.contains(path))
            })?;
        }
        let Some(link) = conflict else { return Ok(()) };

        let why = format!(
            "{} is a dangling symlink or a symlink to a directory, and kopia would write through it",
            to.join(link).display()
        );
        let advice = "Remove the symlink, or restore into an empty volume";
        Err(EngineError::new(
            ErrorClass::TargetUnwritable,
            CONTEXT,
            why,
            advice,
        ))
    }

    /// The entries of `to` that the restore of `source` deletes, if it deletes any.
    fn find_extra(
        &self,
        source: &RestoreSource,
        to: &Path,
        coverage: Coverage,
        options: &RestoreOptions,
    ) -> Result<Option<Extra>, EngineError> {
        if !options.delete_extra || source.root.is_none() {
            return Ok(None);
        }

        let mut extra = Extra::new(to, coverage, options)?;
        self.walk_entries(source.root.as_deref(), |path, entry| {
            if source.known.can_keep(path, entry) {
                extra.keep_file(path);
            }
            extra.keep(path, entry.info().kind)
        })?;
        Ok(Some(extra))
    }

    /// Like [`Self::walk`], but an unreadable directory is reported as an outage or as damage.
    pub(super) fn walk_entries(
        &self,
        root: Option<&str>,
        mut visit: impl FnMut(&Path, &Entry) -> Result<bool, EngineError>,
    ) -> Result<(), EngineError> {
        let mut has_visitor_failed = false;
        let walked = self.walk(root, |path, entry| {
            visit(path, entry).inspect_err(|_| has_visitor_failed = true)
        });

        match walked {
            Ok(()) => Ok(()),
            Err(error) if has_visitor_failed => Err(error),
            Err(error) => Err(self.explain_walk_error(error)),
        }
    }

    /// Tells an outage, which may be over by now, from damage.
    pub(super) fn explain_walk_error(&self, error: EngineError) -> EngineError {
        let why = error.why();
        if let Err(unreachable) = self.check_reachable() {
            unreachable
        } else if classify::contains_any(why, &DAMAGE) {
            EngineError::new(ErrorClass::Damaged, CONTEXT, why, DAMAGED_ADVICE)
        } else if error.class() == ErrorClass::Failed {
            EngineError::not_restored(why)
        } else {
            error
        }
    }

    /// Whether the snapshot looks like the result of `--stdin-file`: a directory with one root-owned file of mode 0777.
    fn is_stream(&self, root: Option<&str>) -> Result<bool, EngineError> {
        let mut entry_count = 0;
        let mut has_stream_file = false;
        self.walk_entries(root, |_, entry| {
            entry_count += 1;
            has_stream_file |= !entry.is_directory() && entry.access() == OwnerAndMode::owned_by_root(0o777);
            Ok(false)
        })?;

        Ok(entry_count == 1 && has_stream_file)
    }

    fn select(
        &self,
        root: Option<&str>,
        to: &Path,
        options: &RestoreOptions,
    ) -> Result<SelectedEntries<Entry>, EngineError> {
        let selection = Selection::parse(&options.paths)?;

        let mut found = BTreeMap::new();
        self.walk_entries(root, |path, entry| {
            let is_needed = selection.leads_through(path) && path.file_name() == Some(entry.name.as_ref());
            if is_needed {
                found.insert(path.to_owned(), entry.clone());
            }
            Ok(is_needed)
        })?;

        for (path, entry) in found.iter().filter(|(path, _)| selection.contains(path)) {
            if entry.is_directory() && to.join(path).is_dir() {
                self.check_symlinks(Some(&entry.obj), &to.join(path), options)?;
            }
        }
        selection.plan(found, to, options)
    }

    /// Restores one selected `path` of the snapshot `id`.
    fn restore_path(
        &self,
        id: &str,
        path: &Path,
        entry: &Entry,
        to: &Path,
        options: &RestoreOptions,
        progress: &ProgressCounter,
    ) -> Result<Restored, EngineError> {
        let target = to.join(path);
        let source = RestoreSource {
            name: format!("{id}/{}", path.display()),
            root: entry.is_directory().then(|| entry.obj.clone()),
            selected: Some(entry.clone()),
            files: entry.files(),
            bytes: entry.bytes(),
            access: Access::ReadOnly,
            known: KnownFiles::default(),
        };

        let mut restored = if uses_temporary_names(options) && is_long_name(&target, entry) {
            self.write_directly(&[SnapshotFile::new(path, entry)], to, options)?;
            Restored {
                files: source.files,
                bytes: source.bytes,
                ..Restored::default()
            }
        } else {
            let extra = self.find_extra(&source, &target, Coverage::Partial, options)?;
            let prepared = self.prepare_target(&source, extra, &target, options)?;
            self.write(&source, prepared, &target, options, progress)?
                .under(path)
        };

        if source.root.is_none() {
            restored.mismatches = Some(Vec::new());
        }
        if restored.skipped.is_empty()
            && let Some(mismatches) = &mut restored.mismatches
            && let Ok(differences) = entry.check_restored(&target, options)
        {
            mismatches.extend(differences.into_iter().map(|attribute| Mismatch {
                path: path.display().to_string(),
                attribute,
            }));
        }
        Ok(restored)
    }

    /// Makes the changes to the target that precede kopia's.
    fn prepare_target(
        &self,
        source: &RestoreSource,
        extra: Option<Extra>,
        to: &Path,
        options: &RestoreOptions,
    ) -> Result<Prepared, EngineError> {
        if let Some(extra) = extra {
            extra.delete()?;
        }

        let Some(root) = source.root.as_deref() else {
            let parent = to.parent().unwrap_or(to);
            fs::create_dir_all(parent).map_err(|cause| EngineError::target(parent, cause))?;
            resume::prepare_file(to, options)?;
            return Ok(Prepared::default());
        };

        if options.existing == Existing::Replace {
            self.unlock_target(Some(root), to, options);
        }
        match self.prepare_directory(root, &source.known, to, options) {
            // kopia skips the unreadable directories, and writes all other files again.
            Err(error) if options.ignore_errors && error.class() == ErrorClass::Damaged => {
                Ok(Prepared::default())
            }
            prepared => prepared,
        }
    }

    /// Writes the files of `source` that are not finished, and compares the metadata of all with the snapshot.
    fn write(
        &self,
        source: &RestoreSource,
        prepared: Prepared,
        to: &Path,
        options: &RestoreOptions,
        progress: &ProgressCounter,
    ) -> Result<Restored, EngineError> {
        let root = source.root.as_deref();
        progress.add_total(source.bytes);

        let Prepared {
            mut finished,
            long_names,
        } = prepared;
        self.write_directly(&long_names, to, options)?;

        // kopia skips a written file only if the filesystem can store its time. It fails on the others, which is harmless.
        let mut expected_failures = HashSet::new();
        for file in long_names {
            if is_skipped_at(&to.join(&file.path), &file.entry) {
                finished.add(&file.entry);
            } else {
                expected_failures.insert(file.path);
            }
        }
        let kopia_options = RestoreOptions {
            ignore_errors: options.ignore_errors || !expected_failures.is_empty(),
            ..options.clone()
        };

        progress.add(finished.bytes);
        let copied = self.copy_unchanged_files(root, &source.known, to, options, progress)?;
        finished.files += copied.files;
        finished.bytes += copied.bytes;

        if finished.files > 0 {
            eprintln!("{} files need not be written", finished.files);
        }
        let stderr = self.run_restore(source, finished, to, &kopia_options, progress)?;

        let failures = skipped_entries(&stderr, to);
        let written_directly = if options.ignore_errors {
            self.write_skipped_long_names(root, &failures, to, options)?
        } else {
            expected_failures
        };
        let mut skipped = failures.clone();
        skipped.retain(|entry| !written_directly.contains(&entry.path));
        self.check_skipped(root, &skipped, options)?;

        if let Err(why) = self.finish_directories(source, to, &failures, options) {
            eprintln!("cannot set the modes of partly restored directories: {why}");
        }
        let mismatches = if skipped.is_empty() && root.is_some() {
            self.metadata_mismatches(root, to, options)
        } else {
            None
        };

        let recovered_files = (failures.len() - skipped.len()) as u64;
        Ok(Restored {
            files: finished.files + recovered_files + restored_files(&stderr).unwrap_or_default(),
            bytes: source.bytes,
            mismatches,
            skipped,
        })
    }

    /// Fails if entries of the directory `root` were `skipped`, unless the options allow that and they are really lost.
    fn check_skipped(
        &self,
        root: Option<&str>,
        skipped: &[Skipped],
        options: &RestoreOptions,
    ) -> Result<(), EngineError> {
        let Some(first) = skipped.first() else {
            return Ok(());
        };
        if options.ignore_errors {
            return self.confirm_lost(root, skipped);
        }

        // Without `--ignore-errors`, kopia would have ended with this message.
        let why = format!("restore error: {}", first.reason);
        let class = classify::class(CommandPhase::Restoring, &why);
        self.check_reachable()?;
        Err(EngineError::new(
            class,
            CONTEXT,
            classify::summary(&why),
            classify::advice(class),
        ))
    }

    /// Fails if an outage, which may be over by now, is the cause of `skipped` entries of the directory `root`.
    fn confirm_lost(&self, root: Option<&str>, skipped: &[Skipped]) -> Result<(), EngineError> {
        self.check_reachable()?;
        let Some(root) = root else { return Ok(()) };

        // Blobs also appear to be missing while the whole repository is unmounted.
        let (damaged, others): (Vec<_>, Vec<_>) = skipped
            .iter()
            .partition(|entry| classify::contains_any(&entry.reason, &DAMAGE));
        let unread = others
            .into_iter()
            .filter(|entry| classify::contains_any(&entry.reason, &SNAPSHOT_READ));
        for entries in [unread.collect(), damaged] {
            let sample = entries.iter().step_by(entries.len() / MAX_REREADS + 1);
            for entry in sample {
                if self.is_readable(&Path::new(root).join(&entry.path)) {
                    return Err(EngineError::readable_again(&entry.path));
                }
            }
        }

        self.check_reachable()
    }

    /// Downloads the entry with this `name`, which is an object ID followed by a path.
    fn is_readable(&self, name: &Path) -> bool {
        let show = Call::new(CONTEXT, Access::ReadOnly, [Path::new("show"), name]).throttled();
        let read = self.session.stream(&show, |mut contents| {
            let copied = std::io::copy(&mut contents, &mut std::io::sink());
            copied.map(drop).map_err(EngineError::not_restored)
        });
        read.is_ok()
    }

    /// Runs kopia for the files that are not `finished`, and returns its stderr.
    fn run_restore(
        &self,
        source: &RestoreSource,
        finished: Finished,
        to: &Path,
        options: &RestoreOptions,
        progress: &ProgressCounter,
    ) -> Result<String, EngineError> {
        let files = source.files.saturating_sub(finished.files);
        let bytes = source.bytes.saturating_sub(finished.bytes);

        // Without `--mode`, a target named `*.tar` or `*.zip` makes kopia write an archive.
        let mut arguments: Vec<OsString> = ["snapshot", "restore", "--mode=local", source.name.as_str()]
            .map(Into::into)
            .into();
        arguments.push(to.into());
        arguments.extend(flags(options).into_iter().map(OsString::from));
        if let Some(count) = options.parallel.or(self.tuning.restore_parallel) {
            arguments.push(format!("--parallel={count}").into());
        }
        if finished.files > 0 && options.existing != Existing::Keep {
            arguments.push("--skip-existing".into());
        }

        let skips_existing = finished.files > 0 || options.existing == Existing::Keep;
        let prefetcher = match source.root.as_deref() {
            Some(root) if self.may_prefetch(files) => self.prefetcher(root, |path, entry| {
                !(skips_existing && is_skipped_at(&to.join(path), entry))
            }),
            Some(_) | None => None,
        };
        let access = prefetcher.as_ref().map_or(source.access, Prefetcher::access);
        let prefetcher = Mutex::new(prefetcher);
        let follow = |kopia| {
            if let Some(prefetcher) = &mut *prefetcher.lock() {
                prefetcher.follow(kopia);
            }
        };

        let reported = AtomicU64::new(0);
        let on_progress = |done: u64| {
            // kopia rounds the byte counts.
            let done = done.min(bytes);
            progress.add(done.saturating_sub(reported.fetch_max(done, Ordering::Relaxed)));
        };

        let mut call = Call::new(CONTEXT, access, arguments)
            .throttled()
            .with_progress(&on_progress);
        call.stderr_limit = FULL_STDERR_LIMIT;
        call.while_running = Some(&follow);

        let result = self.session.run_in(CommandPhase::Restoring, &call);
        if result
            .as_ref()
            .is_err_and(|error| error.class() == ErrorClass::Damaged)
        {
            // Blobs also appear to be missing when the whole repository is unmounted.
            self.check_reachable()?;
        }

        let stderr = result?.stderr;
        on_progress(bytes);
        Ok(stderr)
    }

    pub(super) fn check_reachable(&self) -> Result<(), EngineError> {
        self.require_repository()?;
        self.check_status("cannot read the repository")
    }

    /// Makes read-only entries writable if they are in the snapshot, from which kopia then restores their modes.
    fn unlock_target(&self, root: Option<&str>, to: &Path, options: &RestoreOptions) {
        make_writable(to);

        let read_only = read_only_entries(to, options);
        if read_only.is_empty() {
            return;
        }
        let parents = parents(read_only.iter().map(PathBuf::as_path));
        let walked = self.walk(root, |path, _| {
            if read_only.contains(path) {
                make_writable(&to.join(path));
            }
            Ok(parents.contains(path))
        });
        if let Err(why) = walked {
            eprintln!("cannot make the target's read-only directories writable: {why}");
        }
    }

    /// Sets the owner, mode and time of the directories above kopia's `failures`, which kopia leaves at mode 0700.
    fn finish_directories(
        &self,
        source: &RestoreSource,
        to: &Path,
        failures: &[Skipped],
        options: &RestoreOptions,
    ) -> Result<(), EngineError> {
        let parents = parents(failures.iter().map(|entry| entry.path.as_path()));
        if parents.is_empty() {
            return Ok(());
        }

        let mut unfinished = Vec::new();
        self.walk(source.root.as_deref(), |path, entry| {
            let is_parent = parents.contains(path) && !to.join(path).is_symlink();
            if is_parent {
                unfinished.push(SnapshotFile::new(path, entry));
            }
            Ok(is_parent)
        })?;

        // Children come first, because the mode of a parent can exclude the Job's user.
        for directory in unfinished.iter().rev() {
            finish_directory(&to.join(&directory.path), &directory.entry, options);
        }
        match &source.selected {
            Some(entry) => finish_directory(to, entry, options),
            None => finish_directory(to, &self.root_entry(&source.name)?, options),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn errors_lost_to_truncation_still_count() {
        let stderr = "ignored error bad on a\nRestored 1 files, 1 directories (1 B), ignored 3 errors.\n";
        let skipped = skipped_entries(stderr, Path::new("/absent"));
        assert_eq!((skipped.len(), skipped[0].path.as_path()), (3, Path::new("a")));
    }

    #[test]
    fn parses_restored_file_count_and_maps_options_to_flags() {
        let text = include_str!("../../tests/fixtures/kopia-transcripts.json");
        let runs: Vec<serde_json::Value> = serde_json::from_str(text).unwrap();
        let run = runs.iter().find(|r| r["case"] == "restore").unwrap();
        assert_eq!(restored_files(run["stderr"].as_str().unwrap()), Some(2));
        assert_eq!(restored_files("Restoring to local filesystem"), None);
        let options = RestoreOptions {
            earlier: crate::EarlierAttempt::None,
            exclusive: false,
            attempt: Attempt::Single,
            existing: Existing::Keep,
            delete_extra: false,
            delete_first: false,
            marker: None,
            owners: false,
            sparse: true,
            strict_metadata: false,
            ignore_errors: false,
            parallel: None,
            skip_times: false,
            skip_permissions: false,
            atomic: false,
            paths: Vec::new(),
            safety_backup: None,
        };
        assert_eq!(
            flags(&options),
            [
                "--ignore-permission-errors",
                "--skip-existing",
                "--no-overwrite-files",
                "--no-overwrite-symlinks",
                "--skip-owners",
                "--write-sparse-files"
            ]
        );
        let strict = RestoreOptions {
            strict_metadata: true,
            ..options
        };
        assert_eq!(flags(&strict)[0], "--no-ignore-permission-errors");
        assert!(flags(&RestoreOptions::default()).contains(&"--write-files-atomically"));
    }

    #[test]
    fn finds_nested_directory_symlink() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("deep/er")).unwrap();
        let find = |path: &Path| directory_symlinks(path).unwrap().into_iter().next();
        std::os::unix::fs::symlink("er", dir.path().join("deep/link")).unwrap();
        assert!(find(dir.path()).unwrap().ends_with("deep/link"));
        fs::remove_dir(dir.path().join("deep/er")).unwrap();
        assert!(find(dir.path()).is_some(), "dangling symlink");
        fs::write(dir.path().join("deep/er"), "").unwrap();
        assert_eq!(find(dir.path()), None, "a symlink to a file is safe to replace");
        assert_eq!(find(&dir.path().join("absent")), None);
    }
}
