//! Restores real SQLite databases into volumes that have other versions of them or of their logs.

use super::Application;
use crate::restores::{restore_item, result};
use crate::support::{Fixture, Run, on_both_engines};
use holdfast_protocol::outcome::TakenSnapshot;
use holdfast_protocol::restore::{Existing, RestoreItem, RestoreResult};
use holdfast_protocol::work::{EngineKind, Operation};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

on_both_engines! {
    |engine| &Fixture::with(engine);
    path_of_only_a_log_is_refused: "needs sqlite", "needs kopia, sqlite";
    path_of_a_database_that_is_open_is_refused: "needs sqlite", "needs kopia, sqlite";
    log_without_its_database_is_not_written_beside_another_database: "needs sqlite", "slow, needs kopia, sqlite";
    files_that_only_have_the_names_of_logs_are_ordinary: "needs sqlite", "slow, needs kopia, sqlite";
    text_file_that_ends_in_wal_is_ordinary: "needs sqlite", "needs kopia, sqlite";
    ignore_errors_skips_a_database_together_with_its_log: "needs sqlite", "slow, needs kopia, sqlite";
}

const DATABASE: &str = "app.db";
const WAL: &str = "app.db-wal";
const DIRECTORY: &str = "sub";
const PATH: &str = "sub/app.db";

/// The files of a directory.
type Files = BTreeMap<OsString, Vec<u8>>;

fn read(directory: &Path) -> Files {
    let entries = fs::read_dir(directory).unwrap().map(Result::unwrap);
    entries
        .filter(|entry| entry.path().is_file())
        .map(|entry| (entry.file_name(), fs::read(entry.path()).unwrap()))
        .collect()
}

/// Makes these the only files in the fixture's directory `root`, inside [`DIRECTORY`].
fn write(fixture: &Fixture, root: &str, files: &Files) {
    let _ = fs::remove_dir_all(fixture.path(root));
    let directory = fixture.path(root).join(DIRECTORY);
    fs::create_dir_all(&directory).unwrap();
    for (name, contents) in files {
        fs::write(directory.join(name), contents).unwrap();

        // With this format, a restore recognizes a version by its time, which a real volume has kept.
        if fixture.is_read_through_kopia {
            let seconds = contents.iter().copied().map(u64::from).sum();
            let file = fs::File::open(directory.join(name)).unwrap();
            file.set_modified(UNIX_EPOCH + Duration::from_secs(seconds))
                .unwrap();
        }
    }
}

fn volume(fixture: &Fixture) -> Files {
    read(&fixture.path("target").join(DIRECTORY))
}

fn only(files: &Files, suffixes: &[&str]) -> Files {
    let mut files = files.clone();
    files.retain(|name, _| {
        suffixes
            .iter()
            .any(|suffix| name.to_str().unwrap().ends_with(suffix))
    });
    files
}

/// The result of SQLite's own check of a copy of the `files`, and a summary of their commits.
fn inspect(fixture: &Fixture, files: &Files) -> String {
    write(fixture, "inspected", files);
    let mut application = Application::open(&fixture.path("inspected").join(PATH));
    application.run("PRAGMA integrity_check(1); SELECT count(*), sum(k) FROM t;")
}

/// The files of one database at several times.
struct Versions {
    /// After a clean stop, without a log.
    stopped: Files,
    /// With 10 rows in the database and 50 in the log.
    running: Files,
    /// With the same database file, and more rows in the log.
    longer_log: Files,
    /// After a checkpoint, with a new log.
    newer_log: Files,
    /// After another clean stop.
    newer_stopped: Files,
    /// With a rollback journal, in the middle of a transaction that has written to the database.
    hot_journal: Files,
}

impl Versions {
    fn create(fixture: &Fixture) -> Self {
        let directory = fixture.path("application");
        fs::create_dir(&directory).unwrap();
        let open = |sql: &str| {
            let mut application = Application::open(&directory.join(DATABASE));
            application.run(&format!("PRAGMA synchronous=OFF; {sql}"));
            application
        };
        let insert = |rows| {
            format!("INSERT INTO t SELECT random() % 1000, randomblob(3000) FROM generate_series(1, {rows});")
        };
        let after = |application: &mut Application, sql: &str| {
            assert!(!application.run(sql).contains("rror"), "{sql}");
            read(&directory)
        };

        open(&format!(
            "PRAGMA journal_mode=WAL; CREATE TABLE t(k, v); CREATE INDEX i ON t(k); {}",
            insert(10)
        ))
        .close();
        let stopped = read(&directory);

        let mut application = open("");
        let running = after(&mut application, &insert(50));
        let longer_log = after(&mut application, &insert(5));
        let newer_log = after(
            &mut application,
            &format!("{} PRAGMA wal_checkpoint; {}", insert(40), insert(3)),
        );
        application.close();
        let newer_stopped = read(&directory);

        let mut application = open("PRAGMA journal_mode=DELETE; PRAGMA cache_size=5;");
        let hot_journal = after(
            &mut application,
            "BEGIN; UPDATE t SET k = k + 1, v = randomblob(3000);",
        );

        assert!(running[&OsString::from(DATABASE)] == longer_log[&OsString::from(DATABASE)]);
        Self {
            stopped,
            running,
            longer_log,
            newer_log,
            newer_stopped,
            hot_journal,
        }
    }
}

fn back_up(fixture: &Fixture, uid: &str, files: &Files) -> TakenSnapshot {
    write(fixture, "source", files);
    let items = vec![fixture.item(uid)];
    super::taken(&fixture.run(Operation::Backup { items }))
}

fn item(fixture: &Fixture, backup: &TakenSnapshot, existing: Existing, paths: &[&str]) -> RestoreItem {
    RestoreItem {
        paths: paths.iter().map(ToString::to_string).collect(),
        ..restore_item(fixture, backup, existing)
    }
}

fn run(fixture: &Fixture, item: &RestoreItem) -> Run {
    fixture.run(Operation::Restore { item: item.clone() })
}

#[track_caller]
fn assert_succeeds(fixture: &Fixture, item: &RestoreItem) {
    let run = run(fixture, item);
    assert_eq!(run.class(), None, "{}", run.message);
}

/// Asserts that the restore changes nothing, and that its message has the `text`.
#[track_caller]
fn assert_refused(fixture: &Fixture, item: &RestoreItem, text: &str) {
    let before = volume(fixture);
    let run = run(fixture, item);
    assert!(
        matches!(result(&run), RestoreResult::Rejected { .. }),
        "{}",
        run.message
    );
    assert!(run.cause().contains(text), "{}", run.cause());
    assert!(volume(fixture) == before);
}

fn path_of_only_a_log_is_refused(fixture: &Fixture) {
    let versions = Versions::create(fixture);
    for (files, log) in [
        (&versions.running, "sub/app.db-wal"),
        (&versions.hot_journal, "sub/app.db-journal"),
    ] {
        let backup = back_up(fixture, log, files);
        write(fixture, "target", &versions.newer_stopped);

        assert_refused(
            fixture,
            &item(fixture, &backup, Existing::Replace, &[log]),
            "Select \"sub/app.db\"",
        );
        assert_succeeds(fixture, &item(fixture, &backup, Existing::Replace, &[log, PATH]));
    }
}

fn path_of_a_database_that_is_open_is_refused(fixture: &Fixture) {
    let versions = Versions::create(fixture);
    let mut files = versions.running.clone();
    files.insert("photo".into(), vec![1]);
    let backup = back_up(fixture, "uid", &files);

    write(fixture, "target", &versions.newer_stopped);
    let mut application = Application::open(&fixture.path("target").join(PATH));
    assert_eq!(application.run("SELECT count(*) FROM t;"), "108");
    let restore = |existing, path| item(fixture, &backup, existing, &[path]);

    assert_refused(fixture, &restore(Existing::Replace, PATH), "Stop the application");
    assert_refused(fixture, &restore(Existing::Replace, DIRECTORY), "/sub/app.db");
    assert_succeeds(fixture, &restore(Existing::Replace, "sub/photo"));
    assert_succeeds(fixture, &restore(Existing::Keep, DIRECTORY));
    assert_eq!(application.run("PRAGMA integrity_check;"), "ok");

    drop(application);
    assert_succeeds(fixture, &restore(Existing::Replace, PATH));
}

/// A policy has excluded the database, but not its log.
fn log_without_its_database_is_not_written_beside_another_database(fixture: &Fixture) {
    let versions = Versions::create(fixture);
    let backup = back_up(fixture, "uid", &only(&versions.running, &[WAL]));
    write(fixture, "target", &versions.newer_stopped);

    let mut overwrite = item(fixture, &backup, Existing::Replace, &[]);
    assert_refused(fixture, &overwrite, "/sub/app.db-wal");
    assert_succeeds(fixture, &item(fixture, &backup, Existing::Keep, &[]));
    assert!(volume(fixture) == versions.newer_stopped);

    overwrite.options.delete_extra = true;
    assert_succeeds(fixture, &overwrite);
}

fn files_that_only_have_the_names_of_logs_are_ordinary(fixture: &Fixture) {
    let files = |names: &[&str], text: &str| -> Files {
        names.iter().map(|name| (name.into(), text.into())).collect()
    };
    let backup = back_up(
        fixture,
        "uid",
        &files(&["travel", "travel-journal", "work"], "the text in the backup"),
    );
    write(
        fixture,
        "target",
        &files(&["travel", "travel-journal", "work", "work-journal"], "new"),
    );
    fs::create_dir(fixture.path("target/sub/work-wal")).unwrap();

    let mut restore = item(fixture, &backup, Existing::Replace, &["sub/travel", "sub/work"]);
    restore.options.delete_extra = true;
    assert_succeeds(fixture, &restore);
    assert!(only(&volume(fixture), &["-journal"]) == files(&["travel-journal", "work-journal"], "new"));
    assert!(fixture.path("target/sub/work-wal").exists());

    assert_succeeds(
        fixture,
        &item(fixture, &backup, Existing::Replace, &["sub/travel-journal"]),
    );
    assert_succeeds(fixture, &item(fixture, &backup, Existing::Replace, &[]));
}

fn text_file_that_ends_in_wal_is_ordinary(fixture: &Fixture) {
    let files = |names: &[&str], text: &str| -> Files {
        names.iter().map(|name| (name.into(), text.into())).collect()
    };
    let mut stored = files(
        &["notes", "notes-wal", "solo", "encrypted"],
        "the text in the backup",
    );
    let wal = Versions::create(fixture).running[&OsString::from(WAL)].clone();
    stored.insert("encrypted-wal".into(), wal);
    let backup = back_up(fixture, "uid", &stored);
    write(
        fixture,
        "target",
        &files(&["notes", "notes-wal", "solo", "solo-wal"], "new"),
    );

    assert_succeeds(
        fixture,
        &item(
            fixture,
            &backup,
            Existing::Replace,
            &["sub/notes-wal", "sub/solo"],
        ),
    );
    let mut expected = files(&["notes-wal", "solo"], "the text in the backup");
    expected.extend(files(&["notes", "solo-wal"], "new"));
    assert!(volume(fixture) == expected);

    let log = item(fixture, &backup, Existing::Replace, &["sub/encrypted-wal"]);
    assert_refused(fixture, &log, "is the log of a database");
}

fn ignore_errors_skips_a_database_together_with_its_log(fixture: &Fixture) {
    let versions = Versions::create(fixture);
    let packs = || {
        let all = crate::privileged::walk(&fixture.path("repository"));
        all.into_iter()
            .filter(|path| path.is_file() && path.metadata().unwrap().len() > 25_000)
    };

    // The first backup gives the database's contents a pack of their own.
    back_up(fixture, "database", &versions.stopped);
    let database_packs: Vec<_> = packs().collect();
    let backup = back_up(fixture, "both", &versions.running);
    let log_packs: Vec<_> = packs().filter(|pack| !database_packs.contains(pack)).collect();

    let mut restore = item(fixture, &backup, Existing::Replace, &[PATH]);
    restore.options.ignore_errors = true;
    for lost in [database_packs, log_packs] {
        let [pack] = &lost[..] else { panic!("{lost:?}") };
        fs::rename(pack, fixture.path("hidden")).unwrap();
        write(fixture, "target", &versions.newer_log);

        let run = run(fixture, &restore);
        assert!(run.cause().contains("skipped 2 files"), "{}", run.message);
        assert!(volume(fixture) == versions.newer_log);
        fs::rename(fixture.path("hidden"), pack).unwrap();
    }
}

mod properties {
    use super::*;

    on_both_engines! {
        |engine| &Fixture::with(engine);
        restored_database_has_exactly_the_commits_of_the_backup: "needs sqlite", "needs kopia, sqlite";
        restored_database_has_exactly_the_commits_of_the_backup_in_every_case: "slow, needs sqlite", "slow, needs kopia, sqlite";
    }

    /// Larger than the database of [`Versions::running`], and smaller than its log.
    const INTERRUPTING_FILE_BYTES: u64 = 100_000;

    fn restored_database_has_exactly_the_commits_of_the_backup(fixture: &Fixture) {
        // No list of values has a multiple of this length, so the sample has every value.
        check_cases(fixture, 11);
    }

    fn restored_database_has_exactly_the_commits_of_the_backup_in_every_case(fixture: &Fixture) {
        check_cases(fixture, 1);
    }

    #[test]
    #[ignore = "slow, needs kopia, sqlite"]
    fn restored_database_has_exactly_the_commits_of_the_backup_through_kopia() {
        check_cases(&Fixture::through_kopia(), 11);
    }

    struct Case<'a> {
        description: String,
        backup: &'a Files,
        volume: &'a Files,
        item: RestoreItem,
        is_interrupted: bool,
    }

    /// Checks every `stride`-th combination of a backup, a volume, a selection, a way of merging and an interruption.
    fn check_cases(fixture: &Fixture, stride: usize) {
        let versions = Versions::create(fixture);
        let backups = [
            ("running", &versions.running),
            ("stopped", &versions.stopped),
            ("hot journal", &versions.hot_journal),
        ];
        let volumes = [
            ("newer log", versions.newer_log.clone()),
            ("no log", versions.newer_stopped.clone()),
            ("longer log", versions.longer_log.clone()),
            ("hot journal", versions.hot_journal.clone()),
            ("only the older database", versions.stopped.clone()),
            ("only the older log", only(&versions.running, &[WAL])),
            ("only a newer log", only(&versions.newer_log, &[WAL])),
            ("only an empty log", Files::from([(WAL.into(), Vec::new())])),
            ("nothing", Files::new()),
        ];
        let merges = [
            (Existing::Reject, false),
            (Existing::Keep, false),
            (Existing::Replace, false),
            (Existing::Replace, true),
        ];

        let mut cases = Vec::new();
        for (backup_name, backup) in backups {
            let taken = back_up(fixture, backup_name, backup);
            for (volume_name, volume) in &volumes {
                for paths in [&[PATH][..], &[DIRECTORY], &[]] {
                    for (existing, delete_extra) in merges {
                        let mut item = item(fixture, &taken, existing, paths);
                        item.options.delete_extra = delete_extra;
                        item.options.parallel = Some(1);
                        item.exclusive = paths.is_empty();

                        cases.extend([false, true].map(|is_interrupted| Case {
                            description: format!(
                                "backup: {backup_name}; volume: {volume_name}; {paths:?}, {existing:?}, \
                                 delete extra: {delete_extra}, interrupted: {is_interrupted}"
                            ),
                            backup,
                            volume,
                            item: item.clone(),
                            is_interrupted,
                        }));
                    }
                }
            }
        }

        let interrupted = cases
            .iter()
            .step_by(stride)
            .filter(|case| case.check(fixture))
            .count();
        assert!(interrupted > 0, "no restore was interrupted while it wrote");
    }

    impl Case<'_> {
        /// Returns whether the restore was interrupted after it had changed the volume.
        fn check(&self, fixture: &Fixture) -> bool {
            let description = &self.description;
            write(fixture, "target", self.volume);
            let is_interrupted = self.is_interrupted && self.interrupt(fixture);

            let run = run(fixture, &self.item);
            if matches!(result(&run), RestoreResult::Rejected { .. }) {
                assert!(volume(fixture) == *self.volume, "{description}");
                self.follow_remedy(fixture, run.cause());
            } else if self.item.options.existing != Existing::Reject || !is_interrupted {
                assert_eq!(run.class(), None, "{description}: {}", run.message);
                self.assert_restored_or_skipped(fixture);
            } else if run.class().is_none() {
                self.assert_restored(fixture);
            }
            is_interrupted
        }

        /// The kernel kills the mover when it writes a large file. Returns whether the mover has changed the volume by then.
        fn interrupt(&self, fixture: &Fixture) -> bool {
            let mover = fixture.command(&fixture.spec(Operation::Restore {
                item: self.item.clone(),
            }));
            let mut limited = Command::new("prlimit");
            limited
                .args([&format!("--fsize={INTERRUPTING_FILE_BYTES}"), "--core=0"])
                .arg(mover.get_program())
                .envs(mover.get_envs().map(|(key, value)| (key, value.unwrap())));

            let run = fixture.finish(limited);
            if run.code.is_some() {
                write(fixture, "target", self.volume);
            }
            run.code.is_none() && volume(fixture) != *self.volume
        }

        fn follow_remedy(&self, fixture: &Fixture, refusal: &str) {
            let description = &self.description;
            assert!(!self.item.options.delete_extra, "{description}: {refusal}");
            if self.item.options.existing == Existing::Reject && !refusal.contains("--delete-extra") {
                return;
            }

            let mut logs = self
                .volume
                .iter()
                .filter(|(name, log)| !name.to_str().unwrap().ends_with("db") && !log.is_empty());
            let names_log = logs.any(|(name, _)| refusal.contains(name.to_str().unwrap()));
            assert!(
                names_log && refusal.contains("--delete-extra"),
                "{description}: {refusal}"
            );

            let mut remedy = self.item.clone();
            remedy.paths = vec![PATH.to_owned()];
            remedy.exclusive = false;
            remedy.options.existing = Existing::Replace;
            remedy.options.delete_extra = true;
            assert_succeeds(fixture, &remedy);
            self.assert_restored(fixture);
        }

        fn assert_restored_or_skipped(&self, fixture: &Fixture) {
            // A database that equals the backup's, and has no log of its own, gets the backup's log.
            let database = only(self.volume, &[DATABASE]);
            let is_part_of_backup = database == *self.volume && database == only(self.backup, &[DATABASE]);
            if self.item.options.existing != Existing::Keep || database.is_empty() || is_part_of_backup {
                return self.assert_restored(fixture);
            }

            let with_logs = |files: &Files| only(files, &[DATABASE, WAL, "-journal"]);
            assert!(
                with_logs(&volume(fixture)) == with_logs(self.volume),
                "{}",
                self.description
            );
        }

        fn assert_restored(&self, fixture: &Fixture) {
            let expected = inspect(fixture, self.backup);
            assert!(expected.starts_with("ok\n"), "{expected}");
            assert_eq!(
                inspect(fixture, &volume(fixture)),
                expected,
                "{}",
                self.description
            );
        }
    }
}
