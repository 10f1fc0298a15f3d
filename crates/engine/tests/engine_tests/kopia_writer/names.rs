//! Backs up names that kopia cannot keep. Holdfast restores the real names, and kopia alone restores every file.

use super::setup::{Found, Route, Setup, Tree, describe, make_pipe};
use sha2::{Digest as _, Sha256};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Two words of five letters in Windows-1251.
const CYRILLIC: [&[u8]; 2] = [b"\xee\xf2\xf7\xe5\xf2", b"\xf1\xec\xe5\xf2\xe0"];
const REPLACEMENT: &[u8] = "\u{fffd}".as_bytes();

fn path(directory: &str, name: &[u8]) -> PathBuf {
    Path::new(directory).join(OsStr::from_bytes(name))
}

/// Writes files that differ only in their names and contents.
fn write(setup: &Setup, paths: impl IntoIterator<Item = PathBuf>) {
    for path in paths {
        setup.write(&path, Sha256::digest(path.as_os_str().as_bytes()));
        let file = File::open(setup.volume().join(path)).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }
}

/// What kopia stores of a tree, without the names.
fn contents(tree: Tree) -> Vec<Found> {
    let mut all: Vec<_> = tree
        .into_values()
        .filter(|found| *found != Found::Special)
        .collect();
    all.sort();
    all
}

/// Returns what kopia alone restores.
fn assert_round_trip(setup: &Setup) -> Tree {
    let backup = setup.back_up();
    let expected = describe(&setup.volume());

    assert_eq!(describe(setup.restore(&backup).path()), expected);
    let by_kopia = setup.restored_by_kopia(&backup.id);
    assert_eq!(contents(by_kopia.clone()), contents(expected));
    by_kopia
}

fn no_name_fails_a_backup(route: Route) {
    let setup = Setup::in_directory(route, "");
    let hash = const_hex::encode(Sha256::digest(b"\xfe"));
    let substitute = format!("\u{fffd}~holdfast-{}", &hash[..32]);
    let longest_placeholder = format!("{}.kopia-entry", "x".repeat(243));
    let directories: [(&str, &[&[u8]]); 8] = [
        ("windows-1251", &CYRILLIC),
        (
            "placeholder",
            &[
                b"x",
                b"x.kopia-entry",
                b"x.kopia-entry.kopia-entry",
                b".kopia-entry",
            ],
        ),
        (
            "other placeholders",
            &[b"\xff", b"\xff.kopia-entry", longest_placeholder.as_bytes()],
        ),
        ("d.kopia-entry", &[b"file", b"\xff"]),
        ("longest", &[&[0xff; 255], &[0xfe; 255], &[0xfd; 86], &[0xfc; 85]]),
        ("substitute", &[b"\xfe", b"\xff", substitute.as_bytes()]),
        ("lone substitute", &[b"\xfe", substitute.as_bytes()]),
        ("replacement", &[b"\x80", REPLACEMENT, b"\xff"]),
    ];
    for (directory, names) in directories {
        write(&setup, names.iter().map(|name| path(directory, name)));
    }
    for outer in CYRILLIC {
        write(
            &setup,
            CYRILLIC.map(|inner| path("nested", &[outer, b"/", inner].concat())),
        );
    }

    let by_kopia = assert_round_trip(&setup);
    for kept in [
        "placeholder/x",
        "replacement/\u{fffd}",
        &format!("substitute/{substitute}"),
    ] {
        assert!(by_kopia.contains_key(Path::new(kept)), "{kept}: {by_kopia:?}");
    }
    // The next backup takes the files from its parent.
    assert_eq!(assert_round_trip(&setup), by_kopia);
}

#[test]
#[ignore = "needs kopia"]
fn no_name_fails_a_direct_backup() {
    no_name_fails_a_backup(Route::Direct);
}

#[test]
#[ignore = "slow, needs kopia"]
fn no_name_fails_a_backup_through_the_server() {
    no_name_fails_a_backup(Route::Gzip);
}

#[test]
#[ignore = "needs kopia"]
fn pipe_and_file_with_colliding_names_both_restore() {
    let setup = Setup::in_directory(Route::Direct, "");
    let names: [&[u8]; 3] = [b"\x80", REPLACEMENT, b"\xff"];
    for (number, file) in names.into_iter().enumerate() {
        let others: Vec<_> = names.into_iter().filter(|name| *name != file).collect();
        for (kind, pipes) in [&others[..1], &others[1..], &others].into_iter().enumerate() {
            let directory = format!("{number}-{kind}");
            write(&setup, [path(&directory, file)]);
            for pipe in pipes {
                make_pipe(&setup.volume().join(path(&directory, pipe)));
            }
        }
    }
    write(&setup, [path("placeholder", b"x")]);
    make_pipe(&setup.volume().join("placeholder/x.kopia-entry"));

    assert_round_trip(&setup);
}

#[test]
#[ignore = "needs kopia"]
fn file_never_gets_the_contents_of_an_earlier_one_with_a_colliding_name() {
    let setup = Setup::in_directory(Route::Direct, "");
    let steps: [&[&[u8]]; 4] = [&[b"\xfe"], &[b"\xff"], &[REPLACEMENT], &[b"\xfe", b"\xff"]];
    for names in steps {
        write(&setup, names.iter().map(|name| path("directory", name)));
        assert_round_trip(&setup);
        fs::remove_dir_all(setup.volume().join("directory")).unwrap();
    }
}
