//! Tests that only the ignore file in the volume's root excludes files, and that a rollback can always bring them back.

use super::{backup, dry_run, replace_volume, roll_back, succeeded, take};
use crate::kopia::{connect, kopia};
use crate::support::Fixture;
use holdfast_protocol::outcome::TakenSnapshot;
use holdfast_protocol::work::{EngineKind, Operation};
use std::fs;

const CACHE_TAG: &str = "Signature: 8a477f597d28d172789f06886806bc55";

fn write(fixture: &Fixture, files: &[(&str, &str)]) {
    for (name, text) in files {
        let path = fixture.path("source").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
}

/// Those of `names` that kopia lists in the backup.
fn stored<'a>(fixture: &Fixture, backup: &TakenSnapshot, names: &[&'a str]) -> Vec<&'a str> {
    let id = &backup.snapshot_id;
    let listed = kopia(fixture, &["ls", "--recursive", id]);
    let is_listed = |name: &&str| listed.lines().any(|line| line.ends_with(&format!("{id}/{name}")));
    names.iter().copied().filter(is_listed).collect()
}

#[test]
#[ignore = "needs kopia"]
fn uploaded_ignore_file_and_cache_tag_exclude_nothing() {
    let fixture = Fixture::with(EngineKind::Kopia);
    write(
        &fixture,
        &[
            ("users/bob/.kopiaignore", "*\n["),
            ("users/bob/thesis", ""),
            (".venv/CACHEDIR.TAG", CACHE_TAG),
            (".venv/python", ""),
        ],
    );
    let taken = take(&fixture, backup(&fixture, "first"));

    connect(&fixture);
    let names = ["users/bob/thesis", ".venv/python"];
    assert_eq!(stored(&fixture, &taken, &names), names);
    assert_eq!(taken.omitted, None);
    assert_eq!(
        taken.unapplied_ignore_files.as_deref(),
        Some("users/bob/.kopiaignore")
    );
}

#[test]
#[ignore = "needs kopia"]
fn root_ignore_file_applies_in_order_until_it_is_changed() {
    let fixture = Fixture::with(EngineKind::Kopia);
    let names = [
        "x.log",
        "keep.log",
        "sub/keep.log",
        "old/keep.log",
        "top",
        "sub/top",
    ];
    write(&fixture, &names.map(|name| (name, "")));
    write(
        &fixture,
        &[(".kopiaignore", "*.log\r\n!keep.log\r\n/old/keep.log\r\n/top\r\n")],
    );

    let first = take(&fixture, backup(&fixture, "first"));
    connect(&fixture);
    assert_eq!(
        stored(&fixture, &first, &names),
        ["keep.log", "sub/keep.log", "sub/top"]
    );
    assert_eq!(
        first.omitted.as_deref(),
        Some("matches of ignore files (1, such as .kopiaignore)")
    );
    assert_eq!(first.unapplied_ignore_files, None);

    write(&fixture, &[(".kopiaignore", &"*.log\n".repeat(1001))]);
    let second = take(&fixture, backup(&fixture, "second"));
    assert_eq!(stored(&fixture, &second, &names), names);
    assert_eq!(second.unapplied_ignore_files.as_deref(), Some(".kopiaignore"));
}

#[test]
#[ignore = "needs kopia"]
fn undo_returns_the_files_that_the_restored_backup_left_out() {
    let fixture = Fixture::with(EngineKind::Kopia);
    let files = [
        (".kopiaignore", "/scratch"),
        ("scratch/notes", "1"),
        ("bob/.kopiaignore", "thesis"),
        ("bob/thesis", "2"),
        (".venv/CACHEDIR.TAG", CACHE_TAG),
        (".venv/python", "3"),
    ];
    write(&fixture, &files);
    let read = || {
        ["scratch/notes", "bob/thesis", ".venv/python"]
            .map(|name| fs::read_to_string(fixture.path("source").join(name)).unwrap_or_default())
    };

    // Earlier versions left out these files by default.
    let mut older = backup(&fixture, "older");
    if let Operation::Backup { items } = &mut older {
        items[0].options.ignore = Some(vec!["/bob/thesis".to_owned()]);
        items[0].options.ignore_cache_dirs = Some(true);
    }
    let chosen = take(&fixture, older);

    succeeded(fixture.run(dry_run(&fixture, &chosen)));
    let safety = roll_back(&fixture, &chosen);
    assert_eq!(read(), [""; 3]);
    assert_eq!(safety.omitted, None);

    let item = replace_volume(&fixture, &safety);
    succeeded(fixture.run(Operation::Restore { item }));
    assert_eq!(read(), ["1", "2", "3"]);
}
