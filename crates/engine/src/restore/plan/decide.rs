//! The steps of a restore, and the rule that chooses how a file is written (`docs/design/writer.md#plan`).

use super::links::LinkGroup;
use super::room::MakeRoom;
use super::shortage::Shortage;
use crate::backup::survey::{BLOCK, allocated, dense_size};
use crate::files::Entry;
use crate::restore::local::{has_size_and_time, has_time};
use crate::restore::{EarlierAttempt, Existing, RestoreOptions};
use serde::{Deserialize, Serialize};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

/// What a restore does with one entry of the backup.
#[derive(Serialize, Deserialize)]
pub(in crate::restore) struct Step {
    /// Relative to the target.
    #[serde(with = "crate::encoding::path")]
    pub path: PathBuf,
    pub entry: Entry,
    /// What the target has at the path, unless that is deleted first.
    #[serde(skip)]
    pub found: Option<Metadata>,
    pub action: Action,
    /// Whether `entry` has attributes or ACLs from the existing entry, because the backup could not record any. They
    /// survive even if the file is written again.
    pub keeps_attributes: bool,
    /// The names that are one file after the restore.
    pub link_group: Option<LinkGroup>,
    /// For [`Action::Link`]: whether the link exists, and its file looks unchanged.
    pub is_unchanged_link: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::restore) enum Action {
    /// The target has the directory, or an entry that `skipExisting` keeps, or the database of this log.
    Nothing,
    CreateDirectory,
    Update(Update),
    /// Makes the entry a hard link to the file at this path, which an earlier step restores.
    Link(#[serde(with = "crate::encoding::path")] PathBuf),
}

/// How an entry other than a directory gets the backup's contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::restore) struct Update {
    /// Whether the existing entry stays if its contents turn out to be equal.
    pub may_keep: bool,
    /// How the entry is written otherwise.
    pub method: Method,
    /// Whether an earlier attempt has left a temporary file to continue.
    pub has_temporary: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::restore) enum Method {
    /// Writes a new file under its real name.
    Create,
    /// Writes the differing blocks into the existing file.
    Patch,
    /// Deletes the existing file, and writes a new one under its name.
    Recreate,
    /// Writes a temporary file, and renames it once it is complete.
    Rename,
}

/// How an existing entry gives up its room before the first file is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::restore) enum Release {
    Delete,
    /// Gives the file this length in bytes.
    Truncate(u64),
}

impl Release {
    /// The bytes that this frees of the entry `found`, unless it shares them with a clone.
    pub fn freed_bytes(self, found: &Metadata) -> u64 {
        match self {
            Self::Delete if found.is_dir() || found.nlink() > 1 => 0,
            Self::Delete => allocated(found),
            Self::Truncate(size) => allocated(found).min(found.len() - size),
        }
    }
}

impl Step {
    /// A step that does nothing.
    pub fn new(path: PathBuf, entry: Entry, found: Option<Metadata>) -> Self {
        Self {
            path,
            entry,
            found,
            action: Action::Nothing,
            keeps_attributes: false,
            link_group: None,
            is_unchanged_link: false,
        }
    }

    /// Whether the existing file will probably be kept. That does not prove equal contents.
    pub fn looks_unchanged(&self) -> bool {
        let may_keep = matches!(self.action, Action::Update(update) if update.may_keep);
        let found = self.found.as_ref();
        self.is_unchanged_link
            || (may_keep && found.is_some_and(|found| has_size_and_time(found, &self.entry)))
    }

    pub fn is_patch(&self) -> bool {
        matches!(self.action, Action::Update(update) if update.method == Method::Patch)
    }

    /// What may happen to the existing entry to make room. The estimate, the changes before the marker and the writer all
    /// follow this rule (`docs/design/writer.md#room`).
    pub fn may_free(&self, make_room: MakeRoom, shortage: &Shortage) -> Option<Release> {
        let found = self.found.as_ref().filter(|found| !found.is_dir())?;
        // Only the existing file has these attributes, unless an earlier pass has begun to patch it.
        if self.keeps_attributes && has_time(found, &self.entry) {
            return None;
        }
        if shortage.recreates(&self.path, found) {
            return Some(Release::Delete);
        }

        let has_excess = found.len() > self.entry.size && found.nlink() == 1;
        match make_room {
            MakeRoom::Shorten if has_excess && self.is_patch() => Some(Release::Truncate(self.entry.size)),
            MakeRoom::Shorten if has_excess => Some(Release::Delete),
            MakeRoom::Delete if !self.looks_unchanged() => Some(Release::Delete),
            MakeRoom::No | MakeRoom::Shorten | MakeRoom::Delete => None,
        }
    }

    /// The bytes that exist twice until the entry is renamed into place.
    pub fn second_copy(&self) -> u64 {
        match (&self.action, &self.found) {
            (Action::Update(update), Some(found)) if update.method == Method::Rename => {
                second_copy(found, &self.entry)
            }
            _ => 0,
        }
    }
}

/// The bytes that a temporary file for `entry` needs beyond its growth, which is counted separately.
pub(super) fn second_copy(found: &Metadata, entry: &Entry) -> u64 {
    // All of a changed file with hard links counts as growth.
    if !found.is_file() || (found.nlink() > 1 && !has_time(found, entry)) {
        return 0;
    }
    allocated(found).min(dense_size(entry.size)).max(BLOCK)
}

/// What is known about an existing regular file that differs from the backup.
#[derive(Debug, Clone, Copy)]
pub(super) struct OldFile {
    /// The file has one name, the Job may write to it, and a new file would be no different.
    pub is_patchable: bool,
    /// The Job may create and delete entries in its directory.
    pub is_replaceable: bool,
    pub is_in_safety_backup: bool,
    pub second_copy_fits: bool,
}

pub(super) fn method_for_new_file(options: &RestoreOptions) -> Method {
    // With `skipExisting`, a later attempt keeps every file that has its real name.
    if options.has_no_other_users() && !options.needs_complete_files() && options.existing != Existing::Keep {
        Method::Create
    } else {
        Method::Rename
    }
}

pub(super) fn method_for_old_file(options: &RestoreOptions, old: OldFile) -> Method {
    let is_expendable = old.is_in_safety_backup || options.earlier == EarlierAttempt::IntoEmptyTarget;
    let can_rename = old.is_replaceable && old.second_copy_fits;
    let may_patch = options.has_no_other_users() && !options.needs_complete_files() && old.is_patchable;

    if may_patch && (is_expendable || !can_rename) {
        Method::Patch
    } else if old.is_replaceable && !old.second_copy_fits && options.may_delete_first() {
        Method::Recreate
    } else {
        Method::Rename
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The method for a file of a rollback, after `change`.
    fn method(change: impl FnOnce(&mut RestoreOptions, &mut OldFile)) -> Method {
        let mut options = RestoreOptions {
            exclusive: true,
            delete_extra: true,
            ..RestoreOptions::default()
        };
        let mut old = OldFile {
            is_patchable: true,
            is_replaceable: true,
            is_in_safety_backup: true,
            second_copy_fits: true,
        };

        change(&mut options, &mut old);
        method_for_old_file(&options, old)
    }

    #[test]
    fn file_is_patched_only_if_every_condition_holds() {
        assert_eq!(method(|_, _| {}), Method::Patch);

        assert_eq!(method(|options, _| options.exclusive = false), Method::Rename);
        assert_eq!(method(|options, _| options.atomic = true), Method::Rename);
        assert_eq!(method(|options, _| options.ignore_errors = true), Method::Rename);
        assert_eq!(method(|_, old| old.is_patchable = false), Method::Rename);
        assert_eq!(method(|_, old| old.is_in_safety_backup = false), Method::Rename);
    }

    #[test]
    fn file_without_room_for_a_copy_is_deleted_first_only_as_a_last_resort() {
        let without_room = |is_patchable, delete_extra| {
            method(|options, old| {
                options.delete_extra = delete_extra;
                old.is_patchable = is_patchable;
                old.is_in_safety_backup = false;
                old.second_copy_fits = false;
            })
        };

        assert_eq!(without_room(true, true), Method::Patch);
        assert_eq!(without_room(false, true), Method::Recreate);
        assert_eq!(without_room(false, false), Method::Rename);
    }
}
