//! Describes how a directory has come to differ from what an engine has read.

use super::capture::Capture;
use super::surveyed::Stamp;
use crate::backup::sample::open;
use crate::files::ExtendedAttribute;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::Metadata;
use std::path::{Path, PathBuf};

/// What a backup has under one name.
#[derive(Clone)]
pub(crate) enum Slot {
    /// What the engine has read earlier, if anything.
    Earlier,
    Absent,
    File(Box<Capture>),
    Directory(Box<Patch>),
}

impl Slot {
    /// Whether passes leave the slot alone.
    pub(super) fn is_final(&self) -> bool {
        match self {
            Self::Earlier | Self::Absent => true,
            Self::File(capture) => capture.is_final,
            Self::Directory(patch) => patch.is_final,
        }
    }

    /// The slot's directory, which replaces anything else.
    pub(super) fn directory(slot: Option<Self>) -> Box<Patch> {
        match slot {
            Some(Self::Directory(patch)) => patch,
            Some(Self::Earlier | Self::Absent | Self::File(_)) | None => Box::default(),
        }
    }
}

/// A directory that has changed since the survey.
#[derive(Clone)]
pub(crate) struct Listing {
    pub(crate) found: Metadata,
    pub(crate) attributes: Vec<ExtendedAttribute>,
    /// With their inode numbers. Includes the names that the backup excludes.
    pub(super) names: BTreeMap<OsString, u64>,
}

#[derive(Clone, Default)]
pub(crate) struct Patch {
    /// `None` if the directory has the entries that the engine has read.
    pub(crate) listing: Option<Listing>,
    pub(super) slots: BTreeMap<OsString, Slot>,
    /// The directory before it was last listed.
    pub(super) stamp: Option<Stamp>,
    /// Whether the last pass found a change in it or below it.
    pub(super) is_busy: bool,
    pub(super) is_final: bool,
    /// Whether passes leave its files and its listing alone, but not its subdirectories.
    pub(super) has_final_files: bool,
}

impl Patch {
    /// The entries of the directory, given the names that the engine has read `earlier`. Without a slot, an entry is as the engine
    /// has read it. If the engine lacks it, it reads it from the volume, unless it is excluded.
    pub(crate) fn entries(self, earlier: Option<Vec<OsString>>) -> BTreeMap<OsString, Option<Slot>> {
        // Of a directory that the engine has missed, there is nothing to keep.
        let is_read = earlier.is_some();
        let slots = self
            .slots
            .into_iter()
            .filter(|(_, slot)| is_read || !matches!(slot, Slot::Earlier));
        let names = self
            .listing
            .map(|listing| listing.names.into_keys().collect())
            .or(earlier);
        let mut entries: BTreeMap<_, _> = names.into_iter().flatten().map(|name| (name, None)).collect();
        entries.extend(slots.map(|(name, slot)| (name, Some(slot))));
        entries
    }

    /// The directory at the relative `path`.
    pub(super) fn at(&mut self, path: &Path) -> &mut Self {
        path.iter().fold(self, |patch, name| {
            let child = Slot::Directory(Slot::directory(patch.slots.remove(name)));
            match patch.slots.entry(name.to_owned()).or_insert(child) {
                Slot::Directory(child) => child,
                Slot::Earlier | Slot::Absent | Slot::File(_) => unreachable!("the slot was just made"),
            }
        })
    }

    /// The directory that has the entry at the relative `path`, and the entry's name.
    pub(super) fn parent_of(&mut self, path: &Path) -> (&mut Self, OsString) {
        (
            self.at(path.parent().unwrap_or(path)),
            path.file_name().unwrap_or_default().to_owned(),
        )
    }

    /// Whether passes leave the entry at the relative `path` alone.
    pub(super) fn is_final_at(&self, path: &Path) -> bool {
        let mut names = path.iter();
        self.is_final
            || match names.next().and_then(|name| self.slots.get(name)) {
                Some(Slot::Directory(patch)) => patch.is_final_at(names.as_path()),
                _ if self.has_final_files && names.next().is_none() => true,
                slot => slot.is_some_and(Slot::is_final),
            }
    }

    /// The patch without the directories in which nothing has changed. `None` if those are all.
    pub(super) fn changes(&self) -> Option<Self> {
        let slots = self.slots.iter().filter_map(|(name, slot)| {
            let slot = match slot {
                Slot::Directory(patch) => Slot::Directory(Box::new(patch.changes()?)),
                Slot::Earlier | Slot::Absent | Slot::File(_) => slot.clone(),
            };
            Some((name.clone(), slot))
        });
        let slots: BTreeMap<_, _> = slots.collect();
        let is_changed = self.listing.is_some() || slots.values().any(|slot| !matches!(slot, Slot::Earlier));
        is_changed.then(|| Self {
            listing: self.listing.clone(),
            slots,
            ..Self::default()
        })
    }

    /// Calls `visit` for each file in the directory at `path` and below it, except the final ones.
    pub(super) fn each_file(&mut self, path: &Path, visit: &mut dyn FnMut(&Path, &mut Capture)) {
        for (name, slot) in self
            .slots
            .iter_mut()
            .filter(|(_, slot)| !self.is_final && !slot.is_final())
        {
            match slot {
                Slot::File(capture) if !self.has_final_files => visit(&path.join(name), capture),
                Slot::Directory(patch) => patch.each_file(&path.join(name), visit),
                Slot::File(_) | Slot::Earlier | Slot::Absent => {}
            }
        }
    }

    /// Those of the files that are `selected`, and have changed since they were captured.
    pub(super) fn outdated(
        &mut self,
        path: &Path,
        selected: &dyn Fn(&Path, &Capture) -> bool,
    ) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        self.each_file(path, &mut |path, capture| {
            let now = || open(path).and_then(|file| file.metadata());
            if selected(path, capture) && !now().is_ok_and(|now| !capture.is_outdated(&now)) {
                paths.push(path.to_owned());
            }
        });
        paths
    }
}
