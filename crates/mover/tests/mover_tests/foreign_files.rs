//! Tests that a Job leaves a volume alone that was created for it, but has the files of someone else.

use crate::privileged::walk;
use crate::restores::restore_item;
use crate::support::{Fixture, Run, source};
use holdfast_protocol::outcome::OperationResult;
use holdfast_protocol::restore::{Existing, RestoreItem};
use holdfast_protocol::work::{CacheSizes, EngineKind, Operation};
use std::fs;

/// Asserts that `run` reports the volume, in which it has changed nothing.
#[track_caller]
fn assert_left_alone(fixture: &Fixture, volume: &str, run: impl FnOnce() -> Run) {
    let file = fixture.path(volume).join("a");
    fs::create_dir_all(fixture.path(volume)).unwrap();
    fs::write(&file, "live").unwrap();
    let before = walk(&fixture.path(volume));

    let run = run();

    assert_eq!(walk(&fixture.path(volume)), before);
    assert_eq!(fs::read(&file).unwrap(), b"live");
    assert_eq!(run.code, Some(0), "the Job must not start another pod");
    let volumes = vec![volume.to_owned()];
    assert_eq!(run.outcome().result, OperationResult::ForeignFiles { volumes });
    fs::remove_file(file).unwrap();
}

#[test]
fn new_target_with_foreign_files_is_not_overwritten() {
    let fixture = Fixture::new();
    let taken = fixture.back_up(0..1).remove(0);
    let restore = || {
        let item = RestoreItem {
            new_volume: true,
            exclusive: true,
            ..restore_item(&fixture, &taken, Existing::Replace)
        };
        fixture.run(Operation::Restore { item })
    };
    assert_left_alone(&fixture, "target", restore);

    fs::create_dir(fixture.path("target/lost+found")).unwrap();
    assert_eq!(restore().class(), None);

    // An interrupted attempt has left its marker beside the files.
    fs::write(fixture.path("target/.holdfast-restore-restore-uid"), "{}").unwrap();
    assert_eq!(restore().class(), None);
}

#[test]
fn scratch_volume_is_reported_even_if_the_repository_is_gone() {
    let fixture = Fixture::new();
    fs::remove_dir_all(fixture.path("repository")).unwrap();

    assert_left_alone(&fixture, "target", || {
        fixture.run(Operation::Verify {
            source: source(),
            read_percent: 0,
            restore_to: Some(fixture.path("target").display().to_string()),
            tuning: Default::default(),
        })
    });
}

#[test]
#[ignore = "needs kopia"]
fn cache_with_foreign_files_is_not_used_but_one_of_an_earlier_job_is() {
    let fixture = Fixture::with(EngineKind::Kopia);
    let back_up = |uid| {
        let mut spec = fixture.spec(Operation::Backup {
            items: vec![fixture.item(uid)],
        });
        spec.repository.cache = Some(CacheSizes::default());
        let mut command = fixture.command(&spec);
        command.env("HOLDFAST_CACHE_DIR", fixture.path("cache"));
        fixture.finish(command)
    };
    assert_left_alone(&fixture, "cache", || back_up("refused"));

    for uid in ["first", "second"] {
        assert_eq!(back_up(uid).class(), None);
    }
    assert!(fixture.path("cache/indexes").exists());
}
