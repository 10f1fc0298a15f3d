//! Runs the conformance suite and Restic-specific tests.

use crate::conformance::{self, Fixture, InDirectory, PASSWORD, back_up, password};
use crate::repository_ext::RepositoryExt as _;
use holdfast_engine::restic::Restic;
use holdfast_engine::{Effort, EngineError, ErrorClass, ProgressCounter, RestoreOptions};
use holdfast_protocol::ids::SnapshotId;
use std::fs;
use std::process::Command;

conformance::suite!(Restic);

#[test]
fn missing_directory_fails_listing() {
    conformance::missing_directory_fails_listing(&Restic, &["", "snapshots"]);
}

#[test]
fn unreadable_snapshot_file_counts_as_present() {
    let fixture = Fixture::new();
    let mut repository = Restic.create(&fixture.repository(), &password()).unwrap();
    let taken = back_up(&fixture, repository.as_mut(), &["one", "two"]);
    let record = fixture.repository().join("snapshots").join(taken[0].id.as_str());
    // An I/O error may be temporary, so it has a class that the operator retries.
    fs::remove_file(&record).unwrap();
    fs::create_dir(&record).unwrap();
    let target = fixture.source().with_file_name("target");
    let error = repository
        .plan_restore(
            &taken[0],
            &target,
            &RestoreOptions::default(),
            &ProgressCounter::default(),
        )
        .err()
        .map(EngineError::from)
        .unwrap();
    assert_eq!(error.class(), ErrorClass::Unreachable, "{error}");
    fs::remove_dir(&record).unwrap();

    fs::write(record, "damaged").unwrap();
    let listing = repository.list().unwrap();
    assert!(listing.contains(&taken[0].id));
    assert_eq!(listing.unreadable, [taken[0].id.clone()]);
    assert_eq!(conformance::ids(&listing), [taken[1].id.as_str()]);
    back_up(&fixture, repository.as_mut(), &["three"]);
}

#[test]
fn verification_finds_damaged_data() {
    conformance::verification_finds_damaged_data(&Restic, |root| {
        for directory in fs::read_dir(root.join("data")).unwrap() {
            for pack in fs::read_dir(directory.unwrap().path()).unwrap() {
                let pack = pack.unwrap();
                let length = usize::try_from(pack.metadata().unwrap().len()).unwrap();
                fs::write(pack.path(), vec![0; length]).unwrap();
            }
        }
    });
}

#[test]
fn recovers_from_interrupted_creation() {
    let fixture = Fixture::new();
    let root = fixture.repository();
    Restic.create(&root, &password()).unwrap();
    // Simulates a crash before the config is renamed into place.
    fs::rename(root.join("config"), root.join("config-tmp-5f0c9e1ab37d4286")).unwrap();
    assert_eq!(
        Restic.connect(&root, &password()).err().unwrap().class(),
        ErrorClass::NotInitialized
    );
    Restic.create(&root, &password()).unwrap();
    assert_eq!(
        fs::read_dir(root.join("keys")).unwrap().count(),
        1,
        "no key of the first attempt is left"
    );
    let mut repository = Restic.connect(&root, &password()).unwrap();
    back_up(&fixture, repository.as_mut(), &["one"]);
}

#[test]
fn missing_config_blocks_creation() {
    let fixture = Fixture::new();
    let root = fixture.repository();
    let mut repository = Restic.create(&root, &password()).unwrap();
    back_up(&fixture, repository.as_mut(), &["one"]);
    fs::remove_file(root.join("config")).unwrap();
    assert_eq!(
        Restic.connect(&root, &password()).err().unwrap().class(),
        ErrorClass::Damaged
    );
    assert_eq!(
        Restic.create(&root, &password()).err().unwrap().class(),
        ErrorClass::Failed
    );
}

#[test]
#[ignore = "needs restic"]
fn restic_cli_reads_holdfast_repository() {
    let fixture = Fixture::new();
    let mut repository = Restic.create(&fixture.repository(), &password()).unwrap();
    let taken = back_up(&fixture, repository.as_mut(), &["one", "two"]);
    repository.delete(&[taken[0].id.clone()]).unwrap();
    let run = |args: &[&str]| {
        let output = Command::new("restic")
            .arg("--no-cache")
            .arg("--repo")
            .arg(fixture.repository())
            .args(args)
            .env("RESTIC_PASSWORD", PASSWORD)
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).unwrap()
    };
    run(&["check", "--read-data"]);
    let listed = run(&["snapshots", "--json"]);
    let has = |id: &str| listed.contains(&format!("\"id\":\"{id}\""));
    assert!(has(&taken[1].id) && !has(&taken[0].id), "{listed}");
    assert!(
        listed.contains("/pvc/data") && listed.contains("holdfast-snapshot=two"),
        "{listed}"
    );
    assert_eq!(run(&["dump", &taken[1].id, "/pvc/data/sub/b"]), "b".repeat(500));
    // After pruning, both implementations restore the same contents.
    repository.reclaim(Effort::Full, None).unwrap();
    run(&["check", "--read-data"]);
    let ours = fixture.repository().join("../ours");
    let theirs = fixture.repository().join("../theirs");
    repository
        .restore(
            &taken[1].id,
            &ours,
            &RestoreOptions::default(),
            &ProgressCounter::default(),
        )
        .unwrap();
    run(&["restore", &taken[1].id, "--target", theirs.to_str().unwrap()]);
    for file in ["a", "sub/b"] {
        let theirs = fs::read(theirs.join("pvc/data").join(file)).unwrap();
        assert_eq!(fs::read(ours.join(file)).unwrap(), theirs, "{file}");
    }
}

#[test]
fn restores_hard_links_holes_xattrs_and_special_modes() {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    let dir = tempfile::tempdir().unwrap();
    let source = dir.path().join("source");
    fs::create_dir(&source).unwrap();
    fs::write(source.join("one"), "twice").unwrap();
    fs::hard_link(source.join("one"), source.join("two")).unwrap();
    let holed = fs::File::create(source.join("holed")).unwrap();
    holed.set_len(64 * 1024 * 1024).unwrap();
    drop(holed);
    fs::write(source.join("tool"), "#!").unwrap();
    fs::set_permissions(source.join("tool"), fs::Permissions::from_mode(0o4711)).unwrap();
    fs::write(source.join("locked"), "").unwrap();
    fs::set_permissions(source.join("locked"), fs::Permissions::from_mode(0o400)).unwrap();
    let attributes = xattr::set(source.join("one"), "user.colour", b"green").is_ok();
    let password = holdfast_engine::Password::new("p");
    let mut repository = Restic.create(&dir.path().join("repository"), &password).unwrap();
    let request = holdfast_engine::BackupRequest {
        read_from: source.clone(),
        source: holdfast_engine::SourceId {
            username: "p".into(),
            hostname: "n".into(),
            path: "/pvc/data".into(),
        },
        cluster: "c".into(),
        snapshot_uid: "u".into(),
        tags: Default::default(),
        description: None,
        options: Default::default(),
        has_hooks: false,
        is_paused: false,
    };
    let mut id = SnapshotId::default();
    repository
        .back_up(&[request], &mut |_, info| id.clone_from(&info.id))
        .unwrap();
    let target = dir.path().join("target");
    let options = RestoreOptions {
        sparse: true,
        ..RestoreOptions::default()
    };
    let meter = ProgressCounter::default();
    let restored = repository.restore(&id, &target, &options, &meter).unwrap();
    assert_eq!(restored.mismatches, vec![]);
    assert_eq!((restored.files, meter.done()), (5, meter.total()));
    let stat = |name: &str| fs::symlink_metadata(target.join(name)).unwrap();
    assert_eq!(stat("one").ino(), stat("two").ino());
    assert_eq!(
        (stat("holed").len(), stat("holed").blocks()),
        (64 * 1024 * 1024, 0)
    );
    assert_eq!(
        (stat("tool").mode() & 0o7777, stat("locked").mode() & 0o7777),
        (0o4711, 0o400)
    );
    if attributes {
        let value = xattr::get(target.join("one"), "user.colour").unwrap();
        assert_eq!(value.as_deref(), Some(b"green".as_slice()));
    }
    // Hard links and read-only files do not block a second restore.
    let again = repository
        .restore(
            &id,
            &target,
            &RestoreOptions::default(),
            &ProgressCounter::default(),
        )
        .unwrap();
    assert_eq!((again.mismatches, again.files), (vec![], 5));
    assert_eq!(stat("one").ino(), stat("two").ino());
}
