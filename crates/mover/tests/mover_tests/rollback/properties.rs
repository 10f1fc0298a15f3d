//! Compares restores, a rollback and its undo with the original files, after generated changes to the volume.

use super::faithful::{live, restore_anew};
use super::metadata::set_attributes;
use super::{acl, edit_in_place, roll_back, take};
use crate::support::{Fixture, on_both_engines, random_bytes};
use holdfast_protocol::work::EngineKind;
use jiff::{SignedDuration, Timestamp};
use proptest::prelude::*;
use proptest::sample::select;
use rustix::fs::{CWD, FileType, Mode, XattrFlags, lgetxattr, llistxattr, mknodat, setxattr};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

on_both_engines! {
    |engine| engine;
    rollback_is_exact: "needs root", "needs kopia, root";
    rollback_that_deletes_files_first_is_exact: "slow, needs root", "slow, needs kopia, root";
}

const FILES: [&str; 4] = ["a", "b", "dir/a", "dir/b"];
const PATHS: [&str; 7] = ["a", "b", "dir/a", "dir/b", "dir", "link", "new"];
/// Each rollback covers this many independent directories, because a rollback costs far more than a file.
const DIRECTORIES: usize = 160;

/// The first and the last are near the limits of ext4.
const TIMES: [&str; 9] = [
    "1901-12-13T20:45:53Z",
    "1969-12-31T23:59:58.5Z",
    "1970-01-01T00:00:00Z",
    "1970-01-01T00:00:00.000000001Z",
    "2023-11-14T22:13:20Z",
    "2038-01-19T03:14:08Z",
    "2106-02-07T06:28:15.999999999Z",
    "2262-04-11T23:47:10Z",
    "2446-05-10T22:38:50Z",
];
/// The last size has several chunks.
const SIZES: [u64; 10] = [0, 1, 3, 4, 5, 4095, 4096, 4097, 512 << 10, 5 << 20];

#[derive(Debug, Clone, Copy)]
enum Change {
    /// Replaces the entry with a file that has the same size and time as every other.
    File(u8),
    Directory,
    Symlink(&'static str),
    HardLink(&'static str),
    Remove,
    Rename(&'static str),
    Edit(u8),
    Resize(u64),
    /// Sets a time shortly after that of the other files.
    Touch {
        milliseconds: i64,
    },
    Time(Timestamp),
    Owner(u32, u32),
    Mode(u32),
    Attribute,
    Acl,
    DefaultAcl,
    Special(FileType),
}

/// How the names of [`PATHS`] are spelled in the volume.
#[derive(Debug, Clone, Copy)]
enum Spelling {
    Plain,
    Padded { bytes: usize },
    Suffixed(&'static [u8]),
}

type Changes = Vec<(&'static str, Change)>;

/// What happens in one directory.
#[derive(Debug)]
struct History {
    spelling: Spelling,
    /// The modification time of new files.
    time: Timestamp,
    before_backup: Changes,
    after_backup: Changes,
}

fn times() -> impl Strategy<Value = Timestamp> {
    select(&TIMES[..]).prop_map(|text| text.parse::<Timestamp>().unwrap())
}

fn changes(has_metadata: bool) -> impl Strategy<Value = Changes> {
    let path = || select(&PATHS[..]);
    let mut others = vec![Change::Directory, Change::Remove, Change::Attribute];
    if has_metadata {
        others.extend([Change::Acl, Change::DefaultAcl]);
        others.extend([FileType::Fifo, FileType::CharacterDevice].map(Change::Special));
    }
    let change = prop_oneof![
        (0..3_u8).prop_map(Change::File),
        select(others.clone()),
        select(others),
        path().prop_map(Change::Symlink),
        path().prop_map(Change::HardLink),
        path().prop_map(Change::Rename),
        (0..3_u8).prop_map(Change::Edit),
        select(&SIZES[..]).prop_map(Change::Resize),
        (0..3_000_i64).prop_map(|milliseconds| Change::Touch { milliseconds }),
        times().prop_map(Change::Time),
        (0..2_u32, 0..2_u32).prop_map(|(uid, gid)| Change::Owner(uid, gid)),
        select(vec![0, 0o400, 0o555, 0o660, 0o1777, 0o4755]).prop_map(Change::Mode),
    ];
    prop::collection::vec((path(), change), 0..7)
}

fn histories(has_metadata: bool) -> impl Strategy<Value = History> {
    let mut suffixes = vec![" *?\"'\\x41\n\t. ".as_bytes(), "é\u{301}\u{fffd}🗄".as_bytes()];
    if has_metadata {
        suffixes.push(b"\xff\xf0\x9f");
    }
    let spelling = prop_oneof![
        Just(Spelling::Plain),
        select(vec![245_usize, 246, 250, 255]).prop_map(|bytes| Spelling::Padded { bytes }),
        select(suffixes).prop_map(Spelling::Suffixed),
    ];

    (spelling, times(), changes(has_metadata), changes(has_metadata)).prop_map(
        |(spelling, time, before_backup, after_backup)| History {
            spelling,
            time,
            before_backup,
            after_backup,
        },
    )
}

impl History {
    fn spell(&self, path: &str) -> PathBuf {
        let names = path.split('/').map(|name| match self.spelling {
            Spelling::Plain => OsString::from(name),
            Spelling::Padded { bytes } => format!("{name:_<bytes$}").into(),
            Spelling::Suffixed(suffix) => OsString::from_vec([name.as_bytes(), suffix].concat()),
        });
        names.collect()
    }

    fn apply_all(&self, directory: &Path, changes: &[(&str, Change)]) {
        for (name, change) in changes {
            let _ = self.apply(directory, name, *change);
        }
    }

    /// Fails if the change does not apply to the entry's current type.
    fn apply(&self, directory: &Path, name: &str, change: Change) -> io::Result<()> {
        let path = &directory.join(self.spell(name));
        let remove = || fs::remove_file(path).or_else(|_| fs::remove_dir_all(path));
        let is_special = path
            .metadata()
            .is_ok_and(|found| !found.is_file() && !found.is_dir());
        match change {
            Change::File(_)
            | Change::Directory
            | Change::Symlink(_)
            | Change::HardLink(_)
            | Change::Special(_) => _ = remove(),
            // Opening a pipe would wait for its other end.
            Change::Edit(_) | Change::Resize(_) | Change::Touch { .. } | Change::Time(_) if is_special => {
                return Ok(());
            }
            _ => {}
        }

        match change {
            Change::File(byte) => fs::write(path, [byte; 4]).and_then(|()| set_time(path, self.time)),
            Change::Directory => fs::create_dir(path),
            Change::Symlink(target) => symlink(self.spell(target), path),
            Change::HardLink(other) => fs::hard_link(directory.join(self.spell(other)), path),
            Change::Remove => remove(),
            Change::Rename(to) => fs::rename(path, directory.join(self.spell(to))),
            Change::Edit(byte) => edit_in_place(path, byte),
            Change::Resize(bytes) => resize_without_holes(path, bytes),
            Change::Touch { milliseconds } => {
                set_time(path, self.time + SignedDuration::from_millis(milliseconds))
            }
            Change::Time(time) => set_time(path, time),
            Change::Owner(uid, gid) => lchown(path, Some(uid), Some(gid)),
            Change::Mode(mode) => fs::set_permissions(path, fs::Permissions::from_mode(mode)),
            Change::Attribute => Ok(setxattr(path, "user.note", b"x", XattrFlags::empty())?),
            Change::Acl if path.exists() && !is_special => {
                set_attributes(path);
                Ok(())
            }
            Change::Acl => Ok(setxattr(
                path,
                "system.posix_acl_access",
                &acl(),
                XattrFlags::empty(),
            )?),
            Change::DefaultAcl => Ok(setxattr(
                path,
                "system.posix_acl_default",
                &acl(),
                XattrFlags::empty(),
            )?),
            Change::Special(kind) => Ok(mknodat(CWD, path, kind, Mode::RUSR, rustix::fs::makedev(1, 3))?),
        }
    }
}

fn set_time(path: &Path, time: Timestamp) -> io::Result<()> {
    File::open(path)?.set_modified(time.into())
}

fn resize_without_holes(path: &Path, bytes: u64) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let end = file.metadata()?.len();
    file.write_all_at(&random_bytes(bytes.saturating_sub(end) as usize), end)?;
    file.set_len(bytes)
}

/// What every backup stores of an entry.
pub(super) fn stored_properties(path: &Path) -> String {
    let found = path.symlink_metadata().unwrap();
    let contents = if found.is_file() {
        let hash = Sha256::digest(fs::read(path).unwrap());
        format!(
            "time {}.{:09}, hash {:?}",
            found.mtime(),
            found.mtime_nsec(),
            &hash[..8]
        )
    } else {
        format!("target {:?}", fs::read_link(path).ok())
    };
    format!(
        "mode {:o}, owner {}:{}, {contents}",
        found.mode(),
        found.uid(),
        found.gid()
    )
}

fn time(path: &Path) -> SystemTime {
    path.symlink_metadata().unwrap().modified().unwrap()
}

/// Also has the entry's device number, attributes and ACLs.
pub(super) fn all_properties(path: &Path) -> String {
    let mut names = [0_u8; 200];
    let length = llistxattr(path, &mut names[..]).unwrap();
    let mut attributes = BTreeMap::new();
    for name in std::str::from_utf8(&names[..length])
        .unwrap()
        .split_terminator('\0')
    {
        let mut value = [0_u8; 200];
        let length = lgetxattr(path, name, &mut value[..]).unwrap();
        attributes.insert(name, value[..length].escape_ascii().to_string());
    }

    let device = path.symlink_metadata().unwrap().rdev();
    format!("{}, device {device}, {attributes:?}", stored_properties(path))
}

/// The properties and the time of each entry under `root`, and the first name of each regular file.
pub fn everything(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut first_names = BTreeMap::new();
    let all = describe(root, |path| {
        (all_properties(path), path.symlink_metadata().unwrap())
    });

    let described = all.into_iter().map(|(path, (properties, found))| {
        let first = found
            .is_file()
            .then(|| first_names.entry(found.ino()).or_insert(path.clone()));
        let text = format!("{properties}, {:?}, {first:?}", found.modified().unwrap());
        (path, text)
    });
    described.collect()
}

fn has_attribute(path: &Path) -> bool {
    llistxattr(path, &mut [0_u8; 100][..]).unwrap() > 0
}

/// What a rollback takes from the volume if the backup has no metadata.
struct Unrecorded {
    found: Metadata,
    has_attribute: bool,
}

impl Unrecorded {
    fn of(path: &Path) -> Self {
        Self {
            found: path.symlink_metadata().unwrap(),
            has_attribute: has_attribute(path),
        }
    }
}

/// Asserts that the rolled back `directory` has those attributes and links from `before` that fit the backup, and no others.
fn assert_unrecorded_is_kept(directory: &Path, before: &BTreeMap<PathBuf, Unrecorded>, history: &History) {
    let after = describe(directory, Unrecorded::of);
    let stored = describe(directory, |path| (stored_properties(path), time(path)));
    let old = |path: &PathBuf| {
        before
            .get(path)
            .filter(|old| old.found.file_type() == after[path].found.file_type())
    };
    let size_and_time = |entry: &Unrecorded| (entry.found.len(), entry.found.modified().unwrap());

    for (path, new) in &after {
        let keeps_attribute = old(path).is_some_and(|old| {
            old.has_attribute && (new.found.is_dir() || size_and_time(old) == size_and_time(new))
        });
        assert_eq!(new.has_attribute, keeps_attribute, "{path:?} {history:?}");

        for other in after.keys().filter(|other| *other != path) {
            let was_linked = old(path)
                .zip(old(other))
                .is_some_and(|(a, b)| a.found.ino() == b.found.ino());
            let is_linked = new.found.ino() == after[other].found.ino();
            assert_eq!(
                is_linked,
                was_linked && stored[path] == stored[other],
                "{path:?} {other:?} {history:?}"
            );
        }
    }
}

/// The `properties` of each entry under `root`.
pub(super) fn describe<T>(root: &Path, properties: fn(&Path) -> T) -> BTreeMap<PathBuf, T> {
    let mut all = BTreeMap::new();
    let mut pending = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            all.insert(path.strip_prefix(root).unwrap().to_owned(), properties(&path));
            if path.symlink_metadata().unwrap().is_dir() {
                pending.push(path);
            }
        }
    }
    all
}

fn rollback_is_exact(engine: EngineKind) {
    check_generated_histories(&Fixture::with(engine), 0);
}

#[test]
#[ignore = "slow, needs kopia, root"]
fn rollback_through_kopia_is_exact() {
    check_generated_histories(&Fixture::through_kopia(), 0);
}

#[test]
#[ignore = "needs kopia, root"]
fn rollback_to_a_backup_without_metadata_keeps_what_fits() {
    let mut fixture = Fixture::with(EngineKind::Kopia);
    fixture.omits_metadata = true;
    check_generated_histories(&fixture, 0);
}

fn rollback_that_deletes_files_first_is_exact(engine: EngineKind) {
    check_generated_histories(&Fixture::with(engine), 32 << 20);
}

/// The volume also has a sparse file of `hole_bytes`, which decides whether the rollback deletes files first.
fn check_generated_histories(fixture: &Fixture, hole_bytes: u64) {
    // A failure names the few changes of its directory, so shrinking would only take time.
    let config = ProptestConfig {
        cases: 1,
        max_shrink_iters: 0,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    proptest!(config, |(generated in prop::collection::vec(histories(!fixture.omits_metadata), DIRECTORIES))| {
        File::create(fixture.path("source/sparse")).unwrap().set_len(hole_bytes).unwrap();
        compare(fixture, &generated);
    });
}

fn compare(fixture: &Fixture, histories: &[History]) {
    let directory = |root: &str, number: usize| fixture.path(&format!("{root}/{number}"));
    let numbers = || 0..histories.len();
    let state = |root: &str| -> Vec<_> {
        let of = |path: PathBuf| match fixture.omits_metadata {
            true => describe(&path, |path| {
                format!("{} {:?}", stored_properties(path), time(path))
            }),
            false => everything(&path),
        };
        numbers().map(|number| of(directory(root, number))).collect()
    };
    let assert_state = |step: &str, root: &str, expected: &[BTreeMap<PathBuf, String>]| {
        for ((found, expected), history) in state(root).iter().zip(expected).zip(histories) {
            assert_eq!(found, expected, "{step}: {history:?}");
        }
    };

    for (number, history) in histories.iter().enumerate() {
        let source = directory("source", number);
        fs::create_dir_all(source.join(history.spell("dir"))).unwrap();
        history.apply_all(&source, &FILES.map(|name| (name, Change::File(1))));
        history.apply_all(&source, &[("link", Change::Symlink("a"))]);
        history.apply_all(&source, &history.before_backup);
    }
    let original = state("source");
    let first = take(fixture, live(fixture, "first"));

    for (number, history) in histories.iter().enumerate() {
        history.apply_all(&directory("source", number), &history.after_backup);
    }
    let changed = state("source");
    let second = take(fixture, live(fixture, "second"));

    restore_anew(fixture, &first);
    assert_state("restore of the first backup", "target", &original);
    restore_anew(fixture, &second);
    assert_state("restore of the second backup", "target", &changed);

    let before: Vec<_> = numbers()
        .map(|number| describe(&directory("source", number), Unrecorded::of))
        .collect();
    let safety = roll_back(fixture, &first);
    assert_state("rollback", "source", &original);
    for number in numbers().filter(|_| fixture.omits_metadata) {
        assert_unrecorded_is_kept(&directory("source", number), &before[number], &histories[number]);
    }

    roll_back(fixture, &safety);
    assert_state("undo", "source", &changed);
}
