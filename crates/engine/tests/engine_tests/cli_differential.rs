//! Backs up generated trees with Holdfast and with the engine's CLI, restores them with the other tool, and
//! compares the results with the source. `HOLDFAST_DIFFERENTIAL_CASES` sets the number of trees (default 2).

use crate::conformance::tree;
use crate::fidelity::{Setup, noise, on_both_engines, while_changing};
use holdfast_engine::BackupOptions;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// A directory whose files grow and vanish during each backup. Generated names are shorter.
const LIVE: &str = "changing files";

type Directory = BTreeMap<Vec<u8>, Entry>;

#[derive(Debug, Clone)]
enum Entry {
    File {
        hole: u64,
        length: usize,
        mode: u32,
        mtime: u32,
        hard_link: bool,
    },
    Symlink(String),
    Directory(u32, Directory),
}

fn names(utf8_only: bool) -> impl Strategy<Value = Vec<u8>> {
    let raw = prop::collection::vec(0x80..=0xff_u8, 1..4).prop_map(move |bytes| {
        if utf8_only {
            String::from_utf8_lossy(&bytes).as_bytes().to_vec()
        } else {
            bytes
        }
    });
    let text = prop_oneof![r#"[-a-cA .*?#!:%"'\\\n\t\[]{1,8}"#, r"[^/\x00]{1,6}", "x{255}"];
    prop_oneof![5 => text.prop_map(String::into_bytes), 1 => raw]
        .prop_filter("reserved", |name| name != b"." && name != b"..")
}

fn directories(utf8_only: bool) -> impl Strategy<Value = Directory> {
    let hole = prop_oneof![9 => Just(0), 1 => 0..2_000_000_u64];
    let length = prop_oneof![Just(0), 1..50_000_usize];
    let file = (
        hole,
        length,
        0..0o10000_u32,
        1..2_000_000_000_u32,
        prop::bool::weighted(0.2),
    )
        .prop_map(|(hole, length, mode, mtime, hard_link)| Entry::File {
            hole,
            length,
            mode,
            mtime,
            hard_link,
        });
    let leaf = prop_oneof![4 => file, 1 => "[a-c./ é]{1,8}".prop_map(Entry::Symlink)];
    let entry = leaf.prop_recursive(3, 20, 4, move |entry| {
        (
            0..0o2000_u32,
            prop::collection::btree_map(names(utf8_only), entry, 0..5),
        )
            .prop_map(|(mode, children)| Entry::Directory(mode, children))
    });
    prop::collection::btree_map(names(utf8_only), entry, 8..24)
}

/// Creates the entries, keeping them readable and removable without root.
fn create(root: &Path, directory: &Directory) {
    fs::create_dir(root).unwrap();
    for (index, (name, entry)) in directory.iter().enumerate() {
        let path = root.join(OsStr::from_bytes(name));
        let chmod = |mode| fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        match entry {
            Entry::File {
                hole,
                length,
                mode,
                mtime,
                hard_link,
            } => {
                let file = fs::File::create(&path).unwrap();
                file.set_len(*hole).unwrap();
                file.write_all_at(&noise(*mtime, *length), *hole).unwrap();
                file.set_modified(UNIX_EPOCH + Duration::new((*mtime).into(), mtime / 2))
                    .unwrap();
                chmod(mode | 0o400);
                if *hard_link {
                    fs::hard_link(&path, root.join(format!("hard-link-{index}"))).unwrap();
                }
            }
            Entry::Symlink(target) => symlink(target, &path).unwrap(),
            Entry::Directory(mode, children) => {
                create(&path, children);
                chmod(mode | 0o700);
            }
        }
    }
}

fn assert_same(source: &Path, restored: &Path, direction: &str) {
    let expected = tree(source);
    let actual = tree(restored);
    for path in expected.keys().chain(actual.keys()).collect::<BTreeSet<_>>() {
        if path.starts_with(LIVE) {
            continue;
        }
        let expected = expected.get(path);
        let actual = actual.get(path);
        assert_eq!(
            actual.map(|e| e.0),
            expected.map(|e| e.0),
            "{direction}: mode of {path:?}"
        );
        assert!(actual == expected, "{direction}: contents of {path:?}");
        let mtime = |root: &Path| {
            let metadata = root.join(path).symlink_metadata().unwrap();
            metadata.is_file().then(|| metadata.modified().unwrap())
        };
        assert_eq!(mtime(restored), mtime(source), "{direction}: mtime of {path:?}");
    }
}

/// Takes a snapshot while the files in [`LIVE`] change.
fn with_live_files(source: &Path, snapshot: impl FnOnce() -> String) -> String {
    let live = source.join(LIVE);
    fs::create_dir_all(&live).unwrap();
    let mut log = fs::File::create(live.join("log")).unwrap();
    log.write_all(&noise(1, 1 << 20)).unwrap();
    let mut count = 0;
    let change = || {
        count += 1;
        writeln!(log, "{count}").unwrap();
        fs::write(live.join(count.to_string()), "").unwrap();
        let _ = fs::remove_file(live.join((count - 20).to_string()));
    };
    while_changing(change, snapshot)
}

fn assert_both_restore(setup: &Setup, id: &str, writer: &str) {
    let source = setup.fixture.source();
    let ours = setup.restore_fresh(id);
    let theirs = setup.cli_restore(id);
    assert_same(&source, &ours, &format!("{writer} to Holdfast"));
    assert_same(&source, &theirs, &format!("{writer} to CLI"));
    assert_same(
        &theirs.join(LIVE),
        &ours.join(LIVE),
        &format!("live files from {writer}"),
    );
    let [written, restored] = [source, ours].map(|root| fs::read(root.join(LIVE).join("log")).unwrap());
    assert!(
        restored.len() >= 1 << 20 && written.starts_with(&restored),
        "{writer}"
    );
}

on_both_engines!("slow, needs kopia"; holdfast_and_cli_agree);

fn holdfast_and_cli_agree(setup: Setup) {
    let cases = std::env::var("HOLDFAST_DIFFERENTIAL_CASES").map_or(2, |cases| cases.parse().unwrap());
    // A case takes seconds, and the assertion already names the differing path.
    let config = Config {
        cases,
        max_shrink_iters: 0,
        failure_persistence: None,
        ..Config::default()
    };
    let strategy = directories(setup.kopia.is_some());
    let source = setup.fixture.source();
    // kopia treats a file that vanishes between `lstat` and `open` as unreadable.
    let options = BackupOptions {
        ignore_file_errors: setup.kopia.is_some(),
        ..BackupOptions::default()
    };
    if setup.kopia.is_some() {
        setup.cli(&["policy", "set", "--global", "--ignore-file-errors=true"]);
    }
    let setup = RefCell::new(setup);
    let result = TestRunner::new(config).run(&strategy, |directory| {
        let mut setup = setup.borrow_mut();
        fs::remove_dir_all(&source).unwrap();
        create(&source, &directory);
        let id = with_live_files(&source, || setup.back_up(options.clone()).unwrap().id.into());
        assert_both_restore(&setup, &id, "Holdfast");
        let id = with_live_files(&source, || setup.cli_snapshot(&[source.to_str().unwrap()]));
        assert_both_restore(&setup, &id, "CLI");
        Ok(())
    });
    result.unwrap();
}
