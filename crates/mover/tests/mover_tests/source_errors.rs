//! Tests backups of a volume whose files are deleted meanwhile, or whose disk fails.

use crate::bucket::Bucket;
use crate::ext4::empty_volume;
use crate::known_damage::assert_restorable;
use crate::kopia::{connect, manifests};
use crate::races::{change_at_first_upload, change_before_reading, in_reading_order, write_more_than_a_pack};
use crate::support::{Fixture, on_both_engines, random_bytes};
use holdfast_devcluster::loop_volume::LoopVolume;
use holdfast_protocol::outcome::FailureClass;
use holdfast_protocol::work::{EngineKind, Operation};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

on_both_engines! {
    |engine| &Fixture::with(engine);
    failing_disk_is_reported_with_remedies_that_work: "needs root", "slow, needs kopia, root";
    name_of_an_unreadable_file_cannot_forge_a_line: "needs root", "slow, needs kopia, root";
    path_that_is_too_long_is_reported_with_its_cause_and_remedy, "needs kopia";
}

#[test]
#[ignore = "needs kopia"]
fn directory_is_not_skipped_because_the_job_has_too_many_open_files() {
    let fixture = Fixture::with(EngineKind::Kopia);
    fs::create_dir_all(fixture.path(&format!("source{}", "/d".repeat(200)))).unwrap();
    let mut item = fixture.item("deep");
    item.options.ignore_dir_errors = true;
    let mover = fixture.command(&fixture.spec(Operation::Backup { items: vec![item] }));
    let mut limited = Command::new("prlimit");
    limited
        .arg("--nofile=100")
        .arg(mover.get_program())
        .envs(mover.get_envs().map(|(key, value)| (key, value.unwrap())));

    let run = fixture.finish(limited);

    assert_eq!(
        run.class(),
        Some(FailureClass::OperationFailed),
        "{}",
        run.message
    );
    assert!(run.cause().contains("limit of open files"), "{}", run.cause());
}

fn name_of_an_unreadable_file_cannot_forge_a_line(fixture: &Fixture) {
    let (fixture, _) = Fixture::with_two_users(fixture.engine);
    fixture.directory("source/a\x1b[2J\nNormal Succeeded", 0o700);

    let items = vec![fixture.item("denied")];
    let run = fixture.run_as(1050, Operation::Backup { items });

    assert_eq!(
        run.class(),
        Some(FailureClass::SourceUnreadable),
        "{}",
        run.message
    );
    assert!(
        run.cause().contains(r"/a\u{1b}[2J\nNormal Succeeded (owner"),
        "{:?}",
        run.cause()
    );
}

fn path_that_is_too_long_is_reported_with_its_cause_and_remedy(fixture: &Fixture) {
    // No system call accepts the whole path, so the tree grows from its leaf.
    let [top, parent] = ["source/deep", "source/parent"].map(|path| fixture.path(path));
    fs::create_dir(&top).unwrap();
    for _ in 0..23 {
        fs::create_dir(&parent).unwrap();
        fs::rename(&top, parent.join("d".repeat(199))).unwrap();
        fs::rename(&parent, &top).unwrap();
    }

    let back_up = |item| fixture.run(Operation::Backup { items: vec![item] });
    let run = back_up(fixture.item("long"));
    // For `SourceUnreadable`, the plugin would advise a backup as root.
    assert_eq!(
        run.class(),
        Some(FailureClass::OperationFailed),
        "{}",
        run.message
    );
    for part in ["too long", "/deep/", "spec.files.ignoreRules"] {
        assert!(
            run.cause().contains(part) && run.cause().len() < 600,
            "{}",
            run.cause()
        );
    }

    let mut excluding = fixture.item("excluding");
    excluding.options.ignore = Some(vec!["/deep".to_owned()]);
    assert_eq!(back_up(excluding).class(), None);
}

#[test]
#[ignore = "needs kopia"]
fn directory_that_is_deleted_or_renamed_after_its_listing_does_not_fail_the_backup() {
    let (bucket, _) = Bucket::for_all_runs();
    let fixture = &bucket.fixture;
    let [large, deleted, renamed] = in_reading_order(&fixture.path("source"), |_, path| {
        fs::create_dir(path).unwrap();
        fs::write(path.join("file"), "contents").unwrap();
    });
    write_more_than_a_pack(&large.join("file"));

    let run = change_at_first_upload(&bucket, fixture.item("uid"), || {
        fs::remove_dir_all(deleted).unwrap();
        fs::rename(renamed, fixture.path("source/new name")).unwrap();
    });

    let taken = assert_restorable(fixture, &run);
    assert_eq!(taken.files_failed, 0);
}

#[test]
#[ignore = "slow, needs kopia"]
fn vanished_volume_and_missing_directory_of_a_copy_fail_the_backup() {
    for (paths, is_copy) in [("source", false), ("source/*", false), ("source/sub", true)] {
        let fixture = Fixture::with(EngineKind::Kopia);
        let item = if is_copy {
            fixture.item_of_copy("uid")
        } else {
            fixture.item("uid")
        };

        let run = change_before_reading(
            &fixture,
            &format!("rm -r {paths}"),
            Operation::Backup { items: vec![item] },
        );

        assert!(
            matches!(
                run.class(),
                Some(FailureClass::SourceUnreadable | FailureClass::OperationFailed)
            ),
            "{paths}: {}",
            run.message
        );
        connect(&fixture);
        assert_eq!(manifests(&fixture).len(), 0);
    }
}

/// A file whose reads fail with `EIO`, because its disk has shrunk.
struct BadSector {
    path: PathBuf,
    _volume: LoopVolume,
}

impl BadSector {
    fn at(fixture: &Fixture, name: &str) -> Self {
        let (image, path) = (fixture.path("disk"), fixture.path(name));
        let volume = empty_volume(&image);
        let file = volume.path().join("file");
        fs::write(&file, random_bytes(100_000)).unwrap();
        volume.remount().unwrap();

        let script =
            r#"mount --bind "$1" "$2" && truncate -s 4096 "$0" && losetup -c "$(losetup -j "$0" -nO NAME)""#;
        let broken = Command::new("sh")
            .args(["-c", script])
            .args([&image, &file, &path])
            .status();
        assert!(broken.unwrap().success());
        Self {
            path,
            _volume: volume,
        }
    }
}

impl Drop for BadSector {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.path).status();
    }
}

fn failing_disk_is_reported_with_remedies_that_work(fixture: &Fixture) {
    let _bad = BadSector::at(fixture, "source/sub/b");
    let back_up = |item| fixture.run(Operation::Backup { items: vec![item] });

    let run = back_up(fixture.item("failed"));

    for expected in [" /sub/b ", "disk may be failing", "spec.files.ignoreRules"] {
        assert!(run.cause().contains(expected), "{}", run.message);
    }
    // For `SourceUnreadable`, the plugin would advise a backup as root.
    assert_eq!(run.class(), Some(FailureClass::OperationFailed));

    let mut excluding = fixture.item("excluding");
    excluding.options.ignore = Some(vec!["/sub/b".to_owned()]);
    assert_eq!(back_up(excluding).class(), None);

    let mut skipping = fixture.item("skipping");
    skipping.options.ignore_file_errors = true;
    skipping.options.ignore_dir_errors = true;
    let can_skip = back_up(skipping).class().is_none();
    assert_eq!(run.cause().contains("spec.errorHandling"), can_skip);
}
