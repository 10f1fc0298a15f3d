//! Tests resolving and restoring snapshots with the mover binary.

use crate::ext4::{empty_volume, read_at_once};
use crate::support::{Fixture, Run, source};
use holdfast_devcluster::loop_volume::LoopVolume;
use holdfast_protocol::outcome::{OperationResult, TakenSnapshot};
use holdfast_protocol::restore::{
    Existing, Lookup, Rejection, ResolvedSnapshot, RestoreItem, RestoreResult, SnapshotQuery, Unrestored,
    WriteOptions,
};
use holdfast_protocol::work::Operation;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};

pub fn result(run: &Run) -> &RestoreResult {
    match &run.outcome().result {
        OperationResult::Restore(result) => result,
        other => panic!("not a restore result: {other:?} {}", run.message),
    }
}

pub fn wanted(offset: u32) -> Operation {
    let source = source();
    Operation::Resolve {
        wanted: SnapshotQuery {
            now: None,
            binned: Vec::new(),
            failed: Vec::new(),
            selection: Vec::new(),
            username: source.username,
            hostname: source.hostname,
            path: None,
            snapshot_id: None,
            offset,
            as_of: None,
            others: None,
        },
    }
}

impl Fixture {
    pub fn found(&self, offset: u32) -> Option<ResolvedSnapshot> {
        match result(&self.run(wanted(offset))) {
            RestoreResult::Resolved(Lookup { found, .. }) => found.as_deref().cloned(),
            other => panic!("not resolved: {other:?}"),
        }
    }
}

pub fn restore_item(fixture: &Fixture, taken: &TakenSnapshot, existing: Existing) -> RestoreItem {
    RestoreItem {
        check_repository: false,
        new_volume: false,
        repository_group: None,
        fs_group: None,
        users: Vec::new(),
        dry_run: false,
        rollback: false,
        check_safety_backup: false,
        skip_target: false,
        data_check: None,
        exclusive: false,
        safety_backup: None,
        uid: "restore-uid".to_owned(),
        snapshot_id: taken.snapshot_id.clone(),
        source: source(),
        start_time: Some(taken.start_time),
        to: fixture.path("target").to_str().unwrap().to_owned(),
        paths: Vec::new(),
        options: WriteOptions {
            existing,
            delete_extra: false,
            owners: true,
            sparse: true,
            strict_metadata: false,
            ignore_errors: false,
            parallel: None,
            skip_times: false,
            skip_permissions: false,
            atomic: false,
        },
    }
}

fn restore_operation(fixture: &Fixture, taken: &TakenSnapshot, existing: Existing) -> Operation {
    Operation::Restore {
        item: restore_item(fixture, taken, existing),
    }
}

#[test]
#[ignore = "needs root"]
fn resolves_and_restores_from_read_only_repository() {
    let fixture = Fixture::new();
    let taken = fixture.back_up(0..1).remove(0);
    fs::write(fixture.path("source/a"), "changed").unwrap();
    let newer = fixture.back_up(1..2).remove(0);
    assert_eq!(
        fixture.found(0).map(|f| f.snapshot_id),
        Some(newer.snapshot_id.clone())
    );
    assert_eq!(
        fixture.found(1).map(|f| f.snapshot_id),
        Some(taken.snapshot_id.clone())
    );
    assert_eq!(fixture.found(2), None);

    fs::create_dir(fixture.path("target")).unwrap();
    let spec = fixture.spec(restore_operation(&fixture, &taken, Existing::Reject));
    let command = fixture.command_read_only(&spec);
    let run = fixture.finish(command);
    assert_eq!((run.code, run.class()), (Some(0), None), "{}", run.message);
    let expected = RestoreResult::Restored {
        snapshot_id: taken.snapshot_id.clone(),
        files: 2,
        bytes: 1500,
        not_set: Unrestored::default(),
    };
    assert_eq!(result(&run), &expected);
    let read = |name: &str| fs::read_to_string(fixture.path("target").join(name)).unwrap();
    assert_eq!((read("a").len(), read("sub/b").len()), (1000, 500));
    let left: Vec<_> = fs::read_dir(fixture.path("target")).unwrap().collect();
    assert_eq!(left.len(), 2, "the marker file is removed");

    // A second restore is rejected unless it says how to treat existing files.
    fs::write(fixture.path("target/a"), "mine").unwrap();
    let rejected = fixture.run(restore_operation(&fixture, &newer, Existing::Reject));
    assert_eq!(rejected.code, Some(1));
    let why = RestoreResult::Rejected {
        why: Rejection::TargetNotEmpty,
    };
    assert_eq!((result(&rejected), read("a").as_str()), (&why, "mine"));
    let kept = fixture.run(restore_operation(&fixture, &newer, Existing::Keep));
    assert_eq!(
        (kept.code, read("a").as_str()),
        (Some(0), "mine"),
        "{}",
        kept.message
    );
    let replaced = fixture.run(restore_operation(&fixture, &newer, Existing::Replace));
    assert_eq!(
        (replaced.code, read("a").as_str()),
        (Some(0), "changed"),
        "{}",
        replaced.message
    );
}

#[test]
fn newest_snapshot_of_an_emptied_volume_names_the_last_one_with_data() {
    let fixture = Fixture::new();
    let full = fixture.back_up(0..1).remove(0);
    assert_eq!(fixture.found(0).unwrap().earlier_data_time, None);
    fs::remove_dir_all(fixture.path("source")).unwrap();
    fixture.directory("source", 0o755);
    fixture.back_up(1..3);
    assert_eq!(fixture.found(0).unwrap().earlier_data_time, Some(full.start_time));
    assert_eq!(fixture.found(1).unwrap().earlier_data_time, Some(full.start_time));
}

#[test]
fn safety_backup_of_a_half_restored_volume_is_incomplete_and_never_the_newest_snapshot() {
    let fixture = Fixture::new();
    let regular = fixture.back_up(0..1).remove(0);
    fs::write(fixture.path("source/.holdfast-restore-x"), "").unwrap();
    let mut metadata = holdfast_protocol::metadata::BackupMetadata::new("data", Default::default());
    metadata.safety = true;
    let mut item = fixture.item("safety");
    item.tags.extend([metadata.tag()]);
    assert!(fixture.run(Operation::Backup { items: vec![item] }).taken()[0].incomplete);
    assert_eq!(fixture.found(0).unwrap().snapshot_id, regular.snapshot_id);
}

#[test]
fn backup_tagged_as_inconsistent_is_never_the_newest_snapshot() {
    let fixture = Fixture::new();
    let regular = fixture.back_up(0..1).remove(0);
    let mut metadata = holdfast_protocol::metadata::BackupMetadata::new("data", Default::default());
    metadata.inconsistent = true;
    let mut item = fixture.item("restarted");
    item.tags.extend([metadata.tag()]);
    let run = fixture.run(Operation::Backup { items: vec![item] });
    assert_eq!(run.taken().len(), 1, "{}", run.message);
    assert_eq!(fixture.found(0).unwrap().snapshot_id, regular.snapshot_id);
}

#[test]
#[ignore = "needs root"]
fn lookup_reports_the_owners_of_the_backup_or_of_the_selected_paths() {
    let fixture = Fixture::new();
    fs::write(fixture.path("source/of-root"), "").unwrap();
    for name in ["source/a", "source/sub/b"] {
        chown(fixture.path(name), Some(999), Some(998)).unwrap();
    }
    let metadata = holdfast_protocol::metadata::BackupMetadata::new("data", Default::default());
    let mut item = fixture.item("owned");
    item.tags.extend([metadata.tag()]);
    fixture.run(Operation::Backup { items: vec![item] });
    assert_eq!(
        serde_json::json!(fixture.found(0).unwrap().owners),
        serde_json::json!([{ "uid": 999, "gid": 998 }, { "uid": 0, "gid": 0 }])
    );
    let Operation::Resolve { mut wanted } = wanted(0) else {
        panic!("expected a resolve operation");
    };
    wanted.selection = vec!["/sub".to_owned()];
    let run = fixture.run(Operation::Resolve { wanted });
    assert_eq!(
        serde_json::json!(result(&run))["resolved"]["found"]["owners"],
        serde_json::json!([{ "uid": 999, "gid": 998 }])
    );
}

#[test]
fn applies_as_of_and_file_deletion() {
    let fixture = Fixture::new();
    let older = fixture.back_up(0..1).remove(0);
    let newer = fixture.back_up(1..2).remove(0);
    assert!(older.start_time < newer.start_time);
    let Operation::Resolve { mut wanted } = wanted(0) else {
        panic!("expected a resolve operation");
    };
    wanted.as_of = Some(older.start_time);
    let run = fixture.run(Operation::Resolve { wanted });
    let RestoreResult::Resolved(Lookup { found, .. }) = result(&run) else {
        panic!("not resolved: {}", run.message);
    };
    assert_eq!(found.as_ref().unwrap().snapshot_id, older.snapshot_id);

    fs::create_dir(fixture.path("target")).unwrap();
    let more = fixture.path("target/more");
    fs::write(&more, "mine").unwrap();
    for delete_extra in [false, true] {
        let mut item = restore_item(&fixture, &older, Existing::Replace);
        item.options.delete_extra = delete_extra;
        let run = fixture.run(Operation::Restore { item });
        assert_eq!((run.code, run.class()), (Some(0), None), "{}", run.message);
        assert_eq!(more.exists(), !delete_extra);
    }
}

#[test]
#[ignore = "needs root"]
fn restores_owners_unless_disabled() {
    let fixture = Fixture::new();
    chown(fixture.path("source/a"), Some(1234), Some(1234)).unwrap();
    let taken = fixture.back_up(0..1).remove(0);
    fs::create_dir(fixture.path("target")).unwrap();
    for (owners, owner) in [(false, 0), (true, 1234)] {
        let mut item = restore_item(&fixture, &taken, Existing::Replace);
        item.options.owners = owners;
        let run = fixture.run(Operation::Restore { item });
        assert_eq!((run.code, run.class()), (Some(0), None), "{}", run.message);
        assert_eq!(fs::metadata(fixture.path("target/a")).unwrap().uid(), owner);
    }
}

/// Asserts that the result lists owners that the mover may not set.
pub fn assert_reports_unrestored_owner(fixture: &Fixture) {
    chown(fixture.path("source/sub/b"), Some(1000), Some(2000)).unwrap();
    let taken = fixture.back_up(0..1).remove(0);
    fs::create_dir(fixture.path("target")).unwrap();
    let spec = fixture.spec(restore_operation(fixture, &taken, Existing::Reject));
    let run = fixture.finish(fixture.command_with_capabilities("-chown", &spec));
    let expected = RestoreResult::Restored {
        snapshot_id: taken.snapshot_id,
        files: 2,
        bytes: 1500,
        not_set: Unrestored {
            owners: 1,
            examples: vec!["sub/b: owner 1000:2000".to_owned()],
            ..Unrestored::default()
        },
    };
    assert_eq!((result(&run), run.code), (&expected, Some(0)), "{}", run.stdout);
}

#[test]
#[ignore = "needs root"]
fn reports_unrestored_metadata() {
    assert_reports_unrestored_owner(&Fixture::new());
}

#[test]
#[ignore = "needs root"]
fn strict_restore_fails_on_metadata_with_skip_existing() {
    let fixture = Fixture::new();
    chown(fixture.path("source/sub"), Some(1000), Some(2000)).unwrap();
    let taken = fixture.back_up(0..1).remove(0);
    fs::create_dir(fixture.path("target")).unwrap();
    let mut item = restore_item(&fixture, &taken, Existing::Keep);
    item.options.strict_metadata = true;
    let spec = fixture.spec(Operation::Restore { item });
    let run = fixture.finish(fixture.command_with_capabilities("-chown", &spec));
    let failure = run.outcome().error.as_ref().expect("it fails");
    assert!(failure.message.contains("sub: owner 1000:2000"), "{failure:?}");
}

#[test]
fn absent_snapshot_or_wrong_source_is_rejected() {
    let fixture = Fixture::new();
    let mut taken = fixture.back_up(0..1).remove(0);
    fs::create_dir(fixture.path("target")).unwrap();
    let why = RestoreResult::Rejected {
        why: Rejection::SnapshotNotFound,
    };
    let mut item = restore_item(&fixture, &taken, Existing::Reject);
    item.source.path = "/pvc/another".to_owned();
    let another = fixture.run(Operation::Restore { item });
    assert_eq!((another.code, result(&another)), (Some(1), &why));
    taken.snapshot_id = "0".repeat(64).into();
    // With the same start time, the existing snapshot would match as a rewritten copy.
    taken.start_time -= jiff::SignedDuration::from_secs(5);
    let absent = fixture.run(restore_operation(&fixture, &taken, Existing::Reject));
    assert_eq!((absent.code, result(&absent)), (Some(1), &why));
    assert!(
        absent.message.contains("is no longer in the repository"),
        "{}",
        absent.message
    );
}

#[test]
fn ignore_errors_is_never_a_plain_success() {
    let fixture = Fixture::new();
    fixture.back_up(0..1);
    let packs = crate::privileged::walk(&fixture.path("repository/data"));
    fs::write(fixture.path("source/sub/new"), "new").unwrap();
    let taken = fixture.back_up(1..2).remove(0);
    for pack in packs.iter().filter(|path| path.is_file()) {
        fs::remove_file(pack).unwrap();
    }
    fs::create_dir(fixture.path("target")).unwrap();
    let mut item = restore_item(&fixture, &taken, Existing::Reject);
    item.options.ignore_errors = true;
    let run = fixture.run(Operation::Restore { item });
    assert_eq!((run.code, result(&run)), (Some(0), &RestoreResult::Incomplete));
    let message = &run.outcome().error.as_ref().unwrap().message;
    assert!(message.contains(r#"First: "a", "sub/b""#), "{message}");
    assert_eq!(fs::read(fixture.path("target/sub/new")).unwrap(), b"new");
}

#[test]
fn missing_path_names_the_newest_backup_that_has_it() {
    let fixture = Fixture::new();
    let had_it = fixture.back_up(0..1).remove(0);
    fs::remove_file(fixture.path("source/sub/b")).unwrap();
    let newest = fixture.back_up(1..2).remove(0);
    fixture.directory("target", 0o755);
    let mut item = restore_item(&fixture, &newest, Existing::Replace);
    item.paths = vec!["a".to_owned(), "/sub/b".to_owned()];
    let run = fixture.run(Operation::Restore { item });
    let expected = format!("--at {:.0}", had_it.start_time);
    assert!(
        run.message.contains("sub/b") && run.message.contains(&expected),
        "{}",
        run.message
    );
}

#[test]
fn file_name_is_not_restored_but_its_path_is_suggested() {
    let fixture = Fixture::new();
    let taken = fixture.back_up(0..1).remove(0);
    fixture.directory("target", 0o755);
    for path in ["b", "/data/sub/b"] {
        let mut item = restore_item(&fixture, &taken, Existing::Replace);
        item.paths = vec![path.to_owned()];
        let run = fixture.run(Operation::Restore { item });
        let message = &run.outcome().error.as_ref().unwrap().message;
        assert!(message.ends_with(r#"with that name is "sub/b""#), "{message}");
        assert_eq!(fs::read_dir(fixture.path("target")).unwrap().count(), 0);
    }
}

#[test]
fn selection_restores_into_non_empty_target() {
    let fixture = Fixture::new();
    let taken = fixture.back_up(0..1).remove(0);
    fixture.directory("target/live", 0o755);
    let mut item = restore_item(&fixture, &taken, Existing::Reject);
    item.paths = vec!["sub/b".to_owned()];
    let run = fixture.run(Operation::Restore { item });
    assert_eq!((run.code, run.class()), (Some(0), None), "{}", run.message);
    assert_eq!(fs::read(fixture.path("target/sub/b")).unwrap().len(), 500);
    assert!(!fixture.path("target/a").exists());
}

#[test]
#[ignore = "needs root"]
fn finished_restore_survives_a_power_failure() {
    let fixture = Fixture::new();
    let taken = fixture.back_up(0..1).remove(0);
    let volume = empty_volume(&fixture.path("disk"));
    // The restore keeps this file, which is only in the page cache.
    fs::copy(fixture.path("source/a"), volume.path().join("a")).unwrap();

    let mut item = restore_item(&fixture, &taken, Existing::Replace);
    item.to = volume.path().display().to_string();
    item.exclusive = true;
    let run = fixture.run(Operation::Restore { item });
    assert_eq!(run.class(), None, "{}", run.message);

    fs::write(fixture.path("crashed"), read_at_once(&fixture.path("disk"))).unwrap();
    let crashed = LoopVolume::mount(&fixture.path("crashed")).unwrap();
    for name in ["a", "sub/b"] {
        assert_eq!(
            fs::read(crashed.path().join(name)).unwrap(),
            fs::read(fixture.path("source").join(name)).unwrap()
        );
    }
    assert!(!crashed.path().join(".holdfast-restore-restore-uid").exists());
}
