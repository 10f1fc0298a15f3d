//! Restores a Restic snapshot into a directory and checks the result.
//!
//! Symlinks, special files and all but one name of a hard-linked file are removed from the target first, so nothing is
//! written through them. Afterwards, a missing file or a wrong type or size is an error, and differing metadata is
//! reported. No other process may write to the target meanwhile.

use super::convert::{self, failed};
use super::memory_limit::{MemoryBudget, Throttled};
use super::outage::Outage;
use super::patch::{PatchError, Patches, has_several_chunks, make_patchable};
use super::tree::{Indexed, Root, Walk};
use super::{Connection, catch_panic, files, panic_text, parse_id, root_dir};
use crate::error::DAMAGED_ADVICE;
use crate::extra::{Extra, NeededRoom};
use crate::files::{OWNER_ALL, OWNER_WRITE, OwnerAndMode, PERMISSION_BITS};
use crate::restore::{
    Attempt, Attribute, Coverage, Existing, Mismatch, OnResumable, ProgressCounter, RestoreOptions,
    RestorePlan, Restored, Skipped, can_set_owner, posix_mode, whole_seconds,
};
use crate::selection::{Selectable, SelectedEntries, Selection, make_writable};
use crate::{EngineError, ErrorClass};
use holdfast_protocol::ids::SnapshotId;
use jiff::Timestamp;
use rustic_core::repofile::{
    BlobType, IndexId, Node, NodeType, SnapshotFile, SnapshotId as RusticSnapshotId,
};
use rustic_core::{
    Credentials, ErrorKind, LocalDestination, Progress, ProgressBars, ProgressType, RepositoryBackends,
    RepositoryOptions, RusticError, RusticProgress, RusticResult,
};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const CONTEXT: &str = "cannot restore the backup";

/// Forwards rustic's count of processed bytes.
#[derive(Debug, Clone)]
pub(super) struct ByteProgress {
    pub(super) counter: ProgressCounter,
    pub(super) budget: Arc<MemoryBudget>,
}

impl ProgressBars for ByteProgress {
    fn progress(&self, progress_type: ProgressType, _prefix: &str) -> Progress {
        match progress_type {
            ProgressType::Bytes => Progress::new(self.clone()),
            ProgressType::Spinner | ProgressType::Counter => Progress::hidden(),
        }
    }
}

impl RusticProgress for ByteProgress {
    fn is_hidden(&self) -> bool {
        false
    }
    fn set_length(&self, len: u64) {
        self.counter.add_total(len);
    }
    fn set_title(&self, _title: &str) {}
    fn inc(&self, inc: u64) {
        self.counter.add(inc);
        self.budget.written(inc);
    }
    fn finish(&self) {}
}

fn conflict(path: &Path, why: &str) -> EngineError {
    EngineError::explained(
        ErrorClass::TargetUnwritable,
        CONTEXT,
        format!("{} {why}", path.display()),
        "Remove it, or restore into an empty volume",
    )
}

fn existing(path: &Path) -> Result<Option<Metadata>, EngineError> {
    match fs::symlink_metadata(path) {
        Ok(metadata) => Ok(Some(metadata)),
        Err(cause)
            if matches!(
                cause.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            Ok(None)
        }
        Err(cause) => Err(EngineError::target(path, cause)),
    }
}

type Entry = RusticResult<(PathBuf, Node)>;

/// What a restore changes in the target.
enum Changes {
    Whole(Box<DirectoryPlan>),
    Selected(SelectedEntries<Node>),
}

/// What a restore changes under one directory.
struct DirectoryPlan {
    root: Root,
    /// The entries that cannot be read from the repository.
    skipped: Vec<Skipped>,
    /// The existing files that are not overwritten.
    kept: Vec<PathBuf>,
    extra: Option<Extra>,
}

/// A Restic restore that has passed its checks.
pub(super) struct Plan<'a> {
    reader: Reader<'a>,
    /// The repository's index files from before `reader` loaded them.
    index_files: BTreeSet<IndexId>,
    to: PathBuf,
    options: RestoreOptions,
    progress: ProgressCounter,
    changes: Changes,
}

impl<'a> Plan<'a> {
    /// Implements [`crate::Repository::plan_restore`].
    pub(super) fn new(
        connection: &'a Connection,
        id: &SnapshotId,
        to: &Path,
        options: &RestoreOptions,
        progress: &ProgressCounter,
    ) -> Result<Self, EngineError> {
        let id = parse_id(CONTEXT, id)?;
        let index_files = connection.index_files(CONTEXT)?;

        let found = connection.storage.with_cached_index(|| {
            catch_panic(CONTEXT, || connection.find_changes(id, to, options, progress))
        });
        let (reader, changes) = connection.unless_pruned(CONTEXT, &index_files, found, |_| true)?;

        Ok(Self {
            reader,
            index_files,
            to: to.to_owned(),
            options: options.clone(),
            progress: progress.clone(),
            changes,
        })
    }
}

impl RestorePlan for Plan<'_> {
    fn execute(self: Box<Self>, on_resumable: OnResumable<'_>) -> Result<Restored, EngineError> {
        let Self {
            reader,
            index_files,
            to,
            options,
            progress,
            changes,
        } = *self;

        let restored = catch_panic(CONTEXT, || match changes {
            Changes::Whole(plan) => reader.restore(*plan, &to, &options, &progress, on_resumable),
            Changes::Selected(entries) => entries.restore(&to, &options, on_resumable, |path, node| {
                reader.restore_path(path, node, &to, &options, &progress)
            }),
        });
        let restored = restored.map_err(|error| reader.outage_or(error));

        let restored = reader
            .connection
            .unless_pruned(CONTEXT, &index_files, restored, |restored| {
                restored.skipped.is_empty()
            })?;

        options.sync(&to)?;
        Ok(restored)
    }
}

impl Connection {
    fn find_changes(
        &self,
        id: RusticSnapshotId,
        to: &Path,
        options: &RestoreOptions,
        progress: &ProgressCounter,
    ) -> Result<(Reader<'_>, Changes), EngineError> {
        let name = super::hex(id);
        self.check_unique_id(CONTEXT)?;

        let file = match self.opened.get_file::<SnapshotFile>(&id) {
            Ok(file) => file,
            Err(error) if self.storage.may_exist(&name) => return Err(failed(CONTEXT, &error)),
            Err(_) => {
                return Err(EngineError::not_restored(format!(
                    "there is no readable backup `{name}`"
                )));
            }
        };

        let reader = Reader::open(self, options, progress).map_err(|e| failed(CONTEXT, &e))?;
        let root = Root::find(&reader.indexed, &file, to).map_err(|e| reader.error(Path::new("/"), &e))?;
        options.check_deletion(root.coverage)?;

        let changes = if options.paths.is_empty() {
            reader.plan(root, to, options).map(Box::new).map(Changes::Whole)
        } else {
            reader.select(&root, to, options).map(Changes::Selected)
        };
        let changes = changes.map_err(|error| reader.outage_or(error))?;
        Ok((reader, changes))
    }
}

impl Selectable for Node {
    fn is_directory(&self) -> bool {
        self.is_dir()
    }

    fn access(&self) -> OwnerAndMode {
        OwnerAndMode {
            uid: self.meta.uid.unwrap_or(0),
            gid: self.meta.gid.unwrap_or(0),
            mode: self.meta.mode.map_or(0o755, posix_mode),
        }
    }
}

fn entries(walk: Walk<'_>) -> impl Iterator<Item = Entry> + Clone {
    walk.map(|(path, node)| Ok((path, node?)))
}

/// A repository opened for restoring, with its full index and a memory limit.
struct Reader<'a> {
    connection: &'a Connection,
    indexed: Indexed,
    budget: Arc<MemoryBudget>,
    outage: Arc<Outage>,
}

impl<'a> Reader<'a> {
    fn open(
        connection: &'a Connection,
        options: &RestoreOptions,
        progress: &ProgressCounter,
    ) -> RusticResult<Self> {
        let budget = Arc::new(MemoryBudget::default());
        let outage = Arc::new(Outage::default());
        let storage = Throttled {
            // The storage may fail for single objects, which `ignore_errors` skips.
            outage: (!options.ignore_errors).then(|| Arc::clone(&outage)),
            inner: connection.storage.backend()?,
            budget: Arc::clone(&budget),
        };
        let backends = RepositoryBackends::new(Arc::new(storage), None);

        let bars = ByteProgress {
            counter: progress.clone(),
            budget: Arc::clone(&budget),
        };
        let options = RepositoryOptions::default().no_cache(true);
        let indexed = rustic_core::Repository::new_with_progress(&options, &backends, bars)?
            .open(&Credentials::Masterkey(connection.opened.key()))?
            .to_indexed()?;

        Ok(Self {
            connection,
            indexed,
            budget,
            outage,
        })
    }

    /// rustic replaces the error of a failed read.
    fn outage_or(&self, error: EngineError) -> EngineError {
        self.outage.error().unwrap_or(error)
    }

    fn plan(&self, root: Root, to: &Path, options: &RestoreOptions) -> Result<DirectoryPlan, EngineError> {
        let skipped = self.find_unreadable(&root, options)?;
        let unreadable: HashSet<PathBuf> = skipped.iter().map(|entry| entry.path.clone()).collect();
        let nodes = entries(Walk::new(&self.indexed, &root, &unreadable));

        let mut extra = None;
        if options.delete_extra {
            let mut unmatched = Extra::new(to, root.coverage, options)?;
            for entry in nodes.clone() {
                let (path, node) = entry.map_err(|e| failed(CONTEXT, &e))?;
                unmatched.keep(&path, files::info(&node).kind)?;
            }
            extra = Some(unmatched);
        }

        let kept = match options.existing {
            Existing::Replace => Vec::new(),
            Existing::Reject => {
                check_no_conflicts(nodes, to)?;
                Vec::new()
            }
            Existing::Keep => existing_files(nodes, to)?,
        };

        Ok(DirectoryPlan {
            root,
            skipped,
            kept,
            extra,
        })
    }

    fn restore(
        &self,
        plan: DirectoryPlan,
        to: &Path,
        options: &RestoreOptions,
        progress: &ProgressCounter,
        on_resumable: OnResumable<'_>,
    ) -> Result<Restored, EngineError> {
        let DirectoryPlan {
            root,
            skipped,
            kept,
            extra,
        } = plan;
        let unreadable: HashSet<PathBuf> = skipped.iter().map(|entry| entry.path.clone()).collect();
        let nodes = entries(Walk::new(&self.indexed, &root, &unreadable));

        if let Some(mut extra) = extra {
            if options.delete_first {
                self.keep_reusable(nodes.clone(), to, &mut extra)?;
            }
            extra.delete()?;
        }
        if options.existing == Existing::Replace {
            let replaced = if options.delete_extra {
                root.coverage
            } else {
                Coverage::Partial
            };
            remove_conflicts(nodes.clone(), to, options.attempt, replaced, |node, path| {
                self.has_contents(node, path)
            })?;
        }

        options.become_resumable(to, on_resumable)?;
        let untouched = unreadable.iter().cloned().chain(kept).collect();
        self.write(Walk::new(&self.indexed, &root, &untouched), to, options, progress)?;
        if let Some(directory) = &root.directory {
            root_dir::set(directory, to, options);
        }

        Ok(Restored {
            skipped,
            ..compare(nodes, to, options)?
        })
    }

    /// Exempts the unchanged files, and those that may have unchanged chunks, from [`RestoreOptions::delete_first`], if
    /// everything that may be written fits beside them.
    fn keep_reusable(
        &self,
        nodes: impl Iterator<Item = Entry>,
        to: &Path,
        extra: &mut Extra,
    ) -> Result<(), EngineError> {
        let mut reusable = Vec::new();
        let mut needed = NeededRoom::default();
        for entry in nodes {
            let (path, node) = entry.map_err(|e| failed(CONTEXT, &e))?;
            let target = to.join(&path);
            let is_file = extra.contains(&path) && existing(&target)?.is_some_and(|found| found.is_file());
            let is_unchanged = is_file && self.has_contents(&node, &target);

            if !is_unchanged {
                needed.add(files::info(&node).kind);
            }
            if is_unchanged || (is_file && has_several_chunks(&node)) {
                reusable.push(path);
            }
        }

        if needed.is_free(to) {
            for path in reusable {
                extra.keep_file(&path);
            }
        }
        Ok(())
    }

    fn children(&self, path: &Path, node: &Node) -> Result<Vec<Node>, EngineError> {
        match node.subtree {
            Some(id) if node.is_dir() => self
                .indexed
                .get_tree(&id)
                .map(|tree| tree.nodes)
                .map_err(|error| self.error(path, &error)),
            Some(_) | None => Ok(Vec::new()),
        }
    }

    fn select(
        &self,
        root: &Root,
        to: &Path,
        options: &RestoreOptions,
    ) -> Result<SelectedEntries<Node>, EngineError> {
        let selection = Selection::parse(&options.paths)?;

        let mut found = BTreeMap::new();
        let mut pending = vec![(PathBuf::new(), root.children.clone())];
        while let Some((parent, nodes)) = pending.pop() {
            for node in nodes {
                let path = parent.join(node.name());
                if selection.leads_through(&path) && path.file_name() == Some(&*node.name()) {
                    pending.push((path.clone(), self.children(&path, &node)?));
                    found.insert(path, node);
                }
            }
        }

        selection.plan(found, to, options)
    }

    /// Restores one selected `path`.
    fn restore_path(
        &self,
        path: &Path,
        node: &Node,
        to: &Path,
        options: &RestoreOptions,
        progress: &ProgressCounter,
    ) -> Result<Restored, EngineError> {
        // A directory's contents come first, so that deletion stays inside it and its own metadata is set last.
        let mut contents = None;
        if node.is_dir() {
            make_writable(&to.join(path));
            contents = Some(self.restore_nodes(self.children(path, node)?, path, to, options, progress)?);
        }

        let mut itself = node.clone();
        itself.subtree = None;
        let parent = path.parent().unwrap_or(path);
        let keep_siblings = RestoreOptions {
            delete_extra: false,
            ..options.clone()
        };
        let mut restored = self.restore_nodes(vec![itself], parent, to, &keep_siblings, progress)?;

        if let Some(contents) = contents {
            restored.merge(contents);
        }
        Ok(restored)
    }

    /// Restores `nodes` into `directory`, which is relative to `to`.
    fn restore_nodes(
        &self,
        nodes: Vec<Node>,
        directory: &Path,
        to: &Path,
        options: &RestoreOptions,
        progress: &ProgressCounter,
    ) -> Result<Restored, EngineError> {
        let target = to.join(directory);
        let plan = self.plan(Root::of(nodes, Coverage::Partial), &target, options)?;
        let restored = self.restore(plan, &target, options, progress, &|| Ok(()))?;
        Ok(restored.under(directory))
    }

    /// Checks the tree before anything is written. With `ignore_errors` it also reads all contents, because
    /// rustic cannot continue after a bad blob, and lists the failures instead of returning the first.
    fn find_unreadable(&self, root: &Root, options: &RestoreOptions) -> Result<Vec<Skipped>, EngineError> {
        let mut skipped = Vec::new();
        for (path, node) in Walk::new(&self.indexed, root, &HashSet::new()) {
            if !options.ignore_errors {
                node.map_err(|error| self.error(&path, &error))?;
            } else if let Err(error) = node.and_then(|node| self.read_contents(&node)) {
                // An outage must not be reported as lost files.
                self.connection.check_unique_id(CONTEXT)?;
                skipped.push(Skipped {
                    path,
                    reason: convert::reason(&error),
                });
            }
        }

        if !skipped.is_empty() {
            self.confirm_lost(root, &skipped)?;
        }
        Ok(skipped)
    }

    /// Fails if a `skipped` entry is readable now, because an outage may have ended just before it was looked for.
    fn confirm_lost(&self, root: &Root, skipped: &[Skipped]) -> Result<(), EngineError> {
        let paths: HashSet<_> = skipped.iter().map(|entry| &entry.path).collect();
        for (path, node) in Walk::new(&self.indexed, root, &HashSet::new()) {
            if paths.contains(&path) && node.and_then(|node| self.read_contents(&node)).is_ok() {
                return Err(EngineError::readable_again(&path));
            }
        }
        self.connection.check_unique_id(CONTEXT)
    }

    fn read_contents(&self, node: &Node) -> RusticResult<()> {
        node.content.iter().flatten().try_for_each(|id| {
            let blob = self.indexed.cat_blob(BlobType::Data, id.to_hex().as_str());
            // The blob is discarded, so none of it is waiting to be written.
            self.budget.release_unwritten();
            blob.map(drop)
        })
    }

    /// Whether `path` is a regular file with the contents of `node`. Compares hashes, so nothing is downloaded.
    fn has_contents(&self, node: &Node, path: &Path) -> bool {
        if !node.is_file()
            || !path
                .symlink_metadata()
                .is_ok_and(|found| found.is_file() && found.len() == node.meta.size)
        {
            return false;
        }

        fs::File::open(path).is_ok_and(|mut file| {
            node.content.iter().flatten().all(|id| {
                self.indexed
                    .get_index_entry(id)
                    .is_ok_and(|entry| id.blob_matches_reader(entry.data_length().into(), &mut file))
            })
        })
    }

    /// Classifies a failure to read `path` from the snapshot as damage or a backend error.
    fn error(&self, path: &Path, error: &RusticError) -> EngineError {
        let context = format!("cannot read {} from the backup", path.display());
        if !convert::is_damage(error) {
            return failed(&context, error);
        }

        // Packs also appear to be missing when the whole repository is unmounted.
        if let Err(unreachable) = self.connection.check_unique_id(&context) {
            return unreachable;
        }
        EngineError::new(
            ErrorClass::Damaged,
            &context,
            convert::reason(error),
            DAMAGED_ADVICE,
        )
    }

    fn write(
        &self,
        walk: Walk<'_>,
        to: &Path,
        options: &RestoreOptions,
        progress: &ProgressCounter,
    ) -> Result<(), EngineError> {
        catch_unwind(AssertUnwindSafe(|| {
            self.write_or_panic(walk.clone(), to, options, progress)
        }))
        .unwrap_or_else(|payload| Err(self.diagnose(&panic_text(payload.as_ref()), walk, to)))
    }

    /// Patches the existing files, and lets rustic write the others. rustic panics if it cannot copy contents.
    fn write_or_panic(
        &self,
        walk: Walk<'_>,
        to: &Path,
        options: &RestoreOptions,
        progress: &ProgressCounter,
    ) -> Result<(), EngineError> {
        let target = to
            .to_str()
            .ok_or_else(|| EngineError::target(to, "the path is not UTF-8"))?;

        let mut settings = rustic_core::RestoreOptions::default()
            .numeric_id(options.owners)
            .no_ownership(!options.owners);
        if options.sparse {
            // rustic does not export this option's type, but it can be deserialized.
            settings.sparse = serde_json::from_value(serde_json::json!("ByContent")).ok();
        }

        // rustic's errors do not say whether reading the snapshot or writing the target failed.
        let tree_failed = Cell::new(false);
        let nodes = entries(walk).inspect(|entry| tree_failed.set(entry.is_err()));
        let explain = |error: Box<RusticError>| {
            if tree_failed.get() {
                failed(CONTEXT, &error)
            } else {
                EngineError::target(to, convert::reason(&error))
            }
        };

        let create = true;
        let expect_file = false;
        let destination = LocalDestination::new(target, create, expect_file).map_err(explain)?;

        let mut patches = Patches::new(&self.indexed, to, options);
        let marked = nodes.clone().map(|entry| -> Entry {
            let (path, mut node) = entry?;
            plan_existing_file(&mut patches, to, &path, &mut node).map_err(|cause| {
                RusticError::with_source(ErrorKind::InputOutput, "Cannot update `{path}`.", cause)
                    .attach_context("path", path.display().to_string())
            })?;
            Ok((path, node))
        });
        let dry_run = false;
        let plan = self
            .indexed
            .prepare_restore(&settings, marked, &destination, dry_run)
            .map_err(explain)?;

        // rustic counts only the bytes that it writes, and takes the patched files for matching ones.
        progress.add_total(plan.matched_size);
        progress.add(plan.matched_size.saturating_sub(patches.bytes));
        patches
            .write(&self.budget, progress)
            .map_err(|error| match error {
                PatchError::Read { path, cause } => self.error(&path, &cause),
                PatchError::Write { path, cause } => EngineError::target(&to.join(path), cause),
            })?;

        self.indexed
            .restore(plan, &settings, nodes.clone(), &destination)
            .map_err(explain)
    }

    /// rustic unwraps errors while it copies contents, without naming the file. Repository errors have the
    /// type `RusticError`; target errors wrap a bare OS error.
    fn diagnose(&self, panic: &str, walk: Walk<'_>, to: &Path) -> EngineError {
        if !panic.contains("RusticError") {
            let code = panic
                .split_once("Os { code: ")
                .and_then(|(_, rest)| rest.split(',').next()?.parse().ok());
            return match code {
                Some(code) => EngineError::target(to, io::Error::from_raw_os_error(code)),
                None => EngineError::not_restored(panic),
            };
        }

        for (path, node) in walk {
            if let Err(error) = node.and_then(|node| self.read_contents(&node)) {
                return self.error(&path, &error);
            }
        }

        EngineError::new(
            ErrorClass::Unreachable,
            CONTEXT,
            "a read from the repository failed temporarily",
            "Check the storage backend and the network path to it",
        )
    }
}

/// Decides whether rustic writes the file at the relative `path`, if it exists.
///
/// rustic leaves a file with the node's size and time out of its plan. `node` therefore gets the file's time if the file is
/// unchanged or gets patched, and another time otherwise.
fn plan_existing_file(patches: &mut Patches<'_>, to: &Path, path: &Path, node: &mut Node) -> io::Result<()> {
    let target = to.join(path);
    if !node.is_file() || !target.symlink_metadata().is_ok_and(|found| found.is_file()) {
        return Ok(());
    }

    let is_handled = patches.add(path, node)?;
    let modified = Timestamp::try_from(target.symlink_metadata()?.modified()?).ok();
    node.meta.mtime = if is_handled {
        modified
    } else if modified.is_some() {
        None
    } else {
        Some(Timestamp::UNIX_EPOCH)
    };
    Ok(())
}

/// The snapshot's files that already exist in the target. Fails if a directory's name is taken by something
/// else, because a symlink there would redirect the directory's contents.
fn existing_files(nodes: impl Iterator<Item = Entry>, to: &Path) -> Result<Vec<PathBuf>, EngineError> {
    let mut files = Vec::new();
    for entry in nodes {
        let (name, node) = entry.map_err(|e| failed(CONTEXT, &e))?;
        let path = to.join(&name);
        match existing(&path)? {
            Some(_) if !node.is_dir() => files.push(name),
            Some(found) if !found.is_dir() => {
                return Err(conflict(
                    &path,
                    "is a directory in the backup but not in the target",
                ));
            }
            Some(_) | None => {}
        }
    }
    Ok(files)
}

fn check_no_conflicts(nodes: impl Iterator<Item = Entry>, to: &Path) -> Result<(), EngineError> {
    for entry in nodes {
        let (path, node) = entry.map_err(|e| failed(CONTEXT, &e))?;
        let path = to.join(path);
        if existing(&path)?.is_some_and(|found| !(node.is_dir() && found.is_dir())) {
            return Err(conflict(
                &path,
                "appeared in the target after the restore started",
            ));
        }
    }
    Ok(())
}

/// Removes entries that cannot be overwritten safely. Checks all entries before removing any.
///
/// If the whole volume is `replaced`, the target has no entries other than `nodes`, so no symlink leads to a name twice.
fn remove_conflicts(
    nodes: impl Iterator<Item = Entry> + Clone,
    to: &Path,
    attempt: Attempt,
    replaced: Coverage,
    has_contents: impl Fn(&Node, &Path) -> bool,
) -> Result<(), EngineError> {
    prepare_directories(nodes.clone(), to)?;

    let mut linked_files = HashSet::new();
    let mut unclaimed_inodes = if replaced == Coverage::Volume {
        inodes_with_all_names(nodes.clone(), to)?
    } else {
        HashSet::new()
    };

    for entry in nodes {
        let (path, node) = entry.map_err(|e| failed(CONTEXT, &e))?;
        let path = to.join(path);
        // rustic writes a file with hard links under its first name, and fails if another name exists.
        let is_written = node.is_file()
            && (node.meta.links <= 1 || linked_files.insert((node.meta.device_id, node.meta.inode)));
        let Some(found) = existing(&path)?.filter(|found| !found.is_dir()) else {
            continue;
        };

        // Only one name of a file stays, and rustic creates the links that the snapshot has.
        let may_change = found.nlink() == 1 || unclaimed_inodes.contains(&found.ino());
        if is_written
            && found.is_file()
            && may_change
            && try_reuse(&path, &node, &found, attempt, &has_contents)
        {
            unclaimed_inodes.remove(&found.ino());
        } else {
            fs::remove_file(&path).map_err(|cause| EngineError::target(&path, cause))?;
        }
    }
    Ok(())
}

/// Prepares the existing regular file at `path` to become `node`. Returns false if it has to be removed instead.
fn try_reuse(
    path: &Path,
    node: &Node,
    found: &Metadata,
    attempt: Attempt,
    has_contents: impl Fn(&Node, &Path) -> bool,
) -> bool {
    let has_time = node.meta.mtime.map(whole_seconds) == Some(found.mtime());
    let needs_links = node.meta.links > 1;

    let is_writable_in_place = found.nlink() == 1 && found.mode() & OWNER_WRITE != 0;
    if is_writable_in_place && (!needs_links || attempt.is_resumed()) {
        // An unchanged file needs no write, so it keeps an owner that the mover could not set again.
        return fs::OpenOptions::new().write(true).open(path).is_ok()
            || (has_time && has_contents(node, path));
    }

    if can_set_owner(found.uid(), found.gid()) {
        return has_contents(node, path) || (has_several_chunks(node) && make_patchable(path, found));
    }

    // Another user's file must need no change. Linux can even refuse a link to it (`fs.protected_hardlinks`).
    has_time && !needs_links && node.access() == OwnerAndMode::of(found) && has_contents(node, path)
}

/// The inodes of the existing files that have hard links, but none outside of `nodes`.
fn inodes_with_all_names(nodes: impl Iterator<Item = Entry>, to: &Path) -> Result<HashSet<u64>, EngineError> {
    let mut name_counts = HashMap::<u64, u64>::new();
    let mut inodes = HashSet::new();
    for entry in nodes {
        let (path, _) = entry.map_err(|e| failed(CONTEXT, &e))?;
        if let Some(found) = existing(&to.join(path))?
            && found.is_file()
            && found.nlink() > 1
        {
            let names = name_counts.entry(found.ino()).or_default();
            *names += 1;
            if *names == found.nlink() {
                inodes.insert(found.ino());
            }
        }
    }
    Ok(inodes)
}

/// Makes the existing directories writable. Fails if the snapshot has another kind of entry in the place of one.
fn prepare_directories(nodes: impl Iterator<Item = Entry>, to: &Path) -> Result<(), EngineError> {
    for entry in nodes {
        let (path, node) = entry.map_err(|e| failed(CONTEXT, &e))?;
        let path = to.join(path);
        let Some(found) = existing(&path)?.filter(fs::Metadata::is_dir) else {
            continue;
        };
        if !node.is_dir() {
            return Err(conflict(
                &path,
                "is a directory in the target but not in the backup",
            ));
        }

        // An earlier restore may have made the directory read-only.
        if found.mode() & OWNER_ALL != OWNER_ALL {
            let _ = fs::set_permissions(&path, fs::Permissions::from_mode(found.mode() | OWNER_ALL));
        }
    }
    Ok(())
}

/// Compares every restored entry with the snapshot.
fn compare(
    nodes: impl Iterator<Item = Entry>,
    to: &Path,
    options: &RestoreOptions,
) -> Result<Restored, EngineError> {
    let mut restored = Restored::default();
    let mut inodes = HashSet::new();
    let mut mismatches = Vec::new();

    for entry in nodes {
        let (name, node) = entry.map_err(|e| failed(CONTEXT, &e))?;
        let path = to.join(&name);
        let displayed = name.display().to_string();
        let mut report = |attribute: Attribute| {
            mismatches.push(Mismatch {
                path: displayed.clone(),
                attribute,
            });
        };

        let Some(found) = existing(&path)? else {
            if matches!(
                node.node_type,
                NodeType::File | NodeType::Dir | NodeType::Symlink { .. }
            ) {
                return Err(conflict(&path, "is missing after the restore"));
            }
            report(Attribute::Special);
            continue;
        };

        if node.is_file() {
            restored.files += 1;
            restored.bytes += node.meta.size;
        }
        if options.existing == Existing::Keep && !node.is_dir() {
            // The file may predate the restore.
            continue;
        }

        let matches = match &node.node_type {
            NodeType::Dir => found.is_dir(),
            // All hard links get the contents of the first one. The others record another size if the file changed
            // during the backup.
            NodeType::File if found.nlink() > 1 && !inodes.insert(found.ino()) => found.is_file(),
            NodeType::File => found.is_file() && found.len() == node.meta.size,
            NodeType::Symlink { .. } => {
                fs::read_link(&path).is_ok_and(|link| link == node.node_type.to_link())
            }
            NodeType::Dev { .. } | NodeType::Chardev { .. } | NodeType::Fifo | NodeType::Socket => true,
        };
        if !matches {
            return Err(conflict(&path, "differs from the backup in type or size"));
        }
        compare_attributes(&path, &node, &found, options, &mut report);
    }

    // Existing files were not compared, so finding no mismatch does not prove that there is none.
    restored.mismatches =
        (options.existing != Existing::Keep || !mismatches.is_empty()).then_some(mismatches);
    Ok(restored)
}

fn compare_attributes(
    path: &Path,
    node: &Node,
    found: &Metadata,
    options: &RestoreOptions,
    report: &mut dyn FnMut(Attribute),
) {
    let meta = &node.meta;
    if options.owners
        && let Some(user) = meta.uid
        && let Some(group) = meta.gid
        && (user, group) != (found.uid(), found.gid())
    {
        report(Attribute::Owner(user, group));
    }

    let is_link = matches!(node.node_type, NodeType::Symlink { .. });
    if let Some(mode) = meta.mode.map(posix_mode)
        && !is_link
        && mode != found.mode() & PERMISSION_BITS
    {
        report(Attribute::Mode(mode));
    }

    if let Some(time) = meta.mtime
        && whole_seconds(time) != found.mtime()
    {
        report(Attribute::Time);
    }

    for attribute in &meta.extended_attributes {
        let value = attribute.value.clone().unwrap_or_default();
        if crate::attributes::is_added_by_nfs(attribute.name.as_ref(), &value) {
            continue;
        }
        let existing = xattr::get(path, &attribute.name).ok().flatten();
        if existing.as_ref() != Some(&value) {
            report(Attribute::Xattr(attribute.name.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use rustic_core::repofile::Metadata;

    fn entry(name: &str, node_type: NodeType) -> Entry {
        let node = Node::new_node(std::ffi::OsStr::new(name), node_type, Metadata::default());
        Ok((PathBuf::from(name), node))
    }

    #[test]
    fn conflict_is_detected_before_anything_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("elsewhere", dir.path().join("a")).unwrap();
        fs::create_dir(dir.path().join("b")).unwrap();
        let nodes = || ["a", "b"].map(|name| entry(name, NodeType::File));
        let all: Vec<_> = nodes().map(Result::unwrap).into();
        let again = all.into_iter().map(Ok);
        assert!(
            remove_conflicts(
                again.clone(),
                dir.path(),
                Attempt::Single,
                Coverage::Partial,
                |_, _| true
            )
            .is_err()
        );
        assert!(dir.path().join("a").is_symlink(), "still there");
        fs::remove_dir(dir.path().join("b")).unwrap();
        remove_conflicts(again, dir.path(), Attempt::Single, Coverage::Partial, |_, _| true).unwrap();
        assert!(!dir.path().join("a").is_symlink(), "removed");
    }

    #[test]
    fn file_appearing_in_empty_target_fails_restore() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("folder")).unwrap();
        let nodes = || [entry("folder", NodeType::Dir), entry("file", NodeType::File)].into_iter();
        check_no_conflicts(nodes(), dir.path()).unwrap();
        fs::write(dir.path().join("file"), "somebody's").unwrap();
        assert!(check_no_conflicts(nodes(), dir.path()).is_err());
    }
}
