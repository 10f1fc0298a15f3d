//! Tests that a backup has the files that were moved, written or replaced during its walk.

use super::detection::{PAGE, create, write_page};
use super::walk::{self, assert_has_volume, back_up, halves, read_first, restore_good};
use super::wrapped;
use crate::bucket::Bucket;
use crate::support::{on_both_engines, random_bytes, under_load};
use holdfast_protocol::work::EngineKind;
use rustix::fs::{XattrFlags, removexattr, setxattr};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, symlink};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

on_both_engines! {
    |engine| &Bucket::new(engine);
    photos_that_move_to_another_directory_are_stored: "slow", "needs kopia";
    changed_entries_of_every_kind_are_stored, "slow, needs kopia";
    renamed_directory_is_stored_once: "slow", "slow, needs kopia";
    directory_that_moves_away_and_back_is_stored: "slow", "slow, needs kopia";
    idle_database_that_moves_away_and_back_is_stored: "slow", "slow, needs kopia";
    directory_that_moves_away_and_back_while_it_is_read_is_stored: "slow", "slow, needs kopia";
    photos_that_move_beside_an_idle_database_are_stored: "slow", "slow, needs kopia";
    old_file_that_is_overwritten_is_read_again: "slow", "slow, needs kopia";
    excluded_files_that_appear_stay_excluded: "slow", "slow, needs kopia";
    uploads_logs_and_temporary_files_get_no_doubt: "slow", "slow, needs kopia";
    logs_that_keep_growing_are_stored_with_their_ends: "slow", "slow, needs kopia";
    pointer_finds_its_files_beside_a_directory_that_never_rests: "slow", "slow, needs kopia";
    constant_moves_lose_no_file_and_cause_no_doubt: "slow", "slow, needs kopia";
    constant_moves_below_an_idle_database_lose_no_file: "slow", "slow, needs kopia";
    changes_are_stored_with_few_file_descriptors: "slow", "slow, needs kopia";
    volume_that_is_emptied_after_the_walk_is_not_stored_empty: "slow", "slow, needs kopia";
}

/// Writes a file of random bytes, and creates its directories.
fn add(path: impl AsRef<Path>) {
    fs::create_dir_all(path.as_ref().parent().unwrap()).unwrap();
    fs::write(path, random_bytes(300)).unwrap();
}

fn photos_that_move_to_another_directory_are_stored(bucket: &Bucket) {
    let [album, inbox] = halves(bucket, "source");
    let photos: Vec<_> = (0..40).map(|number| format!("{number}.jpg")).collect();
    photos.iter().for_each(|photo| add(inbox.join(photo)));

    let run = back_up(bucket, || {
        for photo in &photos {
            fs::rename(inbox.join(photo), album.join(photo)).unwrap();
        }
    });
    assert_has_volume(bucket, &run);
}

fn photos_that_move_beside_an_idle_database_are_stored(bucket: &Bucket) {
    fs::write(bucket.fixture.path("source/CURRENT"), "MANIFEST-000004\n").unwrap();
    add(bucket.fixture.path("source/MANIFEST-000004"));
    photos_that_move_to_another_directory_are_stored(bucket);
}

fn renamed_directory_is_stored_once(bucket: &Bucket) {
    let [read, unread] = halves(bucket, "source");
    add(read.join("seen-twice/deep/file"));
    add(unread.join("never-seen/deep/file"));

    let run = back_up(bucket, || {
        fs::rename(read.join("seen-twice"), unread.join("first")).unwrap();
        fs::rename(unread.join("never-seen"), read.join("second")).unwrap();
    });
    assert_has_volume(bucket, &run);
}

/// The entries below the directory keep all their times, so only the engine knows that it lacks them.
fn directory_that_moves_away_and_back_is_stored(bucket: &Bucket) {
    move_away_and_back(bucket, |home| {
        for name in ["file", "deep/file", "deep/deeper/file"] {
            add(home.join(name));
        }
        symlink("file", home.join("deep/link")).unwrap();
    });
}

fn idle_database_that_moves_away_and_back_is_stored(bucket: &Bucket) {
    move_away_and_back(bucket, |home| {
        for name in ["app.db", "app.db-wal"] {
            fs::write(home.join(name), random_bytes(PAGE as usize)).unwrap();
        }
    });
}

/// Moves a directory out of the volume before the walk lists its parent, and back afterwards.
fn move_away_and_back(bucket: &Bucket, fill: impl FnOnce(&Path)) {
    let [before, parent, after] = walk::directories(&bucket.fixture.path("source"));
    let home = parent.join("directory");
    fs::create_dir(&home).unwrap();
    fill(&home);
    assert_survives_absence(bucket, &home, [&before, &after]);
}

fn directory_that_moves_away_and_back_while_it_is_read_is_stored(bucket: &Bucket) {
    let [home, after] = walk::directories(&bucket.fixture.path("source"));
    fs::create_dir(home.join("deep")).unwrap();
    assert_survives_absence(bucket, &home, [&home.join("deep"), &after]);
}

/// Moves `home` out of the volume while the walk reads the first of the `obstacles`, and back while it reads the second.
fn assert_survives_absence(bucket: &Bucket, home: &Path, obstacles: [&Path; 2]) {
    let [first_uploads, _] = obstacles.map(|directory| walk::add_obstacle(bucket, directory));
    let away = bucket.fixture.path("away");

    let mut uploads = 0;
    let run = bucket.pause_every_upload(walk::command(bucket, walk::item(bucket)), |_| {
        if uploads == 0 {
            fs::rename(home, &away).unwrap();
        } else if uploads == first_uploads {
            fs::rename(&away, home).unwrap();
        }
        uploads += 1;
    });
    assert!(home.exists(), "{uploads} uploads");
    assert_has_volume(bucket, &run);
}

/// No directory gets a new time.
fn old_file_that_is_overwritten_is_read_again(bucket: &Bucket) {
    let [read, _] = read_first(bucket);
    let files = [("small", 100), ("large", 1_100_000), ("same-time", 100)].map(|(name, bytes)| {
        let path = walk::name(bucket, &read.join(name));
        File::options()
            .write(true)
            .open(create(bucket, &path, bytes))
            .unwrap()
    });
    let modified = files[2].metadata().unwrap().modified().unwrap();

    let run = back_up(bucket, || {
        for file in &files {
            file.write_all_at(b"new", 50).unwrap();
        }
        files[2].set_modified(modified).unwrap();
    });
    assert_has_volume(bucket, &run);
}

fn changed_entries_of_every_kind_are_stored(bucket: &Bucket) {
    let [read, _] = read_first(bucket);
    let path = |name: &str| read.join(name);
    let latin_1 = |name: &[u8]| read.join(OsStr::from_bytes(name));
    let label = |path: &Path| setxattr(path, "user.label", b"value", XattrFlags::empty()).unwrap();

    let files = "deleted deleted-tree/deep/file to-directory to-link to-file/file truncated linked unlinked \
        labelled unlabelled private kept/file";
    files.split(' ').for_each(|name| add(path(name)));
    for name in ["retargeted", "link-to-directory"] {
        symlink("old", path(name)).unwrap();
    }
    fs::hard_link(path("unlinked"), path("unlinked-too")).unwrap();
    for name in [b"caf\xe9-deleted", b"caf\xe9-written", b"caf\xe9-resting"] {
        add(latin_1(name));
    }
    label(&path("unlabelled"));
    label(&path("kept/file"));

    let run = back_up(bucket, || {
        for name in "deleted to-directory to-link retargeted link-to-directory unlinked-too".split(' ') {
            fs::remove_file(path(name)).unwrap();
        }
        for name in ["deleted-tree", "to-file"] {
            fs::remove_dir_all(path(name)).unwrap();
        }
        for name in "new new-tree/deep/file to-directory/file to-file link-to-directory/file".split(' ') {
            add(path(name));
        }
        fs::create_dir(path("empty")).unwrap();
        fs::write(path("truncated"), "").unwrap();

        for name in ["new-link", "to-link", "retargeted"] {
            symlink(OsStr::from_bytes(b"caf\xe9"), path(name)).unwrap();
        }
        fs::hard_link(path("linked"), path("new-tree/linked")).unwrap();
        fs::hard_link(path("new"), path("kept/new")).unwrap();

        for name in ["labelled", "new", "new-tree", "kept"] {
            label(&path(name));
        }
        removexattr(path("unlabelled"), "user.label").unwrap();
        for name in ["private", "kept"] {
            fs::set_permissions(path(name), Permissions::from_mode(0o700)).unwrap();
        }

        fs::remove_file(latin_1(b"caf\xe9-deleted")).unwrap();
        add(latin_1(b"caf\xe9-written"));
        add(latin_1(b"caf\xe8-resting"));
        add(latin_1(b"new-\xff/\xfe"));
    });
    assert_has_volume(bucket, &run);
}

fn excluded_files_that_appear_stay_excluded(bucket: &Bucket) {
    let [read, _] = read_first(bucket);
    let path = |name: &str| read.join(name);
    for name in ["finished.tmp", "discarded", "old/file", "written.tmp"] {
        add(path(name));
    }
    let mut item = walk::item(bucket);
    item.options.ignore = Some(vec!["*.tmp".to_owned(), "cache/".to_owned()]);

    let run = bucket.pause_backup(walk::command(bucket, item), || {
        for name in "new.tmp written.tmp new/file new/deep.tmp new/cache/file".split(' ') {
            add(path(name));
        }
        for (from, to) in [
            ("finished.tmp", "finished"),
            ("discarded", "discarded.tmp"),
            ("old", "cache"),
        ] {
            fs::rename(path(from), path(to)).unwrap();
        }
    });

    restore_good(bucket, &run, &read);
    for name in ["new.tmp", "written.tmp", "new/deep.tmp", "discarded.tmp"] {
        fs::remove_file(path(name)).unwrap();
    }
    for name in ["cache", "new/cache"] {
        fs::remove_dir_all(path(name)).unwrap();
    }
    bucket.fixture.assert_restored("");
}

fn uploads_logs_and_temporary_files_get_no_doubt(bucket: &Bucket) {
    let root = bucket.fixture.path("source");
    let save = |version: &str| {
        for (name, text) in [
            ("CURRENT", "releases/"),
            ("MANIFEST", "README\nsetup.py\n"),
            ("MANIFEST-000001", "parcel "),
            ("sub/CURRENT", "MANIFEST-of-"),
            ("cache.manifest", "CACHE MANIFEST\n# "),
            ("upload.manifest", "file photo.jpg size "),
        ] {
            fs::write(root.join(name), format!("{text}{version}\n")).unwrap();
        }
        fs::write(root.join("temp-1.rdb"), random_bytes(PAGE as usize)).unwrap();
        fs::rename(root.join("temp-1.rdb"), root.join("dump.rdb")).unwrap();
    };
    save("1");
    let growing = ["access.log", "upload.part"].map(|name| create(bucket, name, 2 * PAGE));
    let temporary = create(bucket, "session.tmp", PAGE);

    // A paused application gets a doubt for whatever counts as a changed database.
    let item = super::paused_item(&bucket.fixture, "uid");
    let run = bucket.pause_backup(super::backup_command(bucket, item), || {
        save("22");
        growing.iter().for_each(|path| write_page(path, 2));
        fs::rename(&temporary, root.join("photo.jpg")).unwrap();
    });
    assert_has_volume(bucket, &run);
}

/// A backup copies a small file, and keeps a large one open.
fn logs_that_keep_growing_are_stored_with_their_ends(bucket: &Bucket) {
    let [read, _] = read_first(bucket);
    let logs = [("small.log", 100), ("large.log", 1_100_000)].map(|(name, bytes)| {
        fs::write(read.join(name), random_bytes(bytes)).unwrap();
        read.join(name)
    });
    let append = || {
        for log in &logs {
            let mut file = File::options().append(true).open(log).unwrap();
            file.write_all(&random_bytes(7)).unwrap();
        }
        sleep(Duration::from_millis(1));
    };

    let mut sizes = [0; 2];
    let run = under_load(append, || {
        back_up(bucket, || {
            append();
            sizes = logs.each_ref().map(|log| log.metadata().unwrap().len());
        })
    });

    let restored = restore_good(bucket, &run, &read);
    for (log, size) in logs.iter().zip(sizes) {
        let stored = fs::read(restored.join(log.file_name().unwrap())).unwrap();
        assert!(stored.len() as u64 >= size, "{log:?}: {}", stored.len());
        assert!(fs::read(log).unwrap().starts_with(&stored), "{log:?}");
    }
}

/// Git and Lucene write immutable files, replace a pointer, and delete the files that it named before.
fn pointer_finds_its_files_beside_a_directory_that_never_rests(bucket: &Bucket) {
    let [references, segments] = halves(bucket, "source/index");
    let (pointer, temporary) = (references.join("pointer"), references.join("pointer.new"));
    let commit = || {
        let old = fs::read_to_string(&pointer).map_or(0, |text| text.parse().unwrap());
        let new = (old + 1_u32).to_string();
        for part in ["a", "b", "c"] {
            fs::write(segments.join(format!("{new}.{part}")), &new).unwrap();
        }
        fs::write(&temporary, new).unwrap();
        fs::rename(&temporary, &pointer).unwrap();
        for part in ["a", "b", "c"].iter().filter(|_| old > 0) {
            fs::remove_file(segments.join(format!("{old}.{part}"))).unwrap();
        }
    };
    commit();

    let (is_committing, mut number) = (AtomicBool::new(false), 0);
    let load = || {
        number += 1;
        add(bucket.fixture.path(&format!("source/sessions/{number}")));
        let _ = fs::remove_file(bucket.fixture.path(&format!("source/sessions/{}", number - 20)));
        if number % 300 == 0 && is_committing.load(Ordering::SeqCst) {
            commit();
        }
        sleep(Duration::from_micros(500));
    };
    let run = under_load(load, || {
        back_up(bucket, || {
            commit();
            is_committing.store(true, Ordering::SeqCst);
        })
    });

    let version = fs::read_to_string(restore_good(bucket, &run, &pointer)).unwrap();
    let restored = bucket.fixture.path("target").join(walk::name(bucket, &segments));
    for part in ["a", "b", "c"] {
        let stored = fs::read_to_string(restored.join(format!("{version}.{part}")));
        assert_eq!(stored.ok().as_ref(), Some(&version), "{part}");
    }
}

fn constant_moves_lose_no_file_and_cause_no_doubt(bucket: &Bucket) {
    const FILES: usize = 100;
    let directories = halves(bucket, "source");
    let path = |number: usize| directories[(number / FILES + 1) % 2].join((number % FILES).to_string());
    for number in 0..FILES {
        fs::write(path(number), number.to_string()).unwrap();
    }

    // The first moves are those that the walk misses.
    let (is_moving, mut next) = (AtomicBool::new(false), FILES);
    let move_file = |number| fs::rename(path(number), path(number + FILES)).unwrap();
    let load = || {
        if is_moving.load(Ordering::SeqCst) {
            move_file(next);
            next += 1;
        }
        sleep(Duration::from_millis(1));
    };
    let run = under_load(load, || {
        back_up(bucket, || {
            (0..FILES).for_each(move_file);
            is_moving.store(true, Ordering::SeqCst);
        })
    });

    let target = restore_good(bucket, &run, &bucket.fixture.path("source"));
    let restored = directories.map(|directory| target.join(walk::name(bucket, &directory)));
    let files = restored.iter().flat_map(|path| path.read_dir().unwrap());
    let stored: BTreeSet<_> = files
        .map(|file| fs::read_to_string(file.unwrap().path()).unwrap())
        .collect();
    assert_eq!(stored, (0..FILES).map(|number| number.to_string()).collect());
}

/// A directory that never rests keeps the passes over the database from being quiet.
fn constant_moves_below_an_idle_database_lose_no_file(bucket: &Bucket) {
    let root = bucket.fixture.path("source");
    fs::write(root.join("CURRENT"), "MANIFEST-000004\n").unwrap();
    add(root.join("MANIFEST-000004"));
    add(root.join("tmp/file"));
    let load = || add(root.join("tmp/file"));
    under_load(load, || constant_moves_lose_no_file_and_cause_no_doubt(bucket));
}

fn changes_are_stored_with_few_file_descriptors(bucket: &Bucket) {
    let [read, _] = read_first(bucket);
    let name = |number: usize| walk::name(bucket, &read.join(format!("table-{number}")));
    let tables: Vec<_> = (0..40).map(|n| create(bucket, &name(n), PAGE)).collect();

    let command = walk::command(bucket, walk::item(bucket));
    let run = bucket.pause_backup(wrapped(&["prlimit", "--nofile=100"], &command), || {
        (0..300).for_each(|number| add(read.join(format!("{}/{number}", number % 150))));
        tables.iter().for_each(|table| write_page(table, 0));
    });
    assert_has_volume(bucket, &run);
}

/// An unmounted volume leaves an empty directory.
fn volume_that_is_emptied_after_the_walk_is_not_stored_empty(bucket: &Bucket) {
    let [read, ballast] = read_first(bucket);
    for name in ["a", "sub"] {
        fs::rename(bucket.fixture.path("source").join(name), read.join(name)).unwrap();
    }
    let away = |directory: &Path| bucket.fixture.path(&walk::name(bucket, directory));

    let run = back_up(bucket, || {
        for directory in [&read, &ballast] {
            fs::rename(directory, away(directory)).unwrap();
        }
    });

    for directory in [&read, &ballast] {
        fs::rename(away(directory), directory).unwrap();
    }
    restore_good(bucket, &run, &read);
    bucket.fixture.assert_restored("");
}
