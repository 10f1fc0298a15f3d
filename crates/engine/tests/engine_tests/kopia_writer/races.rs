//! Changes a volume after a backup has listed it. The backup must neither read anything outside the volume nor wait for a pipe.

use super::gate::clock;
use super::setup::{Route, Setup, Tree, describe, make_pipe};
use holdfast_engine::{ErrorClass, SnapshotInfo};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{ErrorKind, Read as _};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

const KINDS: [&str; 3] = ["file", "directory", "symlink"];
const CHANGES: [&str; 7] = [
    "renamed",
    "deleted",
    "secret",
    "secrets",
    "pipe",
    "file",
    "directory",
];

/// A directory outside the volume.
struct Secrets {
    directory: TempDir,
    /// Has an event for each time that the directory or its file was opened.
    events: File,
}

impl Secrets {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("inner"), "the repository's password").unwrap();
        let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).unwrap();
        inotify::add_watch(&events, directory.path(), WatchFlags::OPEN).unwrap();
        Self {
            directory,
            events: events.into(),
        }
    }

    fn assert_unopened(&self) {
        let event = || (&self.events).read(&mut [0; 4_096]).map_err(|cause| cause.kind());
        assert_eq!(event(), Err(ErrorKind::WouldBlock));
        fs::read(self.directory.path().join("inner")).unwrap();
        assert!(event().is_ok(), "the watch does not work");
    }
}

/// Two entries of each kind for each change, so that one is left whichever a backup reads first.
fn entries(setup: &Setup) -> Vec<(PathBuf, &'static str, &'static str)> {
    let mut all = Vec::new();
    for (kind, change) in KINDS
        .into_iter()
        .flat_map(|kind| CHANGES.map(|change| (kind, change)))
    {
        let path = |copy| setup.volume().join(format!("{kind}-{change}-{copy}"));
        all.extend([0, 1].map(|copy| (path(copy), kind, change)));
    }
    all
}

fn create(path: &Path, kind: &str, text: &str) {
    match kind {
        "file" => fs::write(path, text),
        "directory" => fs::create_dir(path).and_then(|()| fs::write(path.join("inner"), text)),
        _ => symlink(text, path),
    }
    .unwrap();
}

fn filled() -> Setup {
    let setup = Setup::in_directory(Route::Direct, "");
    for (path, kind, _) in entries(&setup) {
        create(&path, kind, "old");
    }
    setup
}

fn change_all(setup: &Setup, secrets: &Secrets) {
    for (path, kind, change) in entries(setup) {
        match (change, kind) {
            ("renamed", _) => fs::rename(&path, path.with_extension("new")),
            (_, "directory") => fs::remove_dir_all(&path),
            _ => fs::remove_file(&path),
        }
        .unwrap();
        match change {
            "secret" => symlink(secrets.directory.path().join("inner"), &path).unwrap(),
            "secrets" => symlink(secrets.directory.path(), &path).unwrap(),
            "pipe" => make_pipe(&path),
            "file" | "directory" => create(&path, change, "newer"),
            _ => {}
        }
    }
}

fn restored(setup: &Setup, backup: &SnapshotInfo) -> Tree {
    assert_eq!(backup.sizes.unwrap().files_failed, 0);
    setup.verify();
    describe(setup.restore(backup).path())
}

#[test]
#[ignore = "needs kopia"]
fn changes_after_the_survey_are_backed_up() {
    let (setup, secrets) = (filled(), Secrets::new());
    setup.back_up();
    // The backup keeps the survey's listing only of a directory that is this old.
    std::thread::sleep(Duration::from_millis(2_100));

    let backup = setup
        .try_back_up(setup.request(), &|| change_all(&setup, &secrets))
        .unwrap();

    secrets.assert_unopened();
    assert_eq!(restored(&setup, &backup), describe(&setup.volume()));
}

#[test]
#[ignore = "needs kopia"]
fn entries_that_change_while_their_directory_is_read_are_backed_up() {
    let (mut setup, secrets, clock) = (filled(), Secrets::new(), clock!());
    setup.engine.clock = Some(clock.now);

    // The backup reads its clock for each chunk. Once a file is done, the root's listing is final.
    let mut is_changed = false;
    let time = |()| {
        if setup.progress.done() > 0 && !std::mem::replace(&mut is_changed, true) {
            change_all(&setup, &secrets);
        }
        jiff::Timestamp::now()
    };
    let backup = clock
        .gate
        .during(|| setup.try_back_up(setup.sequential_request(), &|| ()), time)
        .unwrap();

    assert!(is_changed);
    secrets.assert_unopened();
    let (found, present) = (restored(&setup, &backup), describe(&setup.volume()));
    let differing = found
        .keys()
        .chain(present.keys())
        .filter(|path| found.get(*path) != present.get(*path));
    let read_earlier: BTreeSet<_> = differing
        .filter_map(|path| Path::new(path.iter().next()?).file_stem())
        .collect();
    // Those are the first file, the entry after it, and the symlinks before it.
    let others = read_earlier
        .iter()
        .filter(|name| !name.as_encoded_bytes().starts_with(b"symlink"));
    assert!(others.count() <= 2 && read_earlier.len() < 14, "{read_earlier:?}");
}

#[test]
#[ignore = "needs kopia"]
fn volume_that_disappears_is_not_backed_up_as_empty() {
    let setup = filled();

    let result = setup.try_back_up(setup.request(), &|| fs::remove_dir_all(setup.volume()).unwrap());

    assert_eq!(result.unwrap_err().class(), ErrorClass::SourceUnreadable);
    assert_eq!(setup.listed(), BTreeSet::new());
}
