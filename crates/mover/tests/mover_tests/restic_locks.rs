//! Tests that restic's lock files do not block backups, restores or deletions without need.

use crate::restores::restore_item;
use crate::support::{Fixture, batch, member, source};
use crate::volumes::SmallVolume;
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::Operation;
use std::fs;
use std::process::Stdio;
use std::time::Duration;

fn succeed(fixture: &Fixture, operation: Operation) {
    let run = fixture.run(operation);
    assert_eq!((run.code, run.class()), (Some(0), None), "{}", run.message);
}

fn lock_count(fixture: &Fixture) -> usize {
    let files = fs::read_dir(fixture.path("repository/locks")).unwrap();
    files
        .flatten()
        .filter(|file| file.file_name().len() == 64)
        .count()
}

#[test]
fn lock_of_a_killed_mover_delays_no_backup_restore_or_deletion() {
    let fixture = Fixture::new();
    let sparse = fixture.path("source/sparse");
    // The backup cannot finish before it is killed.
    fs::File::create(&sparse).unwrap().set_len(1 << 40).unwrap();
    let items = vec![fixture.item("killed")];
    let mut command = fixture.command(&fixture.spec(Operation::Backup { items }));
    let mut mover = command.stdout(Stdio::null()).spawn().unwrap();
    while lock_count(&fixture) == 0 && mover.try_wait().unwrap().is_none() {
        std::thread::sleep(Duration::from_millis(10));
    }
    mover.kill().unwrap();
    mover.wait().unwrap();
    fs::remove_file(sparse).unwrap();

    let taken = fixture.back_up(0..1).remove(0);
    let item = restore_item(&fixture, &taken, Existing::Replace);
    fixture.directory("target", 0o755);
    succeed(&fixture, Operation::Restore { item });
    succeed(&fixture, batch(vec![member(&taken)]));
    assert_eq!(lock_count(&fixture), 1, "only the killed mover's lock remains");
}

#[test]
fn operations_of_a_read_only_repository_write_no_lock() {
    let fixture = Fixture::new();
    let taken = fixture.back_up(0..1).remove(0);
    // Writing a lock would create the directory again.
    fs::remove_dir(fixture.path("repository/locks")).unwrap();
    fixture.directory("target", 0o755);
    let item = restore_item(&fixture, &taken, Existing::Replace);
    let verify = Operation::Verify {
        source: source(),
        read_percent: 100,
        restore_to: None,
        tuning: Default::default(),
    };
    for operation in [
        Operation::Bootstrap { create: false },
        Operation::Restore { item },
        verify,
    ] {
        succeed(&fixture, operation);
    }
    assert!(!fixture.path("repository/locks").exists());
}

#[test]
#[ignore = "needs root"]
fn full_repository_allows_restores_and_deletions() {
    let mut fixture = Fixture::empty();
    let _volume = SmallVolume::at(fixture.path("repository"));
    fixture.create_repository();
    let taken = fixture.back_up(0..1).remove(0);
    fs::write(fixture.path("repository/filler"), vec![1; 4 << 20]).unwrap_err();
    fixture.directory("target", 0o755);
    let item = restore_item(&fixture, &taken, Existing::Replace);
    succeed(&fixture, Operation::Restore { item });
    succeed(&fixture, batch(vec![member(&taken)]));
    assert!(fixture.ids().is_empty());
}
