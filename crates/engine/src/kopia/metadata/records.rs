//! Records what kopia does not store about the entries of a volume, and adds it to the listings of a backup.

use super::names;
use crate::attributes;
use crate::files::{Entry, ExtendedAttribute, FileInfo, FileKind, OWNER_ALL, OwnerAndMode, SpecialFile};
use crate::restore::find_problem;
use jiff::Timestamp;
use rustix::fs::FileType;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// One entry of a volume. Its fields, and those of their types, are a stored format.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::kopia) struct Record {
    /// The device number minus that of the volume's root, which changes with each mount, and the inode number.
    inode: (u64, u64),
    /// In nanoseconds since 1970. A filesystem reuses inode numbers.
    created: Option<i128>,
    /// The size of a regular file or 0, and the modification time. `None` describes no entry.
    size_and_time: Option<(u64, i128)>,
    is_linked: bool,
    attributes: Vec<ExtendedAttribute>,
    /// A pipe or a device, which kopia omits.
    special: Option<(SpecialFile, OwnerAndMode)>,
}

impl Record {
    /// The record of the entry `found`, in a volume whose root is on `device`.
    pub(in crate::kopia) fn new(found: &Metadata, device: u64, attributes: Vec<ExtendedAttribute>) -> Self {
        let kind = FileType::from_raw_mode(found.mode());
        let is_special = [FileType::Fifo, FileType::BlockDevice, FileType::CharacterDevice].contains(&kind);
        let special = SpecialFile {
            kind,
            device: found.rdev(),
        };
        let created = found
            .created()
            .ok()
            .and_then(|time| Timestamp::try_from(time).ok());
        let modified = i128::from(found.mtime()) * 1_000_000_000 + i128::from(found.mtime_nsec());

        Self {
            inode: (found.dev().wrapping_sub(device), found.ino()),
            created: created.map(Timestamp::as_nanosecond),
            size_and_time: Some((if found.is_file() { found.len() } else { 0 }, modified)),
            is_linked: found.is_file() && found.nlink() > 1,
            attributes,
            special: is_special.then(|| (special, OwnerAndMode::of(found))),
        }
    }

    /// The record of a regular file that ended after `size` bytes when it was read.
    pub(in crate::kopia) fn with_size(mut self, size: u64) -> Self {
        self.size_and_time = self.size_and_time.map(|(_, time)| (size, time));
        self
    }

    /// Whether the entry needs a record. A socket needs none, because its server creates it again.
    pub(in crate::kopia) fn is_needed(&self, name: &OsStr) -> bool {
        self.is_linked || !self.attributes.is_empty() || self.changes_listing(name)
    }

    fn changes_listing(&self, name: &OsStr) -> bool {
        self.special.is_some() || names::may_differ(name)
    }

    /// Whether kopia's `entry` has this size and time. kopia keeps only 64 bits of a time.
    fn describes(&self, entry: &Entry) -> bool {
        let stored = |(size, time): (u64, i128)| (size, time as i64);
        self.special.is_none() && self.size_and_time.map(stored) == Some(stored(size_and_time(entry)))
    }

    fn attach(self, entry: &mut Entry) {
        if self.describes(entry) {
            entry.info.hard_link = (self.is_linked && entry.is_file()).then_some(self.inode);
            entry.attributes = self.attributes;
        } else if self
            .attributes
            .iter()
            .any(|attribute| attributes::is_acl(&attribute.name))
        {
            restrict_to_owner(entry);
        }
    }

    fn into_special_file(self, name: OsString) -> Option<Entry> {
        let (special, access) = self.special?;
        let modified = self
            .size_and_time
            .and_then(|(_, time)| Timestamp::from_nanosecond(time).ok());
        let info = FileInfo {
            kind: FileKind::Special,
            access,
            modified,
            hard_link: None,
        };
        Some(Entry {
            attributes: self.attributes,
            special: Some(special),
            ..Entry::new(name, info, 0, OsString::new())
        })
    }
}

/// For an entry whose ACL is unknown. Its mode alone would admit the users that the ACL denied.
fn restrict_to_owner(entry: &mut Entry) {
    entry.info.access.mode &= OWNER_ALL;
}

fn size_and_time(entry: &Entry) -> (u64, i128) {
    let size = if entry.is_file() { entry.size } else { 0 };
    (size, entry.info.modified.unwrap_or_default().as_nanosecond())
}

/// The records of one directory's entries, by name. The volume's root, and a directory that [`passes_on_acl`], also has
/// its own record under the empty name.
pub(in crate::kopia) type Directory = BTreeMap<OsString, Record>;

/// Whether new entries of the directory inherit an ACL. Every entry then has a record, so that one without a record is
/// known to have an ACL that was not read.
pub(in crate::kopia) fn passes_on_acl(records: &Directory) -> bool {
    let mut own = records
        .get(OsStr::new(""))
        .into_iter()
        .flat_map(|own| &own.attributes);
    own.any(|attribute| attributes::is_inheritable_acl(&attribute.name))
}

/// The records of a volume, by the relative path of their directory. Each directory stays encoded, which saves memory.
#[derive(Default, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::kopia) struct Records(pub(super) BTreeMap<OsString, Vec<u8>>);

impl Records {
    pub(in crate::kopia) fn get(&self, directory: &Path) -> Directory {
        let encoded = self.0.get(directory.as_os_str());
        encoded
            .and_then(|encoded| postcard::from_bytes(encoded).ok())
            .unwrap_or_default()
    }

    pub(in crate::kopia) fn insert(&mut self, directory: &Path, records: &Directory) {
        if !records.is_empty()
            && let Ok(encoded) = postcard::to_vec(records)
        {
            self.0.insert(directory.into(), encoded);
        }
    }

    /// Only the records that add an entry to a listing, or rename one.
    pub(in crate::kopia) fn of_listings(&self) -> Self {
        let mut kept = Self::default();
        for directory in self.0.keys().map(Path::new) {
            let mut records = self.get(directory);
            records.retain(|name, record| record.changes_listing(name));
            kept.insert(directory, &records);
        }
        kept
    }

    /// Whether any entry below `directory` has a record.
    pub(in crate::kopia) fn covers(&self, directory: &Path) -> bool {
        let mut following = self.0.range(directory.join("").into_os_string()..);
        self.0.contains_key(directory.as_os_str())
            || following
                .next()
                .is_some_and(|(next, _)| Path::new(next).starts_with(directory))
    }

    pub(in crate::kopia) fn root_attributes(&self) -> Vec<ExtendedAttribute> {
        let root = self.get(Path::new("")).remove(OsStr::new(""));
        root.map(|record| record.attributes).unwrap_or_default()
    }

    /// Completes the `entries` that kopia has stored for `directory`. The records are untrusted, so none displaces an entry
    /// or adds one that would fail a restore.
    pub(in crate::kopia) fn complete(&self, directory: &Path, entries: &mut Vec<Entry>) {
        let records = self.get(directory);
        let passes_on_acl = passes_on_acl(&records);
        let stored = entries.iter().map(|entry| &entry.name);
        let substitutes: HashSet<_> = stored.filter(|name| names::may_differ(name)).collect();
        let stored_name = |name: &OsStr, record: &Record| {
            let substitute = names::may_differ(name).then(|| names::substitute(name).into());
            // A special file has no entry, and must not claim that of a name with the same lossy form.
            let substitute = substitute.filter(|name| record.special.is_some() || substitutes.contains(name));
            substitute.unwrap_or_else(|| names::lossy(name).into())
        };
        let mut records: HashMap<OsString, _> = records
            .into_iter()
            .map(|(name, record)| (stored_name(&name, &record), (name, record)))
            .collect();

        for entry in entries.iter_mut() {
            if let Some((name, record)) = records.get_mut(&entry.name) {
                entry.name.clone_from(name);
                record.clone().attach(entry);
                record.special = None;
            } else if passes_on_acl {
                restrict_to_owner(entry);
            }
        }
        let special_files = records
            .into_values()
            .filter_map(|(name, record)| record.into_special_file(name));
        entries.extend(special_files.filter(|entry| find_problem(directory, entry).is_none()));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Repositories hold these bytes, so a change of a type that fails this test needs a migration.
    #[test]
    fn stored_records_keep_their_meaning() {
        let file = b"\x00\x01f\x01\x07\x01\x04\x01\x03\x0a\x01\x01\x00\x06user.a\x01x\x00";
        let pipe = b"\x00\x01\xff\x00\x08\x00\x01\x00\x0c\x00\x00\x01\x80\x20\x00\x01\x02\xa4\x03";
        let directory = [&b"\x02"[..], file, pipe].concat();
        let stored = [&b"\x01\x00\x03dir"[..], &[directory.len() as u8], &directory].concat();

        let info = FileInfo {
            kind: FileKind::File(3),
            access: OwnerAndMode::owned_by_root(0o644),
            modified: Timestamp::from_nanosecond(5).ok(),
            hard_link: None,
        };
        let mut entries = vec![Entry::new("f".into(), info, 3, OsString::new())];
        let records: Records = postcard::from_bytes(&stored).unwrap();
        records.complete(Path::new("dir"), &mut entries);

        let [file, pipe] = &entries[..] else {
            panic!("{entries:?}")
        };
        let attribute = ExtendedAttribute {
            name: "user.a".into(),
            value: b"x".into(),
        };
        assert_eq!(
            (file.info.hard_link, &file.attributes[..]),
            (Some((1, 7)), &[attribute][..])
        );
        assert_eq!(pipe.name.as_encoded_bytes(), b"\xff");
        assert_eq!(
            pipe.special,
            Some(SpecialFile {
                kind: FileType::Fifo,
                device: 0
            })
        );
        assert_eq!(
            pipe.info.access,
            OwnerAndMode {
                uid: 1,
                gid: 2,
                mode: 0o644
            }
        );
        assert_eq!(pipe.info.modified, Timestamp::from_nanosecond(6).ok());
    }

    #[test]
    fn forged_special_file_neither_hides_a_file_nor_leaves_its_directory() {
        let pipe = Record {
            inode: (0, 1),
            created: None,
            size_and_time: Some((0, 0)),
            is_linked: false,
            attributes: Vec::new(),
            special: Some((
                SpecialFile {
                    kind: FileType::Fifo,
                    device: 0,
                },
                OwnerAndMode::owned_by_root(0),
            )),
        };
        let mut records = Records::default();
        records.insert(
            Path::new(""),
            &["stored", "..", "../x", ""]
                .map(|name| (name.into(), pipe.clone()))
                .into(),
        );

        let stored = Entry {
            name: "stored".into(),
            ..Entry::root("k1")
        };
        let mut entries = vec![stored.clone()];
        records.complete(Path::new(""), &mut entries);
        assert_eq!(entries, [stored]);
    }
}
