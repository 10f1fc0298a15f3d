//! Tests movers whose rights the storage restricts. Missing capabilities and groups stand in for a file server;
//! `cargo xtask drill nfs` uses real ones.

use crate::privileged::walk;
use crate::restores::{restore_item, result};
use crate::support::{Fixture, on_both_engines};
use holdfast_protocol::restore::{Existing, Rejection, RestoreResult};
use holdfast_protocol::work::{EngineKind, Operation};
use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};

on_both_engines! {
    |engine| engine;
    repository_is_readable_without_its_group: "needs root", "needs kopia, root";
}

fn repository_is_readable_without_its_group(engine: EngineKind) {
    let (fixture, taken) = Fixture::with_two_users(engine);
    for path in walk(&fixture.path("repository")) {
        chown(path, None, Some(65_532)).unwrap();
    }

    let item = restore_item(&fixture, &taken, Existing::Reject);
    let run = fixture.run_as(1050, Operation::Restore { item });

    assert_eq!(run.class(), None, "{}", run.message);
    fixture.assert_restored("");
}

#[test]
#[ignore = "needs root"]
fn restore_asks_for_the_group_of_a_private_repository() {
    let (fixture, taken) = Fixture::with_two_users(EngineKind::Restic);
    chown(fixture.path("repository"), None, Some(65_532)).unwrap();
    fixture.directory("repository", 0o770);

    let mut item = restore_item(&fixture, &taken, Existing::Reject);
    item.check_repository = true;
    item.repository_group = Some(65_532);
    let run = fixture.run_as(1050, Operation::Restore { item });

    assert_eq!(result(&run), &RestoreResult::NeedsGroup { gid: 65_532 });
    assert_eq!(run.code, Some(0), "the same Job must not try again");
}

#[test]
#[ignore = "needs root"]
fn root_restore_is_refused_if_the_application_would_lose_access() {
    let fixture = Fixture::new();
    fixture.directory("", 0o755);
    fixture.directory("target", 0o777);
    chown(fixture.path("source/a"), Some(1000), Some(1000)).unwrap();
    fs::write(fixture.path("target/newer"), "").unwrap();

    let mut item = restore_item(&fixture, &fixture.back_up(0..1)[0], Existing::Replace);
    item.options.delete_extra = true;
    item.users = vec![0, 1000];
    let spec = fixture.spec(Operation::Restore { item });

    let refused = fixture.finish(fixture.command_with_capabilities("-chown", &spec));
    let why = Rejection::TargetDenied;
    assert_eq!(result(&refused), &RestoreResult::Rejected { why });
    assert!(refused.cause().contains("--user 1000"), "{}", refused.message);
    assert_eq!(walk(&fixture.path("target"))[1..], [fixture.path("target/newer")]);

    assert_eq!(fixture.run_spec(&spec).class(), None);
    fixture.assert_restored("");
    assert_eq!(fs::metadata(fixture.path("target/a")).unwrap().uid(), 1000);
}

#[test]
#[ignore = "needs root"]
fn restricted_root_backup_says_to_turn_privileged_mode_off() {
    let fixture = Fixture::new();
    fixture.directory("source/sub", 0o700);
    chown(fixture.path("source/sub"), Some(1000), None).unwrap();

    let items = vec![fixture.item("private")];
    let spec = fixture.spec(Operation::Backup { items });
    let run = fixture.finish(fixture.command_with_capabilities("-dac_override,-dac_read_search", &spec));

    let remedy = "privilegedMode: false and spec.mover.securityContext.runAsUser: 1000";
    assert!(run.cause().contains(remedy), "{}", run.message);
}

#[test]
#[ignore = "needs root"]
fn restore_asks_for_an_fs_group_only_if_the_volume_is_empty() {
    let (fixture, taken) = Fixture::with_two_users(EngineKind::Restic);
    fixture.directory("target", 0o755);
    fixture.directory("target/lost+found", 0o700);
    let mut item = restore_item(&fixture, &taken, Existing::Reject);
    item.fs_group = Some(2000);
    let restore = || fixture.run_as(1050, Operation::Restore { item: item.clone() });

    let empty = restore();
    assert_eq!(result(&empty), &RestoreResult::NeedsFsGroup { gid: 2000 });
    assert_eq!(empty.code, Some(0), "the same Job must not try again");

    fs::write(fixture.path("target/mine"), "").unwrap();
    let why = Rejection::TargetNotEmpty;
    assert_eq!(result(&restore()), &RestoreResult::Rejected { why });

    fs::remove_file(fixture.path("target/mine")).unwrap();
    chown(fixture.path("target"), None, Some(2000)).unwrap();
    fixture.directory("target", 0o2775);
    assert!(matches!(result(&restore()), RestoreResult::Restored { .. }));
}
