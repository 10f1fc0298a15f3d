//! Tests the unusual listings that kopia writes from real volumes.

use crate::cli::{KopiaCli, binary};
use crate::fidelity::Setup;
use crate::repository_ext::RepositoryExt as _;
use holdfast_devcluster::loop_volume::{FileSystem, LoopVolume};
use holdfast_engine::{Attribute, SnapshotInfo, TAG_OMITTED};
use holdfast_protocol::metadata::{BackupMetadata, BackupUser, VolumeRead};
use jiff::Timestamp;
use serde_json::Value;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

/// Takes a snapshot that lists `journal` twice, as kopia does if XFS returns the name again after the file was re-created.
/// A placeholder gives the same listing without a race.
fn snapshot_with_repeated_name(setup: &Setup) -> SnapshotInfo {
    let source = setup.fixture.source();
    let take = || {
        let id = setup.cli_snapshot(&[source.to_str().unwrap()]);
        setup
            .repository
            .list()
            .unwrap()
            .find(&id.as_str().into())
            .unwrap()
            .clone()
    };

    setup.write("journal", "old");
    let root = take().root.unwrap();
    let listing = KopiaCli::at(&binary(), &setup.fixture.repository()).ok(&["show", &root]);
    let listing: Value = serde_json::from_str(&listing).unwrap();
    let entries = listing["entries"].as_array().unwrap();
    let old = entries.iter().find(|entry| entry["name"] == "journal").unwrap();

    setup.write("placeholder.kopia-entry", old.to_string());
    setup.write("journal", "newer");
    take()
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

#[test]
#[ignore = "slow, needs kopia, btrfs"]
fn only_a_live_backup_of_btrfs_reports_that_it_can_miss_replaced_files() {
    let mut setup = Setup::kopia();
    let image = setup.target().with_file_name("image");
    let volume = LoopVolume::format(&image, FileSystem::Btrfs, FileSystem::SMALL_MIB).unwrap();
    fs::create_dir(volume.path().join("busy")).unwrap();
    for number in 0..400 {
        fs::write(volume.path().join(format!("busy/{number}")), "").unwrap();
    }

    let mut omitted_from = |read| {
        let mut metadata = BackupMetadata::new("data", BackupUser::default());
        metadata.read = Some(read);
        let mut request = setup.fixture.request("uid");
        request.read_from = volume.path().to_owned();
        request.tags.extend([metadata.tag()]);

        let mut omitted = None;
        setup
            .repository
            .back_up(&[request], &mut |_, taken| {
                omitted = taken.tags.get(TAG_OMITTED).cloned()
            })
            .unwrap();
        omitted
    };

    let live = omitted_from(VolumeRead::Live).unwrap();
    for expected in ["replaced", "such as busy", "CSI snapshot or Restic"] {
        assert!(live.contains(expected), "{live}");
    }
    assert_eq!(omitted_from(VolumeRead::CopiedAfter(Timestamp::now())), None);
}
