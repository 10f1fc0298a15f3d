//! Compares one directory of the backup with that of the target. The checks and the writer both get their steps here.
//!
//! An entry that disappears meanwhile counts as absent, because the application may be running.

use super::databases;
use super::decide::{self, Action, Method, OldFile, Step, Update};
use super::links::{Inode, LinkGroup, inode};
use super::{Request, Summary};
use crate::attributes;
use crate::files::{Entry, OwnerAndMode};
use crate::restore::local::{has_size_and_time, has_time, has_type};
use crate::restore::target::{
    Handle, TEMPORARY_PREFIX, fold_case, is_denied, temporary_name, temporary_prefix,
};
use crate::restore::{EarlierAttempt, Existing, PlanError, Skipped};
use crate::selection::rejected;
use crate::{is_in_system_directory, is_marker};
use holdfast_protocol::restore::Rejection;
use rustix::fs::Access;
use rustix::thread::CapabilitySet;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

const STICKY: u32 = 0o1000;
const MOVE_AWAY: &str = "Rename it in the target, or restore into a new PVC";

/// Which entries of a directory the Job's user may not create or remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Restriction {
    #[default]
    None,
    All,
    /// Those that do not belong to this user.
    ExceptOf(u32),
}

impl Restriction {
    /// Whether an entry may be created, or the entry `found` be removed.
    pub(super) fn allows(self, found: Option<&Metadata>) -> bool {
        match self {
            Self::None => true,
            Self::All => false,
            Self::ExceptOf(user) => found.is_none_or(|found| found.uid() == user),
        }
    }
}

/// A directory of the target. The default is one that does not exist yet.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) names: BTreeSet<OsString>,
    pub(super) restriction: Restriction,
    /// Whether a new file keeps an ACL that it inherits here, because the backup says nothing about ACLs.
    passes_on_acl: bool,
}

impl Listing {
    /// Lists the `directory` at the relative `path`.
    ///
    /// # Errors
    /// A rejection if the Job's user may not list it, and cannot change that.
    pub(super) fn read(request: &Request<'_>, path: &Path, directory: &Handle) -> Result<Self, PlanError> {
        let failed = |cause| request.failed(path, cause);
        let found = directory.metadata().map_err(failed)?;
        let user = request.user;

        // The writer makes the user's own directories accessible.
        let is_own = found.uid() == user.uid;
        let restriction = if is_own {
            Restriction::None
        } else if is_denied(&directory.path(), Access::WRITE_OK | Access::EXEC_OK) {
            Restriction::All
        } else if found.mode() & STICKY != 0 && !user.capabilities.contains(CapabilitySet::FOWNER) {
            Restriction::ExceptOf(user.uid)
        } else {
            Restriction::None
        };

        let names = if !is_denied(&directory.path(), Access::READ_OK | Access::EXEC_OK) {
            directory.names().map_err(failed)?
        } else if is_own || is_in_system_directory(path) {
            Vec::new()
        } else {
            return Err(PlanError::denied(path, &found));
        };

        Ok(Self {
            names: names.into_iter().collect(),
            restriction,
            passes_on_acl: !request.layout.stores_attributes
                && attributes::has_default_acl(&directory.path()),
        })
    }

    /// Removes the names that start with `prefix`, and returns them.
    fn take_with_prefix(&mut self, prefix: &str) -> Vec<OsString> {
        let names: Vec<_> = self.with_prefix(prefix).cloned().collect();
        for name in &names {
            self.names.remove(name);
        }
        names
    }

    fn with_prefix(&self, prefix: &str) -> impl Iterator<Item = &OsString> {
        let following = self.names.range(OsString::from(prefix)..);
        following.take_while(move |name| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
    }
}

/// One change to a directory. Each deletion precedes the step that needs its name.
pub(in crate::restore) enum Change {
    /// Deletes the entry with this name, with its contents.
    Delete(OsString),
    Step(Box<Step>),
    /// Leaves out a file under `ignoreErrors`.
    Skip(Skipped),
}

/// What a comparison knows about the whole restore. That decides how files are written.
#[derive(Clone, Copy)]
pub(in crate::restore) enum Stage<'a> {
    /// The room and the hard links are not counted yet, so the steps assume that no second copy fits.
    Checking,
    Writing(&'a Summary),
}

/// The state of one comparison of the backup with the target.
pub(in crate::restore) struct Comparison<'a> {
    request: &'a Request<'a>,
    stage: Stage<'a>,
    first_names: HashMap<LinkGroup, FirstName>,
    /// The existing files that were found with several names. Replacing a name lowers the count that the next one shows.
    linked: HashSet<Inode>,
    /// The existing files that a group will probably keep.
    claimed: HashSet<Inode>,
}

/// The name under which a file with hard links is restored.
struct FirstName {
    path: PathBuf,
    /// The inode number of the existing file, if that looks unchanged.
    unchanged_inode: Option<u64>,
}

impl<'a> Comparison<'a> {
    pub fn new(request: &'a Request<'a>, stage: Stage<'a>) -> Self {
        Self {
            request,
            stage,
            first_names: HashMap::new(),
            linked: HashSet::new(),
            claimed: HashSet::new(),
        }
    }

    /// Calls `visit` for each change that gives the `directory` at the relative `path` the backup's `entries`.
    ///
    /// # Errors
    /// A rejection if an existing entry is in the way. Otherwise if the directory cannot be read, or `visit` fails.
    pub fn changes(
        &mut self,
        path: &Path,
        directory: &Handle,
        entries: Vec<Entry>,
        visit: &mut dyn FnMut(Change) -> Result<(), PlanError>,
    ) -> Result<(), PlanError> {
        let listing = Listing::read(self.request, path, directory)?;
        self.changes_of_listing(path, Some(directory), listing, entries, visit)
    }

    /// Like [`Self::changes`], for a `directory` that is already listed or does not exist.
    pub(super) fn changes_of_listing(
        &mut self,
        parent: &Path,
        directory: Option<&Handle>,
        mut listing: Listing,
        mut entries: Vec<Entry>,
        visit: &mut dyn FnMut(Change) -> Result<(), PlanError>,
    ) -> Result<(), PlanError> {
        let request = self.request;
        if let Some(marker) = &request.options.marker {
            listing.names.remove(marker.as_os_str());
            entries.retain(|entry| entry.name != marker.as_os_str());
        }

        let exceptions = match directory {
            Some(handle) => databases::Directory {
                request,
                stage: self.stage,
                path: parent,
                handle,
                names: &listing.names,
                entries: &entries,
            }
            .exceptions()?,
            None => databases::Exceptions::default(),
        };
        for name in exceptions.deleted {
            listing.names.remove(&name);
            visit(Change::Delete(name))?;
        }
        for skipped in exceptions.skipped {
            entries.retain(|entry| !skipped.path.ends_with(&entry.name));
            visit(Change::Skip(skipped))?;
        }

        let is_listed: Vec<_> = entries
            .iter()
            .map(|entry| listing.names.remove(&entry.name))
            .collect();
        let continued = self.sort_out_temporary_files(&mut listing, &entries, visit)?;

        let mut other_names = HashSet::new();
        for name in std::mem::take(&mut listing.names) {
            if self.is_extra(parent, &name) {
                visit(Change::Delete(name))?;
            } else {
                other_names.insert(fold_case(&name));
            }
        }

        for (entry, is_listed) in entries.into_iter().zip(is_listed) {
            let path = parent.join(&entry.name);
            let may_exist =
                is_listed || (!other_names.is_empty() && other_names.contains(&fold_case(&entry.name)));
            let mut found = match directory {
                Some(directory) if may_exist => directory
                    .find(&entry.name)
                    .map_err(|cause| request.failed(&path, cause))?,
                Some(_) | None => None,
            };
            if let Some(existing) = &found
                && self.must_delete(&path, &entry, existing)?
            {
                visit(Change::Delete(entry.name.clone()))?;
                found = None;
            }

            let mut step = Step::new(path, entry, found);
            if !exceptions.unwritten.contains(&step.entry.name) {
                self.decide(&mut step, directory, &listing);
            }
            if continued.contains(&step.entry.name) {
                match &mut step.action {
                    Action::Update(update) => update.has_temporary = true,
                    Action::Nothing | Action::CreateDirectory | Action::Link(_) => {
                        visit(Change::Delete(request.temporary_name(&step.entry.name)))?;
                    }
                }
            }
            visit(Change::Step(Box::new(step)))?;
        }
        Ok(())
    }

    /// Deletes the temporary files that interrupted restores have left for `entries`. Returns the names of the entries
    /// whose temporary file this attempt continues instead.
    fn sort_out_temporary_files(
        &self,
        listing: &mut Listing,
        entries: &[Entry],
        visit: &mut dyn FnMut(Change) -> Result<(), PlanError>,
    ) -> Result<BTreeSet<OsString>, PlanError> {
        let mut continued = BTreeSet::new();
        if listing.with_prefix(TEMPORARY_PREFIX).next().is_none() {
            return Ok(continued);
        }

        for entry in entries {
            let may_continue = self.request.options.exclusive && entry.is_file();
            for name in listing.take_with_prefix(&temporary_prefix(&entry.name)) {
                if may_continue && name == self.request.temporary_name(&entry.name) {
                    continued.insert(entry.name.clone());
                } else {
                    visit(Change::Delete(name))?;
                }
            }
        }
        Ok(continued)
    }

    /// Whether an entry that the backup lacks is deleted.
    fn is_extra(&self, parent: &Path, name: &OsStr) -> bool {
        let Request {
            options, selection, ..
        } = self.request;
        if !options.delete_extra || !selection.includes(parent) {
            return false;
        }

        if selection.is_everything() {
            !self.request.system.contains(parent.join(name))
        } else {
            // Only a restore of the whole volume replaces everything that another restore has left unfinished.
            !is_marker(name)
        }
    }

    /// Whether the entry `found` has to be deleted before `entry` can take its name.
    ///
    /// # Errors
    /// If the options allow neither keeping nor replacing it.
    fn must_delete(&self, path: &Path, entry: &Entry, found: &Metadata) -> Result<bool, PlanError> {
        let Request {
            options, selection, ..
        } = self.request;
        let only_one_is_directory = found.is_dir() != entry.is_directory();

        // A user who names a path expects it to be what it was.
        if !selection.includes(path.parent().unwrap_or(path)) {
            let (why, remedy) = if only_one_is_directory && found.is_symlink() {
                ("is a symlink in the target", MOVE_AWAY)
            } else if only_one_is_directory && found.is_dir() {
                ("is a directory in the target, but not in the backup", MOVE_AWAY)
            } else if only_one_is_directory {
                ("is a directory in the backup, but not in the target", MOVE_AWAY)
            } else if options.existing == Existing::Reject && selection.contains(path) {
                (
                    "exists in the target",
                    "Set spec.options.overwriteFiles or skipExisting",
                )
            } else {
                return Ok(false);
            };
            return Err(rejected(path, why, remedy).into());
        }

        let is_in_the_way = match options.existing {
            Existing::Reject => !(found.is_dir() && entry.is_directory()),
            Existing::Keep => only_one_is_directory && entry.is_directory(),
            Existing::Replace => {
                only_one_is_directory
                    && found.is_dir()
                    && (!options.delete_extra || is_in_system_directory(path))
            }
        };
        if is_in_the_way {
            return Err(entry_in_the_way(path, options.existing));
        }
        Ok(only_one_is_directory && options.existing == Existing::Replace)
    }

    /// Completes a new `step` for an entry of `directory`.
    fn decide(&mut self, step: &mut Step, directory: Option<&Handle>, listing: &Listing) {
        if step.found.is_some() && self.request.options.existing == Existing::Keep {
            return;
        }
        if let Some(directory) = directory {
            self.keep_attributes(step, directory);
        }
        if step.entry.is_directory() {
            if step.found.is_none() {
                step.action = Action::CreateDirectory;
            }
            return;
        }

        step.link_group = self.link_group(step);
        if let Some(first) = step.link_group.and_then(|group| self.first_names.get(&group)) {
            let found = step.found.as_ref();
            step.is_unchanged_link = found.is_some_and(|found| first.unchanged_inode == Some(found.ino()));
            step.action = Action::Link(first.path.clone());
            return;
        }

        step.action = Action::Update(self.update(step, directory, listing));
        self.record_first_name(step);
    }

    /// Adds the attributes of an unchanged file or of a directory to its entry, if the backup could not record them
    /// (`docs/design/writer.md#backups-without-metadata`).
    fn keep_attributes(&self, step: &mut Step, directory: &Handle) {
        if let Some(kept) = self.request.shortage.kept_attributes(&step.path) {
            step.entry.attributes = kept;
            step.keeps_attributes = true;
        } else if let Some(found) = &step.found
            && self.request.keeps_unrecorded_metadata()
            && self.request.selection.includes(&step.path)
            && (found.is_dir() || has_size_and_time(found, &step.entry))
        {
            step.entry.attributes = attributes::read_own(&directory.child(&step.entry.name));
            step.keeps_attributes = !step.entry.attributes.is_empty();
        }
    }

    fn link_group(&mut self, step: &Step) -> Option<LinkGroup> {
        if !self.request.keeps_unrecorded_metadata() {
            return LinkGroup::in_backup(&step.entry);
        }
        let known = match self.stage {
            Stage::Checking => &self.request.earlier_links,
            Stage::Writing(summary) => &summary.links,
        };
        if let Some(group) = known.group_at(&step.path) {
            return Some(group);
        }

        let found = step.found.as_ref()?;
        if found.nlink() > 1 {
            self.linked.insert(inode(found));
        } else if !self.linked.contains(&inode(found)) {
            return None;
        }
        LinkGroup::in_target(&step.entry, found)
    }

    fn record_first_name(&mut self, step: &Step) {
        let Some(group) = step.link_group else {
            return;
        };

        let mut first = FirstName {
            path: step.path.clone(),
            unchanged_inode: None,
        };
        if let Some(found) = &step.found
            && step.looks_unchanged()
        {
            first.unchanged_inode = Some(found.ino());
            self.claimed.insert(inode(found));
        }
        self.first_names.insert(group, first);
    }

    fn update(&self, step: &Step, directory: Option<&Handle>, listing: &Listing) -> Update {
        let options = &self.request.options;
        let entry = &step.entry;
        let existing = directory.zip(step.found.as_ref());

        let mut update = Update {
            may_keep: false,
            method: Method::Rename,
            has_temporary: false,
        };
        match existing {
            None => update.method = decide::method_for_new_file(options),
            Some((directory, found)) if has_type(found, entry) => {
                let location = directory.child(&entry.name);
                update.may_keep =
                    self.may_keep_links(step, found) && self.may_keep(&location, entry, found, listing);
                if found.is_file() {
                    let old = OldFile {
                        is_patchable: update.may_keep
                            && found.nlink() == 1
                            && self.may_write(&location, found),
                        is_replaceable: listing.restriction.allows(Some(found)),
                        is_in_safety_backup: self.is_in_safety_backup(found) && !step.keeps_attributes,
                        second_copy_fits: decide::second_copy(found, entry) <= self.spare_bytes(),
                    };
                    update.method = decide::method_for_old_file(options, old);
                }
            }
            Some(_) => {}
        }
        update
    }

    fn spare_bytes(&self) -> u64 {
        match self.stage {
            Stage::Checking => 0,
            Stage::Writing(summary) => summary.budget.spare_bytes,
        }
    }

    /// Whether the entry `found` at `location` can end up like a new one, once it has the contents of `entry`.
    fn may_keep(&self, location: &Path, entry: &Entry, found: &Metadata, listing: &Listing) -> bool {
        let is_from_this_restore = self.request.options.earlier == EarlierAttempt::IntoEmptyTarget;
        if is_from_this_restore || !listing.restriction.allows(Some(found)) {
            // A new file would be the same, or is impossible. The result reports the metadata that differs.
            return true;
        }

        let Request { user, options, .. } = self.request;
        let can_set_metadata =
            found.uid() == user.uid || (options.owners && user.capabilities.contains(CapabilitySet::CHOWN));
        // Some file servers show another owner for every file, including the Job's own.
        let needs_no_change = || {
            OwnerAndMode::of(found) == entry.info.access
                && has_time(found, entry)
                && found.is_file()
                && self.may_write(location, found)
        };

        (can_set_metadata || needs_no_change())
            && (!listing.passes_on_acl || has_size_and_time(found, entry))
            && attributes::own_names(location)
                .is_ok_and(|names| names.iter().all(|name| entry.has_attribute(name)))
    }

    /// Whether the other names of the file `found` allow `step` to keep it.
    fn may_keep_links(&self, step: &Step, found: &Metadata) -> bool {
        if found.nlink() == 1 {
            return true;
        }
        let Some(group) = step.link_group else {
            return false;
        };

        let changes_no_name = self.request.keeps_all_links(found, &step.entry);
        match self.stage {
            Stage::Writing(summary) => changes_no_name || summary.links.has_all_names(group, found),
            // The checks are still counting the names. Their estimate gives the file to the first group that it suits.
            Stage::Checking => {
                (changes_no_name || self.request.selection.is_everything())
                    && !self.claimed.contains(&inode(found))
            }
        }
    }

    fn may_write(&self, location: &Path, found: &Metadata) -> bool {
        found.uid() == self.request.user.uid || !is_denied(location, Access::READ_OK | Access::WRITE_OK)
    }

    /// A file that was modified after the safety backup is not in it, unless an earlier attempt modified it.
    fn is_in_safety_backup(&self, found: &Metadata) -> bool {
        let options = &self.request.options;
        options.safety_backup.as_ref().is_some_and(|safety| {
            options.earlier != EarlierAttempt::None
                || found
                    .modified()
                    .is_ok_and(|time| time <= SystemTime::from(safety.start))
        })
    }
}

impl Request<'_> {
    /// Whether the target may have attributes, ACLs and hard links about which the backup says nothing.
    pub(in crate::restore) fn keeps_unrecorded_metadata(&self) -> bool {
        !self.layout.stores_attributes && self.options.earlier != EarlierAttempt::IntoEmptyTarget
    }

    /// Whether the file `found` can keep all its names if it has the contents of `entry`, because none of them changes.
    pub(super) fn keeps_all_links(&self, found: &Metadata, entry: &Entry) -> bool {
        self.keeps_unrecorded_metadata()
            && has_time(found, entry)
            && OwnerAndMode::of(found) == entry.info.access
    }

    /// The name under which this restore builds the file `name`.
    pub(in crate::restore) fn temporary_name(&self, name: &OsStr) -> OsString {
        temporary_name(name, self.options.marker.as_deref())
    }
}

fn entry_in_the_way(path: &Path, existing: Existing) -> PlanError {
    // A user who asked to keep the existing files must not be sent to an option that deletes them.
    let remedy = match existing {
        Existing::Keep => "Name the missing files with --path (spec.selection), or restore into a new PVC",
        Existing::Replace => "Remove it, or add --delete-extra (spec.options.enableFileDeletion)",
        Existing::Reject => "Remove it, or restore into an empty volume",
    };

    let problem = format!(
        "/{} in the target volume differs from the backup, and this restore can neither keep nor replace it",
        crate::files::shown(path)
    );
    PlanError::rejected(Rejection::TargetUnsuitable, problem, remedy)
}
