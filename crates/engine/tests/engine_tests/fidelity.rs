//! Tests that a successful backup or restore has the right data: live files, damaged repositories and
//! snapshots written by the kopia and restic CLIs.

use crate::cli::{KopiaCli, binary, kopia};
use crate::conformance::{Fixture, InDirectory, PASSWORD, password, tree};
use crate::repository_ext::RepositoryExt as _;
use holdfast_engine::restic::Restic;
use holdfast_engine::{
    BackupOptions, Engine, EngineError, ErrorClass, Existing, ProgressCounter, Repository, RestoreOptions,
    Restored, SnapshotInfo,
};
use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{TryRecvError, channel};

/// A repository with a source, a target and the engine's own CLI.
pub struct Setup {
    pub fixture: Fixture,
    pub repository: Box<dyn Repository>,
    /// The kopia binary; `None` for Restic.
    pub kopia: Option<PathBuf>,
}

impl Setup {
    pub fn restic() -> Self {
        Self::new(&Restic, None)
    }

    pub fn kopia() -> Self {
        Self::new(&kopia(), Some(binary()))
    }

    fn new(engine: &dyn Engine, kopia: Option<PathBuf>) -> Self {
        let fixture = Fixture::new();
        let repository = engine.create(&fixture.repository(), &password()).unwrap();
        Self {
            fixture,
            repository,
            kopia,
        }
    }

    pub fn target(&self) -> PathBuf {
        self.fixture.source().with_file_name("target")
    }

    pub fn write(&self, name: impl AsRef<Path>, contents: impl AsRef<[u8]>) -> PathBuf {
        let path = self.fixture.source().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, contents).unwrap();
        path
    }

    pub fn back_up(&mut self, options: BackupOptions) -> Result<SnapshotInfo, EngineError> {
        let mut request = self.fixture.request("uid");
        request.options = options;
        let mut taken = None;
        self.repository
            .back_up(&[request], &mut |_, info| taken = Some(info.clone()))?;
        Ok(taken.unwrap())
    }

    pub fn snapshot(&mut self) -> String {
        self.back_up(BackupOptions::default()).unwrap().id.into()
    }

    pub fn restore(
        &self,
        id: &str,
        configure: impl FnOnce(&mut RestoreOptions),
    ) -> Result<Restored, EngineError> {
        let mut options = RestoreOptions::default();
        configure(&mut options);
        self.repository
            .restore(&id.into(), &self.target(), &options, &ProgressCounter::default())
    }

    /// Restores into an empty target with the default options of a Restore.
    pub fn restore_fresh(&self, id: &str) -> PathBuf {
        let _ = fs::remove_dir_all(self.target());
        let restored = self.restore(id, |o| (o.existing, o.sparse) = (Existing::Reject, true));
        assert_eq!(restored.unwrap().skipped, []);
        self.target()
    }

    /// Runs the engine's CLI. restic runs in the source directory, with the file `a` as standard input.
    pub fn cli(&self, arguments: &[&str]) {
        if let Some(kopia) = &self.kopia {
            KopiaCli::at(kopia, &self.fixture.repository()).ok(arguments);
            return;
        }
        let mut command = Command::new("restic");
        if let Ok(file) = fs::File::open(self.fixture.source().join("a")) {
            command.stdin(file);
        }
        let output = command
            .current_dir(self.fixture.source())
            .env("RESTIC_PASSWORD", PASSWORD)
            .env("RESTIC_REPOSITORY", self.fixture.repository())
            .arg("--no-cache")
            .args(arguments)
            .output()
            .unwrap();
        // `restic backup` exits with 3 if a file vanished.
        assert!(matches!(output.status.code(), Some(0 | 3)), "{output:?}");
    }

    pub fn cli_snapshot(&self, arguments: &[&str]) -> String {
        let command: &[&str] = if self.kopia.is_some() {
            &["snapshot", "create"]
        } else {
            &["backup"]
        };
        self.cli(&[command, arguments].concat());
        let snapshots = self.repository.list().unwrap().snapshots;
        snapshots.into_iter().max_by_key(|s| s.start).unwrap().id.into()
    }

    /// Restores a snapshot of an absolute path with the CLI and returns the directory with the files.
    pub fn cli_restore(&self, id: &str) -> PathBuf {
        let to = self.target().with_file_name(id);
        if self.kopia.is_some() {
            self.cli(&["snapshot", "restore", id, to.to_str().unwrap()]);
            return to;
        }
        self.cli(&["restore", id, "--target", to.to_str().unwrap()]);
        let listing = self.repository.list().unwrap();
        to.join(
            listing
                .find(&id.into())
                .unwrap()
                .source
                .path
                .trim_start_matches('/'),
        )
    }

    fn assert_deletion_is_rejected(&self, id: &str) {
        let before = tree(&self.target());
        let error = self.restore(id, |o| o.delete_extra = true).unwrap_err();
        assert!(error.to_string().contains("enableFileDeletion"), "{error}");
        assert_eq!(tree(&self.target()), before);
    }

    fn largest_pack(&self) -> PathBuf {
        let files = tree(&self.fixture.repository()).into_iter();
        let (path, _) = files.max_by_key(|(_, (_, contents))| contents.len()).unwrap();
        self.fixture.repository().join(path)
    }
}

/// Defines two tests for each case. `$kopia` is the tier and the prerequisites of the Kopia tests.
macro_rules! on_both_engines {
    ($kopia:literal; $($case:ident),* $(,)?) => {$(
        mod $case {
            #[test]
            #[ignore = "needs restic"]
            fn restic() {
                super::$case(super::Setup::restic());
            }

            #[test]
            #[ignore = $kopia]
            fn kopia() {
                super::$case(super::Setup::kopia());
            }
        }
    )*};
}

pub(crate) use on_both_engines;

on_both_engines!(
    "needs kopia";
    corrupt_blob_loses_only_its_file,
    selection_changes_only_selected_paths,
    invalid_selection_writes_nothing,
    ordinary_space_selects_a_name_with_a_no_break_space,
    default_omissions_are_reported,
    names_are_preserved,
);

on_both_engines!(
    "slow, needs kopia";
    single_file_snapshot_restores_into_target,
    growing_file_restores_as_stored,
    vanishing_files_do_not_affect_others,
    missing_pack_is_damage,
    braces_in_ignore_rules_are_ordinary_characters,
    force_hash_detects_change_with_same_size_and_mtime,
    skip_existing_restores_modes_of_new_files,
);

/// Incompressible bytes.
pub fn noise(mut state: u32, length: usize) -> Vec<u8> {
    let next = || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 24) as u8
    };
    std::iter::repeat_with(next).take(length).collect()
}

/// Calls `change` repeatedly on another thread until `work` returns.
pub fn while_changing<T>(mut change: impl FnMut() + Send, work: impl FnOnce() -> T) -> T {
    std::thread::scope(|scope| {
        let (_running, finished) = channel::<()>();
        scope.spawn(move || {
            while finished.try_recv() == Err(TryRecvError::Empty) {
                change();
                std::thread::sleep(std::time::Duration::from_micros(200));
            }
        });
        work()
    })
}

fn growing_file_restores_as_stored(mut setup: Setup) {
    let path = setup.write("log", noise(1, 8 << 20));
    fs::hard_link(&path, path.with_extension("link")).unwrap();
    let mut log = fs::File::options().append(true).open(&path).unwrap();
    let id = while_changing(|| log.write_all(b"append\n").unwrap(), || setup.snapshot());
    let restored = fs::read(setup.restore_fresh(&id).join("log")).unwrap();
    assert!(restored.len() >= 8 << 20 && fs::read(path).unwrap().starts_with(&restored));
    assert!(restored == fs::read(setup.cli_restore(&id).join("log")).unwrap());
}

fn vanishing_files_do_not_affect_others(mut setup: Setup) {
    let source = setup.fixture.source();
    let stable = tree(&source);
    let mut count = 0;
    let churn = || {
        count += 1;
        fs::write(source.join(format!("tmp{count}")), "").unwrap();
        let _ = fs::remove_file(source.join(format!("tmp{}", count - 20)));
    };
    // kopia treats a file that vanishes between `lstat` and `open` as unreadable.
    let options = BackupOptions {
        ignore_file_errors: setup.kopia.is_some(),
        ..BackupOptions::default()
    };
    let id = while_changing(churn, || setup.back_up(options)).unwrap().id;
    let mut restored = tree(&setup.restore_fresh(&id));
    assert_eq!(restored, tree(&setup.cli_restore(&id)));
    restored.retain(|path, _| !path.to_string_lossy().starts_with("tmp"));
    assert_eq!(restored, stable);
}

fn single_file_snapshot_restores_into_target(setup: Setup) {
    let id = setup.cli_snapshot(&[setup.write("dump.tar", "dump").to_str().unwrap()]);
    assert_eq!(
        fs::read(setup.restore_fresh(&id).join("dump.tar")).unwrap(),
        b"dump"
    );
    setup.assert_deletion_is_rejected(&id);
}

fn corrupt_blob_loses_only_its_file(mut setup: Setup) {
    for n in 0..40 {
        setup.write(format!("sub/notes on {n:02}"), noise(n, 100_000));
    }
    let id = setup.snapshot();
    let pack = setup.largest_pack();
    let mut bytes = fs::read(&pack).unwrap();
    bytes[350_000] ^= 0xff;
    fs::write(pack, bytes).unwrap();

    let error = setup.restore(&id, |_| {}).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Damaged, "{error}");
    fs::remove_dir_all(setup.target()).unwrap();
    let restored = setup
        .restore(&id, |o| (o.ignore_errors, o.sparse) = (true, true))
        .unwrap();
    assert_eq!((restored.files, restored.skipped.len()), (41, 1));
    let lost = &restored.skipped[0].path;
    assert!(error.to_string().contains(lost.to_str().unwrap()), "{error}");
    let mut expected = tree(&setup.fixture.source());
    expected.remove(lost).unwrap();
    assert!(tree(&setup.target()) == expected);

    fs::write(setup.target().join(lost), "intact").unwrap();
    setup.restore(&id, |o| o.ignore_errors = true).unwrap();
    setup
        .restore(&id, |o| (o.ignore_errors, o.delete_extra) = (true, true))
        .unwrap_err();
    assert_eq!(fs::read(setup.target().join(lost)).unwrap(), b"intact");
}

fn missing_pack_is_damage(mut setup: Setup) {
    setup.snapshot();
    setup.write("large", noise(1, 200_000));
    let id = setup.snapshot();
    fs::remove_file(setup.largest_pack()).unwrap();
    let error = setup.restore(&id, |_| {}).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Damaged, "{error}");
    let restored = setup.restore(&id, |o| o.ignore_errors = true).unwrap();
    assert_eq!(
        (restored.files, restored.skipped[0].path.to_str()),
        (2, Some("large"))
    );
}

fn skip_existing_restores_modes_of_new_files(mut setup: Setup) {
    fs::set_permissions(setup.write("key", "secret"), fs::Permissions::from_mode(0o600)).unwrap();
    let id = setup.snapshot();
    setup.restore(&id, |o| o.existing = Existing::Keep).unwrap();
    assert_eq!(tree(&setup.target()), tree(&setup.fixture.source()));
}

#[test]
#[ignore = "needs restic"]
fn restic_relative_and_absolute_snapshots_restore_identically() {
    let setup = Setup::restic();
    let source = setup.fixture.source();
    // The recorded path also exists inside the volume, like `/data/data`.
    setup.write(source.strip_prefix("/").unwrap().join("inner"), "inner");
    for path in [".", source.to_str().unwrap()] {
        let id = setup.cli_snapshot(&[path]);
        assert_eq!(tree(&setup.restore_fresh(&id)), tree(&source), "{path}");
        setup.restore(&id, |o| o.delete_extra = true).unwrap();
        assert_eq!(tree(&setup.target()), tree(&source), "{path}");
    }
}

#[test]
#[ignore = "needs restic"]
fn restic_volume_containing_only_its_own_path_is_never_deleted() {
    let setup = Setup::restic();
    let source = setup.fixture.source();
    fs::remove_dir_all(&source).unwrap();
    setup.write(source.strip_prefix("/").unwrap().join("inner"), "inner");
    let volsync = setup.cli_snapshot(&["--host=volsync", "."]);
    assert_eq!(tree(&setup.restore_fresh(&volsync)), tree(&source));
    setup.assert_deletion_is_rejected(&setup.cli_snapshot(&["."]));
}

#[test]
#[ignore = "needs restic"]
fn restic_stdin_and_multi_path_snapshots_restore_as_stored() {
    let setup = Setup::restic();
    for (arguments, file, size) in [
        (
            &["--stdin", "--stdin-filename=/shop-db.sql"][..],
            "shop-db.sql",
            1000,
        ),
        (&["a", "sub"], "sub/b", 500),
        (&["sub"], "sub/b", 500),
    ] {
        let id = setup.cli_snapshot(arguments);
        assert_eq!(fs::read(setup.restore_fresh(&id).join(file)).unwrap().len(), size);
        setup.assert_deletion_is_rejected(&id);
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_stdin_snapshot_restores_as_one_file() {
    let setup = Setup::kopia();
    let id = setup.cli_snapshot(&["/dump", "--stdin-file=db.sql"]);
    assert!(setup.restore_fresh(&id).join("db.sql").is_file());
    setup.assert_deletion_is_rejected(&id);
}

fn names_are_preserved(mut setup: Setup) {
    let source = setup.fixture.source();
    let names = [&b"caf\xe9.txt"[..], b"caf\xe8.txt"];
    for name in names {
        setup.write(OsStr::from_bytes(name), name);
    }
    std::os::unix::fs::symlink(OsStr::from_bytes(names[0]), source.join("link")).unwrap();
    // kopia would take these for a reference to any object in the repository, and for ignore rules.
    setup.write("cafe.kopia-entry", "not a reference");
    setup.write("cafe", "");
    std::os::unix::fs::symlink("/proc/self/environ", source.join(".kopiaignore")).unwrap();
    let expected = tree(&source);
    let id = setup.back_up(BackupOptions::default()).unwrap().id;
    assert_eq!(tree(&setup.restore_fresh(&id)), expected);
}

fn braces_in_ignore_rules_are_ordinary_characters(mut setup: Setup) {
    setup.write("x.bak", "kept");
    setup.write(".kopiaignore", "*.{bak,old}\n*.tmp\n");
    let expected = tree(&setup.fixture.source());
    setup.write("x.{bak,old}", "ignored");
    let options = BackupOptions {
        ignore: Some(vec!["*.{bak,old}".to_owned()]),
        ..BackupOptions::default()
    };
    let id = setup.back_up(options.clone()).unwrap().id;
    assert_eq!(tree(&setup.restore_fresh(&id)), expected);
    if setup.kopia.is_some() {
        setup.write(OsStr::from_bytes(b"caf\xe9.bak"), "kept");
        let mut expected = tree(&setup.fixture.source());
        expected.remove(Path::new("x.{bak,old}"));
        setup.write(OsStr::from_bytes(b"caf\xe9.tmp"), "ignored");
        let id = setup.back_up(options).unwrap().id;
        assert_eq!(tree(&setup.restore_fresh(&id)), expected);
    }
}

fn force_hash_detects_change_with_same_size_and_mtime(mut setup: Setup) {
    let modified = setup
        .write("file", "AAAA")
        .metadata()
        .unwrap()
        .modified()
        .unwrap();
    setup.snapshot();
    fs::File::open(setup.write("file", "BBBB"))
        .unwrap()
        .set_modified(modified)
        .unwrap();
    // Restic also compares the ctime.
    let by_default = if setup.kopia.is_some() {
        ("AAAA", 3)
    } else {
        ("BBBB", 2)
    };
    for (force_hash_percent, expected) in [(None, by_default), (Some(100), ("BBBB", 0))] {
        let taken = setup
            .back_up(BackupOptions {
                force_hash_percent,
                ..BackupOptions::default()
            })
            .unwrap();
        let contents = fs::read_to_string(setup.restore_fresh(&taken.id).join("file")).unwrap();
        assert_eq!(
            (contents.as_str(), taken.sizes.unwrap().files_unchanged),
            expected
        );
    }
}

fn default_omissions_are_reported(mut setup: Setup) {
    let source = setup.fixture.source();
    setup.write(
        "cache/CACHEDIR.TAG",
        "Signature: 8a477f597d28d172789f06886806bc55",
    );
    setup.write(".kopiaignore", "hidden");
    setup.write(".gitignore", "a");
    setup.write("hidden", "");
    setup.write("x.log", "");
    setup.write("large", noise(1, 20_000));
    assert!(
        Command::new("mkfifo")
            .arg(source.join("pipe"))
            .status()
            .unwrap()
            .success()
    );
    let has_xattrs = xattr::set(source.join("a"), "user.colour", b"green").is_ok();
    let is_kopia = setup.kopia.is_some();
    if is_kopia {
        setup.cli(&[
            "policy",
            "set",
            "--global",
            "--add-ignore=*.log",
            "--max-file-size=10000",
        ]);
    }
    let mut taken = setup.back_up(BackupOptions::default()).unwrap();
    let omitted = taken
        .tags
        .remove(holdfast_engine::TAG_OMITTED)
        .unwrap_or_default();
    let target = setup.restore_fresh(&taken.id);
    for (file, example) in [("hidden", ".kopiaignore"), ("x.log", "*.log"), ("large", "large")] {
        assert_eq!(target.join(file).exists(), !is_kopia, "{file}");
        assert_eq!(
            omitted.contains(&format!("such as {example})")),
            is_kopia,
            "{omitted}"
        );
    }
    for kept in ["a", "pipe", "cache/CACHEDIR.TAG"] {
        assert!(target.join(kept).exists(), "{kept}");
    }
    assert_eq!(
        xattr::get(target.join("a"), "user.colour")
            .ok()
            .flatten()
            .is_some(),
        has_xattrs
    );
}

fn selection_changes_only_selected_paths(mut setup: Setup) {
    let source = setup.fixture.source();
    let target = setup.target();
    setup.write("private/file", "file");
    for directory in ["private", "sub"] {
        fs::set_permissions(source.join(directory), fs::Permissions::from_mode(0o750)).unwrap();
    }
    std::os::unix::fs::symlink("a", source.join("link")).unwrap();
    let mut expected = tree(&source);
    setup.write("private/unselected", "");
    let id = setup.snapshot();
    fs::create_dir(&target).unwrap();
    for name in ["a", "extra"] {
        fs::write(target.join(name), "live").unwrap();
    }
    expected.extend(tree(&target));
    fs::create_dir(target.join("sub")).unwrap();
    for name in ["sub/b", "sub/extra"] {
        fs::write(target.join(name), "live").unwrap();
    }
    let paths = ["/sub/", "sub/b", "private/file", "link"]
        .map(str::to_owned)
        .into();
    let restored = setup
        .restore(&id, |o| (o.paths, o.delete_extra) = (paths, true))
        .unwrap();
    assert_eq!(tree(&target), expected);
    assert_eq!((restored.files, restored.mismatches), (2, Vec::new()));
}

fn ordinary_space_selects_a_name_with_a_no_break_space(mut setup: Setup) {
    let stored = "at 9.41\u{202f}AM.png";
    setup.write(stored, "picture");
    let id = setup.snapshot();
    let paths = vec!["at 9.41 AM.png".to_owned()];
    setup.restore(&id, |o| o.paths = paths).unwrap();
    assert_eq!(fs::read(setup.target().join(stored)).unwrap(), b"picture");
}

fn invalid_selection_writes_nothing(mut setup: Setup) {
    let target = setup.target();
    std::os::unix::fs::symlink("sub", setup.fixture.source().join("link")).unwrap();
    setup.write("existing", "old");
    let id = setup.snapshot();
    fs::create_dir(&target).unwrap();
    fs::write(target.join("existing"), "live").unwrap();
    std::os::unix::fs::symlink(".", target.join("sub")).unwrap();
    let before = tree(&target);
    for (path, why) in [
        ("missing", "not in the backup"),
        ("*.txt", "not in the backup"),
        ("link/b", "through a symlink"),
        ("sub/b", "symlink in the target"),
        ("../a", "`..`"),
        ("existing", "exists in the target"),
    ] {
        let paths = vec!["a".to_owned(), path.to_owned()];
        let error = setup
            .restore(&id, |o| (o.paths, o.existing) = (paths, Existing::Reject))
            .unwrap_err();
        let message = error.to_string();
        assert!(message.contains(why), "{error}");
        assert_eq!(message.contains("symlink"), why.contains("symlink"), "{error}");
        assert_eq!(message.contains("wildcards"), path.contains('*'), "{error}");
        assert_eq!(tree(&target), before);
    }
}
