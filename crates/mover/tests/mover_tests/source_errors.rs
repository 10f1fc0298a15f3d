//! Tests backups of a volume whose files are deleted meanwhile, or whose disk fails.

use crate::kopia::{connect, manifests};
use crate::privileged::walk;
use crate::support::{Fixture, Run, on_both_engines, random_bytes};
use holdfast_protocol::outcome::FailureClass;
use holdfast_protocol::work::{BackupItem, EngineKind, Operation};
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

on_both_engines! {
    |engine| &Fixture::with(engine);
    failing_disk_is_reported_with_remedies_that_work: "needs root", "slow, needs kopia, root";
    name_of_an_unreadable_file_cannot_forge_a_line: "needs root", "slow, needs kopia, root";
    path_that_is_too_long_is_reported_with_its_cause_and_remedy, "needs kopia";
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

/// Deletes the fixture's `paths`, which may have wildcards, while kopia reads a file in `source/sub`.
fn delete_during_backup(fixture: &Fixture, paths: &str, mut item: BackupItem) -> Run {
    // kopia cannot finish this file before the script truncates it.
    let endless = File::create(fixture.path("source/sub/endless")).unwrap();
    endless.set_len(1 << 40).unwrap();
    item.options.compressor = Some("s2-default".to_owned());
    item.options.parallel_reads = Some(1);

    let root = fixture.dir.path().display();
    let script = format!(
        r#"case "$*" in *'snapshot create'*) (
            cd {root}
            ln source/sub/endless link
            while [ -d /proc/$$ ] && ! ls -l /proc/$$/fd | grep -q endless; do sleep 0.02; done
            rm -r {paths}
            truncate -s 0 link
        ) > /dev/null 2>&1 &
        esac"#
    );
    fixture.run_wrapped(&script, Operation::Backup { items: vec![item] })
}

#[test]
#[ignore = "needs kopia"]
fn deleted_directory_is_a_temporary_obstacle() {
    const SIZE: usize = 1_000_000;
    let fixture = Fixture::with(EngineKind::Kopia);
    // The retry must reuse those of these files that kopia reads before the directory.
    for number in 0..10 {
        fs::write(fixture.path(&format!("source/{number}")), random_bytes(SIZE / 10)).unwrap();
    }

    let run = delete_during_backup(&fixture, "source/sub", fixture.item("uid-0"));

    assert_eq!(
        (run.code, run.class()),
        (Some(1), Some(FailureClass::SourceChanged)),
        "{}",
        run.message
    );
    assert!(run.cause().contains("the backup failed: /sub"), "{}", run.message);

    fixture.back_up(0..1);
    let files = walk(&fixture.path("repository/p"))
        .into_iter()
        .filter(|path| path.is_file());
    let stored: u64 = files.map(|path| path.metadata().unwrap().len()).sum();
    assert!(stored < SIZE as u64 * 21 / 20, "{stored} bytes were uploaded");
    connect(&fixture);
    assert_eq!(manifests(&fixture).len(), 1, "the partial snapshot is gone");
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

        let run = delete_during_backup(&fixture, paths, item);

        assert!(
            matches!(
                run.class(),
                Some(FailureClass::SourceUnreadable | FailureClass::OperationFailed)
            ),
            "{paths}: {}",
            run.message
        );
    }
}

/// A file whose reads fail with `EIO`, as they do at the unmapped start of a process's memory.
struct BadSector(PathBuf);

impl BadSector {
    fn at(path: PathBuf) -> Self {
        let memory = format!("/proc/{}/mem", std::process::id());
        let mounted = Command::new("mount")
            .args(["--bind", &memory])
            .arg(&path)
            .status();
        assert!(mounted.unwrap().success());
        Self(path)
    }
}

impl Drop for BadSector {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.0).status();
    }
}

fn failing_disk_is_reported_with_remedies_that_work(fixture: &Fixture) {
    let _bad = BadSector::at(fixture.path("source/sub/b"));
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
