//! Tests that the downloads and processes of a rollback follow the changed contents.

use super::{
    backup, dry_run, edit_in_place, excluding, replace_volume, restore, roll_back, safety_backup,
    set_default_acl, succeeded, take,
};
use crate::bucket::Bucket;
use crate::support::{Fixture, on_both_engines, random_bytes};
use holdfast_core::restore::system_directory_rules;
use holdfast_protocol::metadata::{BackupMetadata, VolumeRead};
use holdfast_protocol::outcome::TakenSnapshot;
use holdfast_protocol::work::{EngineKind, Operation};
use jiff::Timestamp;
use rustix::fs::{XattrFlags, getxattr, setxattr};
use std::collections::HashSet;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::time::UNIX_EPOCH;

on_both_engines! {
    |engine| engine;
    changed_metadata_causes_no_download: "needs root", "needs kopia, root";
}

/// Restic's largest chunk.
const MAX_CHUNK_BYTES: usize = 8 << 20;

/// Rolls back, and returns the bytes that the restore Job downloads.
fn download_of_rollback(bucket: &mut Bucket, chosen: &TakenSnapshot) -> usize {
    let safety = bucket
        .run(safety_backup(&bucket.fixture, chosen))
        .taken()
        .remove(0);
    let downloaded = bucket.count_downloaded_bytes();
    bucket.run(restore(&bucket.fixture, chosen, &safety));
    downloaded()
}

fn changed_metadata_causes_no_download(engine: EngineKind) {
    const FILE_BYTES: usize = 500_000;
    let mut bucket = Bucket::new(engine);
    let source = bucket.fixture.path("source");
    let files = ["fs-group", "read-only", "touched", "unchanged"].map(|name| source.join(name));
    let [fs_group, read_only, touched, _] = &files;
    for path in &files {
        fs::write(path, random_bytes(FILE_BYTES)).unwrap();
    }
    fs::hard_link(fs_group, source.join("second-name")).unwrap();
    let metadata = || {
        let found = files.each_ref().map(|path| path.metadata().unwrap());
        found.map(|file| {
            [
                file.mode().into(),
                file.gid().into(),
                file.nlink(),
                file.mtime().unsigned_abs(),
            ]
        })
    };
    let original = metadata();
    let chosen = bucket.run(backup(&bucket.fixture, "first")).taken().remove(0);

    edit_in_place(&source.join("a"), b'x').unwrap();
    chown(fs_group, None, Some(2000)).unwrap();
    fs::set_permissions(fs_group, Permissions::from_mode(0o664)).unwrap();
    fs::set_permissions(read_only, Permissions::from_mode(0o444)).unwrap();
    File::open(touched).unwrap().set_modified(UNIX_EPOCH).unwrap();

    let bytes = download_of_rollback(&mut bucket, &chosen);
    assert!(bytes < FILE_BYTES, "{bytes}");
    assert_eq!(metadata(), original);
    assert_eq!(fs::read(source.join("a")).unwrap()[0], b'a');
}

#[test]
#[ignore = "needs kopia"]
fn kopia_downloads_no_unchanged_file_with_hard_links_or_attributes() {
    const FILE_BYTES: usize = 500_000;
    let mut bucket = Bucket::through_kopia();
    let source = bucket.fixture.path("source");
    let files = ["linked", "tagged", "sub/inherits", "second-name"].map(|name| source.join(name));
    let [linked, tagged, inherits, second_name] = &files;
    for path in [linked, tagged, inherits] {
        fs::write(path, random_bytes(FILE_BYTES)).unwrap();
    }
    fs::copy(linked, second_name).unwrap();
    fs::set_permissions(second_name, Permissions::from_mode(0o400)).unwrap();

    let contents = || files.each_ref().map(|path| fs::read(path).unwrap());
    let modes = || files.each_ref().map(|path| path.metadata().unwrap().mode());
    let original_contents = contents();
    let original_modes = modes();
    let chosen = bucket.run(backup(&bucket.fixture, "first")).taken().remove(0);

    // A deduplication tool links equal files, whatever their modes.
    fs::remove_file(second_name).unwrap();
    fs::hard_link(linked, second_name).unwrap();
    setxattr(tagged, "user.DOSATTRIB", b"x", XattrFlags::empty()).unwrap();
    set_default_acl(&source.join("sub"));

    let bytes = download_of_rollback(&mut bucket, &chosen);
    assert!(bytes < FILE_BYTES, "{bytes}");
    assert!(contents() == original_contents);
    assert_eq!(modes(), original_modes);
    assert!(getxattr(tagged, "user.DOSATTRIB", &mut [0_u8; 100][..]).is_err());
    assert!(getxattr(inherits, "system.posix_acl_access", &mut [0_u8; 100][..]).is_err());
}

/// Tags a backup with whether it reads the live volume or a copy, as the operator does.
fn reading(read: VolumeRead, mut backup: Operation) -> Operation {
    if let Operation::Backup { items } = &mut backup {
        let mut metadata = BackupMetadata::from_tags(&items[0].tags).unwrap();
        metadata.read = Some(read);
        items[0].tags.extend([metadata.tag()]);
    }
    backup
}

/// The kopia commands of the three Jobs that roll back a file of this size, which is `depth` directories below the root.
fn kopia_commands_of_rollback(depth: usize, bytes: usize) -> Vec<String> {
    let bucket = Bucket::new(EngineKind::Kopia);
    let fixture = &bucket.fixture;
    let directory = format!("source{}", "/level".repeat(depth));
    fixture.directory(&directory, 0o755);
    let file = fixture.path(&directory).join("changed");
    let original = random_bytes(bytes);
    fs::write(&file, &original).unwrap();

    let with_defaults = |read, backup| excluding(system_directory_rules(), reading(read, backup));
    let first = with_defaults(
        VolumeRead::CopiedAfter(Timestamp::now()),
        backup(fixture, "first"),
    );
    let chosen = bucket.run(first).taken().remove(0);
    fs::write(&file, random_bytes(bytes)).unwrap();

    let log = fixture.path("calls");
    fs::write(&log, "").unwrap();
    let kopia = crate::kopia::program(fixture, &format!("echo \"$*\" >> '{}'", log.display()));
    let run = |operation| {
        let mut command = bucket.command(fixture.spec(operation));
        command.env("KOPIA_BIN", &kopia);
        succeeded(fixture.finish(command))
    };
    run(dry_run(fixture, &chosen));
    let safety = run(with_defaults(VolumeRead::Live, safety_backup(fixture, &chosen)));
    run(restore(fixture, &chosen, &safety.taken()[0]));

    assert!(fs::read(&file).unwrap() == original);
    fs::read_to_string(log)
        .unwrap()
        .lines()
        .map(str::to_owned)
        .collect()
}

#[test]
#[ignore = "needs kopia"]
fn rollback_starts_no_kopia_process() {
    assert_eq!(kopia_commands_of_rollback(0, 1_000), [""; 0]);
}

#[test]
#[ignore = "slow, needs kopia"]
fn rollback_of_a_large_file_in_a_deep_tree_starts_no_kopia_process() {
    assert_eq!(kopia_commands_of_rollback(10, 64 << 20), [""; 0]);
}

#[test]
fn restic_downloads_only_the_chunks_that_differ() {
    const DATA_BYTES: u64 = 12 << 20;
    let mut bucket = Bucket::new(EngineKind::Restic);
    let path = bucket.fixture.path("source/database");
    fs::write(&path, random_bytes(DATA_BYTES as usize)).unwrap();

    let mut check = |name: &str, change: fn(&File) -> std::io::Result<()>| {
        let original = fs::read(&path).unwrap();
        let chosen = bucket.run(backup(&bucket.fixture, name)).taken().remove(0);
        change(&File::options().write(true).open(&path).unwrap()).unwrap();

        let bytes = download_of_rollback(&mut bucket, &chosen);
        assert!(bytes < MAX_CHUNK_BYTES + (1 << 20), "{name}: {bytes}");
        assert!(fs::read(&path).unwrap() == original, "{name}");
    };
    check("appended", |file| file.write_all_at(b"changed", DATA_BYTES));
    check("overwritten", |file| file.write_all_at(b"changed", 0));
    check("truncated", |file| file.set_len(DATA_BYTES - 1));
    check("read-only", |file| {
        file.write_all_at(b"changed", 0)?;
        file.set_permissions(Permissions::from_mode(0o444))
    });

    fs::hard_link(&path, path.with_file_name("second-name")).unwrap();
    check("linked", |file| file.write_all_at(b"changed", 0));
    assert_eq!(path.metadata().unwrap().nlink(), 2);
    fs::remove_file(path.with_file_name("second-name")).unwrap();

    let file = File::options().write(true).open(&path).unwrap();
    file.set_len(2 * DATA_BYTES).unwrap();
    check("sparse", |file| {
        file.write_all_at(b"changed", 2 * DATA_BYTES - 100)
    });
    assert!(path.metadata().unwrap().blocks() * 512 < 2 * DATA_BYTES);
}

#[test]
fn restic_changes_no_file_in_a_dry_run_or_through_a_hard_link() {
    let fixture = Fixture::new();
    let chosen = take(&fixture, backup(&fixture, "first"));
    let grown = "a".repeat(2000);
    fs::write(fixture.path("source/a"), &grown).unwrap();

    let mut item = replace_volume(&fixture, &chosen);
    item.dry_run = true;
    item.exclusive = true;
    succeeded(fixture.run(Operation::Restore { item }));
    assert_eq!(fs::read_to_string(fixture.path("source/a")).unwrap(), grown);

    fs::hard_link(fixture.path("source/a"), fixture.path("grown")).unwrap();
    fs::hard_link(fixture.path("source/sub/b"), fixture.path("private")).unwrap();
    fs::set_permissions(fixture.path("private"), Permissions::from_mode(0o600)).unwrap();
    roll_back(&fixture, &chosen);
    assert_eq!(fixture.path("source/a").metadata().unwrap().len(), 1000);
    assert_eq!(fs::read_to_string(fixture.path("grown")).unwrap(), grown);
    assert_eq!(fixture.path("private").metadata().unwrap().mode() & 0o777, 0o600);
}

#[test]
#[ignore = "needs kopia"]
fn kopia_downloads_the_directories_of_both_backups_once() {
    let bucket = Bucket::new(EngineKind::Kopia);
    let fixture = &bucket.fixture;
    for number in 0..100 {
        fixture.directory(&format!("source/{number}"), 0o755);
        fs::write(fixture.path(&format!("source/{number}/{number}")), "a").unwrap();
    }
    let chosen = bucket.run(backup(fixture, "first")).taken().remove(0);
    edit_in_place(&fixture.path("source/0/0"), b'x').unwrap();
    let safety = bucket.run(safety_backup(fixture, &chosen)).taken().remove(0);

    let rollback = restore(fixture, &chosen, &safety);
    let mut requests = bucket.requests_of(|| bucket.run(rollback));

    requests.retain(|path| path.starts_with("/repository/q"));
    assert!(!requests.is_empty());
    assert_eq!(
        requests.len(),
        requests.iter().collect::<HashSet<_>>().len(),
        "{requests:?}"
    );
}
