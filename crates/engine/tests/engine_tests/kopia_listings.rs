//! Tests the unusual listings that kopia writes from real volumes.

use crate::cli::{KopiaCli, binary};
use crate::fidelity::{Setup, noise};
use holdfast_engine::{Attribute, DataToRead, SnapshotInfo};
use serde_json::{Value, json};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

/// Takes a snapshot that lists `journal` twice, as kopia does if XFS returns the name again after the file was re-created.
/// A placeholder gives the same listing without a race.
fn snapshot_with_repeated_name(setup: &Setup) -> SnapshotInfo {
    setup.write("journal", "old");
    let old = stored_entry(setup, &take(setup), "journal");

    setup.write("placeholder.kopia-entry", old.to_string());
    setup.write("journal", "newer");
    take(setup)
}

/// Backs up with the CLI, which accepts placeholders.
fn take(setup: &Setup) -> SnapshotInfo {
    let id = setup.cli_snapshot(&[setup.fixture.source().to_str().unwrap()]);
    let listing = setup.repository.list().unwrap();
    listing.find(&id.as_str().into()).unwrap().clone()
}

fn stored_entry(setup: &Setup, snapshot: &SnapshotInfo, name: &str) -> Value {
    let root = snapshot.root.as_deref().unwrap();
    let listing = KopiaCli::at(&binary(), &setup.fixture.repository()).ok(&["show", root]);
    let listing: Value = serde_json::from_str(&listing).unwrap();
    let mut entries = listing["entries"].as_array().unwrap().iter();
    entries.find(|entry| entry["name"] == name).unwrap().clone()
}

#[test]
#[ignore = "slow, needs kopia"]
fn forged_size_or_type_does_not_change_a_measurement() {
    let setup = Setup::kopia();
    // Larger than the largest chunk.
    setup.write("large", noise(1, 9 << 20));
    setup.write("small", noise(2, 100_000));
    setup.write("directory/file", noise(3, 100_000));
    let honest = take(&setup);
    fs::remove_dir_all(setup.fixture.source()).unwrap();

    let forgeries = [
        ("large", "size", json!(1), 9 << 20),
        ("small", "size", json!(1), 100_000),
        ("small", "type", json!("d"), 100_000),
        ("small", "type", json!("unknown"), 100_000),
        ("directory", "type", json!("f"), 100_000),
    ]
    .map(|(name, field, value, bytes)| {
        let mut entry = stored_entry(&setup, &honest, name);
        entry[field] = value;
        setup.write("placeholder.kopia-entry", entry.to_string());
        (take(&setup), entry, bytes)
    });

    let groups: Vec<_> = forgeries.iter().map(|(forged, ..)| vec![forged]).collect();
    let sizes = setup.repository.measure(&groups, Duration::from_secs(600));
    for (forged, entry, bytes) in &forgeries {
        let measured = sizes.get(&forged.id).copied().unwrap_or_default();
        assert!(measured.abs_diff(*bytes) < 5_000, "{entry}: {sizes:?}");
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn file_with_contents_but_no_size_is_not_restored_as_empty() {
    let setup = Setup::kopia();
    setup.write("empty", "");
    let path = setup.write("file", "contents");
    let honest = take(&setup);

    let mut entry = stored_entry(&setup, &honest, "file");
    entry["size"] = json!(0);
    fs::remove_file(path).unwrap();
    setup.write("placeholder.kopia-entry", entry.to_string());
    let forged = take(&setup);

    setup
        .repository
        .check_data(&honest, &[], DataToRead::All)
        .unwrap();
    setup.restore_fresh(&honest.id);
    let error = setup.restore(&forged.id, |_| {}).unwrap_err();
    assert!(error.why().contains("its size"), "{error}");
    assert_eq!(fs::read(setup.target().join("file")).unwrap(), b"contents");
}

#[test]
#[ignore = "slow, needs kopia"]
fn newest_entry_of_a_repeated_name_is_restored_browsed_and_rolled_back() {
    let setup = Setup::kopia();
    let snapshot = snapshot_with_repeated_name(&setup);

    let journal = setup.restore_fresh(&snapshot.id).join("journal");
    assert_eq!(fs::read(&journal).unwrap(), b"newer");

    fs::write(&journal, "old").unwrap();
    let restored = setup
        .restore(&snapshot.id, |options| options.delete_extra = true)
        .unwrap();
    assert_eq!(fs::read(&journal).unwrap(), b"newer");
    assert_eq!(restored.mismatches[0].attribute, Attribute::OlderEntry);

    let reader = setup.repository.reader().unwrap();
    let mut browsed = Vec::new();
    reader
        .directories(&[&reader.root(&snapshot)], &mut |_, entries| {
            let named: Vec<_> = entries.iter().filter(|entry| entry.name == "journal").collect();
            reader.contents(&named, &mut browsed)
        })
        .unwrap();
    assert_eq!(browsed, b"newer");
}

#[test]
#[ignore = "needs kopia"]
fn single_file_that_reported_no_size_is_restored_with_its_contents() {
    let setup = Setup::kopia();
    let id = setup.cli_snapshot(&["/proc/version"]);

    let restored = fs::read(setup.restore_fresh(&id).join("version")).unwrap();
    assert_eq!(restored, fs::read("/proc/version").unwrap());

    let snapshot = setup.repository.list().unwrap().snapshots.remove(0);
    setup
        .repository
        .check_data(&snapshot, &[], DataToRead::All)
        .unwrap();
}

#[test]
#[ignore = "slow, needs kopia, root"]
fn volume_whose_only_file_looks_like_a_stream_is_rolled_back() {
    let mut setup = Setup::kopia();
    fs::remove_dir_all(setup.fixture.source()).unwrap();
    for path in [setup.write("only", "data"), setup.fixture.source()] {
        fs::set_permissions(path, Permissions::from_mode(0o777)).unwrap();
    }
    let id = setup.snapshot();
    let extra = setup.restore_fresh(&id).join("extra");
    fs::write(&extra, "").unwrap();

    setup.restore(&id, |options| options.delete_extra = true).unwrap();
    assert!(!extra.exists());
}
