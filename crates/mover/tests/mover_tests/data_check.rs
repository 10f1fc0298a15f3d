//! Tests that both copies of a rollback, the backup and the safety backup, are checked before the volume changes.

use crate::bucket::Bucket;
use crate::known_damage::{assert_restorable, corrupt, with_large_file};
use crate::privileged::walk;
use crate::restores::{restore_item, result};
use crate::support::{Fixture, Run, on_both_engines, random_bytes};
use holdfast_protocol::outcome::{FailureClass, OperationResult, TakenSnapshot};
use holdfast_protocol::restore::{DataCheck, Existing, RestoreItem, RestoreResult};
use holdfast_protocol::work::{EngineKind, Operation};
use std::fs;

on_both_engines! {
    |engine| engine;
    missing_pack_refuses_the_rollback_and_is_not_reused_by_the_safety_backup, "needs kopia";
    damage_refuses_only_the_restores_that_need_the_data: "slow", "slow, needs kopia";
    archived_data_is_a_permanent_error_and_rejected_credentials_are_not, "slow, needs kopia";
    checks_download_only_a_sample: "slow", "slow, needs kopia";
}

/// A rollback of a target that has the file `newer`.
fn rollback(fixture: &Fixture, taken: &TakenSnapshot) -> RestoreItem {
    fixture.directory("target", 0o755);
    fs::write(fixture.path("target/newer"), "newer").unwrap();
    let mut item = restore_item(fixture, taken, Existing::Replace);
    item.options.delete_extra = true;
    item.exclusive = true;
    item
}

fn safety_backup(fixture: &Fixture) -> Operation {
    let mut item = fixture.item("safety");
    item.tags.insert(
        "kopiur-meta".to_owned(),
        r#"{"schema":1,"safety":true}"#.to_owned(),
    );
    Operation::Backup { items: vec![item] }
}

#[track_caller]
fn assert_refused(fixture: &Fixture, run: &Run, class: FailureClass) {
    println!("{}", run.cause());
    assert_eq!(run.class(), Some(class));
    assert!(matches!(result(run), RestoreResult::Rejected { .. }));
    let mut files = walk(&fixture.path("target"));
    files.retain(|path| path.is_file());
    assert_eq!(files, [fixture.path("target/newer")]);
}

fn missing_pack_refuses_the_rollback_and_is_not_reused_by_the_safety_backup(engine: EngineKind) {
    let (fixture, taken, pack) = with_large_file(engine);
    fs::remove_file(pack).unwrap();
    let mut item = rollback(&fixture, &taken);
    item.data_check = Some(DataCheck::Exists);
    let run = fixture.run(Operation::Restore { item });
    assert_refused(&fixture, &run, FailureClass::SnapshotsDamaged);
    assert!(run.cause().contains("take a new backup") && !run.cause().contains("ignoreErrors"));
    assert_restorable(&fixture, &fixture.run(safety_backup(&fixture)));
}

fn damage_refuses_only_the_restores_that_need_the_data(engine: EngineKind) {
    let (fixture, _, pack) = with_large_file(engine);
    fs::write(fixture.path("source/sub/intact"), "intact").unwrap();
    let taken = fixture.back_up(1..2).remove(0);
    let restore = |change: fn(&mut RestoreItem)| {
        let mut item = rollback(&fixture, &taken);
        change(&mut item);
        fixture.run(Operation::Restore { item })
    };
    let refuses = |change| assert_refused(&fixture, &restore(change), FailureClass::SnapshotsDamaged);
    corrupt(&pack, 1_000_000);
    refuses(|item| item.dry_run = true);
    fs::File::options()
        .write(true)
        .open(pack)
        .unwrap()
        .set_len(500_000)
        .unwrap();
    refuses(|item| (item.dry_run, item.skip_target, item.to) = (true, true, "/absent".to_owned()));
    refuses(|item| item.paths = vec!["sub/large".to_owned()]);

    let merge = restore(|item| item.options.delete_extra = false);
    assert!(merge.cause().contains("ignoreErrors"), "{}", merge.message);

    let run = restore(|item| item.paths = vec!["sub/intact".to_owned()]);
    assert_eq!(run.class(), None, "{}", run.message);
    fs::remove_file(fixture.path("target/sub/intact")).unwrap();
    let run = restore(|item| (item.options.delete_extra, item.options.ignore_errors) = (false, true));
    assert_eq!(result(&run), &RestoreResult::Incomplete);
    fixture.assert_restored("sub/intact");
}

fn bucket_with_file(engine: EngineKind, bytes: usize) -> (Bucket, RestoreItem) {
    let bucket = Bucket::new(engine);
    fs::write(bucket.fixture.path("source/large"), random_bytes(bytes)).unwrap();
    let items = vec![bucket.fixture.item("first")];
    let item = rollback(
        &bucket.fixture,
        &bucket.run(Operation::Backup { items }).taken()[0],
    );
    (bucket, item)
}

fn archived_data_is_a_permanent_error_and_rejected_credentials_are_not(engine: EngineKind) {
    let (bucket, item) = bucket_with_file(engine, 100_000);
    let fixture = &bucket.fixture;
    let run = |operation| fixture.finish(bucket.command(fixture.spec(operation)));
    let restore = || run(Operation::Restore { item: item.clone() });
    bucket.refuse_downloads("AccessDenied");
    let denied = restore();
    assert_eq!(
        (denied.class(), &denied.outcome().result),
        (Some(FailureClass::CredentialsRefused), &OperationResult::None),
        "{}",
        denied.message
    );

    bucket.refuse_downloads("InvalidObjectState");
    let refused = restore();
    assert_refused(fixture, &refused, FailureClass::OperationFailed);
    // A restore into an empty volume meets the archive only when it writes.
    fs::remove_file(fixture.path("target/newer")).unwrap();
    for failed in [refused, restore(), run(safety_backup(fixture))] {
        assert_eq!(
            failed.class(),
            Some(FailureClass::OperationFailed),
            "{}",
            failed.message
        );
        assert!(
            failed.cause().contains("archive storage class"),
            "{}",
            failed.message
        );
    }
}

fn checks_download_only_a_sample(engine: EngineKind) {
    let (mut bucket, mut item) = bucket_with_file(engine, 40 << 20);
    let downloaded_bytes = bucket.count_downloaded_bytes();
    item.dry_run = true;
    let [none, sample, all] = [Some(DataCheck::Exists), None, Some(DataCheck::ReadAll)].map(|check| {
        item.data_check = check;
        let before = downloaded_bytes();
        bucket.run(Operation::Restore { item: item.clone() });
        (downloaded_bytes() - before) >> 20
    });
    assert!(
        none == 0 && (1..=16).contains(&sample) && all == 40,
        "{none} and {sample} of {all} MiB"
    );
}
