//! Tests copying a repository with the real kopia.

use crate::kopia::{connect, kopia};
use crate::privileged::walk;
use crate::restores::restore_item;
use crate::support::{Fixture, Run, batch, member, source};
use holdfast_protocol::outcome::{OperationResult, TakenSnapshot};
use holdfast_protocol::replication::{DeleteExtra, Replicated, Replication, snapshot_key};
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{EngineKind, Operation, PinItem};
use std::fs;
use std::path::PathBuf;

/// A blob that only the destination has.
const EXTRA: &str = "copy/p00/000/000000000000000000000000000-s0.f";

fn with_backup() -> (Fixture, TakenSnapshot) {
    let fixture = Fixture::with(EngineKind::Kopia);
    let taken = fixture.back_up(0..1).remove(0);
    (fixture, taken)
}

fn run(fixture: &Fixture, delete_extra: Option<DeleteExtra>) -> Run {
    run_with(fixture, |request| request.delete_extra = delete_extra)
}

fn run_with(fixture: &Fixture, change: impl FnOnce(&mut Replication)) -> Run {
    let mut request = Replication {
        destination: fixture.backend("copy"),
        mount: fixture.path("copy").display().to_string(),
        parallel: 4,
        times: false,
        must_exist: false,
        delete_extra: None,
        stopped: false,
        approved: None,
    };
    change(&mut request);
    fixture.run(Operation::Replicate(Box::new(request)))
}

pub fn replicate(fixture: &Fixture, delete_extra: Option<DeleteExtra>) -> Replicated {
    replicate_with(fixture, |request| request.delete_extra = delete_extra)
}

fn replicate_with(fixture: &Fixture, change: impl FnOnce(&mut Replication)) -> Replicated {
    let run = run_with(fixture, change);
    let OperationResult::Replicated(result) = &run.outcome().result else {
        panic!("{}", run.message)
    };
    result.clone()
}

fn approve(fixture: &Fixture, delete_extra: Option<DeleteExtra>, token: &str) -> Replicated {
    replicate_with(fixture, |request| {
        request.delete_extra = delete_extra;
        request.approved = Some(token.to_owned());
    })
}

fn write(fixture: &Fixture, name: &str) {
    fs::create_dir_all(fixture.path(name).parent().unwrap()).unwrap();
    fs::write(fixture.path(name), "x").unwrap();
}

fn files(fixture: &Fixture, directory: &str) -> Vec<PathBuf> {
    let mut files = walk(&fixture.path(directory));
    files.retain(|path| path.is_file());
    files.sort();
    files
}

fn assert_copy_restores(fixture: &Fixture, taken: &TakenSnapshot) {
    fixture.directory("target", 0o755);
    let mut spec = fixture.spec(Operation::Restore {
        item: restore_item(fixture, taken, Existing::Reject),
    });
    spec.repository.backend = fixture.backend("copy");
    let run = fixture.run_spec(&spec);
    assert_eq!(run.class(), None, "{}", run.message);
    assert_eq!(
        fs::read_to_string(fixture.path("target/sub/b")).unwrap(),
        "b".repeat(500)
    );
}

#[test]
#[ignore = "needs kopia"]
fn kopia_extra_blobs_are_deleted_only_on_request() {
    let (fixture, taken) = with_backup();
    let result = replicate(&fixture, None);
    assert!(
        matches!(
            result,
            Replicated::Copied {
                blobs: 4..,
                bytes: 1..,
                ..
            }
        ),
        "{result:?}"
    );
    write(&fixture, EXTRA);
    for (withheld, deleted) in [(None, 0), (Some(true), 0), (Some(false), 1)] {
        let rules = withheld.map(|withheld| DeleteExtra {
            withheld,
            ..DeleteExtra::default()
        });
        assert_eq!(
            replicate(&fixture, rules),
            Replicated::Copied {
                blobs: 0,
                bytes: 0,
                deleted,
                damaged: 0
            }
        );
        assert_eq!(fixture.path(EXTRA).exists(), deleted == 0);
    }
    assert_copy_restores(&fixture, &taken);
}

/// Copies a backup, deletes the original, and asserts that the next run changes nothing. Returns the approval token.
fn hold_deletion(fixture: &Fixture, taken: &TakenSnapshot) -> String {
    replicate(fixture, None);
    write(fixture, EXTRA);
    let before = files(fixture, "copy");
    assert_eq!(fixture.run(batch(vec![member(taken)])).result_codes(), "D");

    let Replicated::Missing {
        count: 1,
        first,
        token,
    } = approve(fixture, Some(DeleteExtra::default()), "stale")
    else {
        panic!("the deletion was replicated")
    };
    assert_eq!(first, taken.snapshot_id);
    assert_eq!(files(fixture, "copy"), before);
    token
}

#[test]
#[ignore = "needs kopia"]
fn kopia_unexplained_deletion_leaves_the_copy_unchanged() {
    let (fixture, taken) = with_backup();
    hold_deletion(&fixture, &taken);
    assert_copy_restores(&fixture, &taken);

    let explained = DeleteExtra {
        deleted: [snapshot_key(&source(), taken.start_time)].into(),
        ..DeleteExtra::default()
    };
    let result = replicate(&fixture, Some(explained));
    assert!(
        matches!(result, Replicated::Copied { deleted: 1, .. }),
        "{result:?}"
    );
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_approved_deletion_reaches_the_copy() {
    let (fixture, taken) = with_backup();
    let token = hold_deletion(&fixture, &taken);

    let result = approve(&fixture, Some(DeleteExtra::default()), &token);
    assert!(
        matches!(result, Replicated::Copied { deleted: 1, .. }),
        "{result:?}"
    );
}

/// Deletes backups from the source as another tool would.
fn delete_with_kopia(fixture: &Fixture, taken: &[TakenSnapshot]) {
    let ids: Vec<_> = taken.iter().map(|taken| taken.snapshot_id.to_string()).collect();
    let mut arguments = vec!["snapshot", "delete", "--delete"];
    arguments.extend(ids.iter().map(String::as_str));
    connect(fixture);
    kopia(fixture, &arguments);
}

#[track_caller]
fn assert_copied(result: &Replicated) {
    assert!(matches!(result, Replicated::Copied { .. }), "{result:?}");
}

/// Returns the approval token.
#[track_caller]
fn assert_missing(result: Replicated, expected: u64) -> String {
    match result {
        Replicated::Missing { count, token, .. } if count == expected => token,
        other => panic!("{other:?}"),
    }
}

#[test]
#[ignore = "needs kopia"]
fn kopia_wipe_reaches_the_copy_only_with_its_own_approval() {
    let (fixture, taken) = with_backup();
    replicate(&fixture, None);
    let before = files(&fixture, "copy");
    delete_with_kopia(&fixture, std::slice::from_ref(&taken));

    let token = assert_missing(replicate(&fixture, None), 1);

    // New backups outnumber the lost ones, but do not replace them.
    let later = fixture.back_up(1..3);
    let again = replicate_with(&fixture, |request| request.stopped = true);
    assert_eq!(assert_missing(again, 1), token);
    assert_eq!(files(&fixture, "copy"), before);
    assert_copy_restores(&fixture, &taken);

    assert_copied(&replicate_with(&fixture, |request| {
        (request.stopped, request.approved) = (true, Some(token.clone()));
    }));
    delete_with_kopia(&fixture, &later);
    assert_missing(approve(&fixture, None, &token), 2);
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_prunes_of_other_tools_pass_unless_less_than_half_remains() {
    let fixture = Fixture::with(EngineKind::Kopia);
    assert_copied(&replicate(&fixture, None));
    assert_copied(&replicate(&fixture, None));
    let first = fixture.back_up(0..2);
    replicate(&fixture, None);

    // Retention can replace every backup between two runs.
    let taken = fixture.back_up(2..8);
    delete_with_kopia(&fixture, &first);
    assert_copied(&replicate(&fixture, None));

    delete_with_kopia(&fixture, &taken[..3]);
    assert_copied(&replicate(&fixture, None));
    delete_with_kopia(&fixture, &taken[3..5]);
    assert_missing(replicate(&fixture, None), 2);

    fs::remove_dir_all(fixture.path("copy")).unwrap();
    assert_copied(&replicate_with(&fixture, |request| request.stopped = true));
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_snapshot_with_the_tags_of_an_older_backup_does_not_explain_its_loss() {
    let (fixture, taken) = with_backup();
    fixture.back_up(1..2);
    replicate(&fixture, None);
    delete_with_kopia(&fixture, &[taken]);
    fixture.back_up(0..1);

    assert_missing(replicate(&fixture, Some(DeleteExtra::default())), 1);
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_pinned_snapshot_does_not_count_as_missing() {
    let (fixture, taken) = with_backup();
    replicate(&fixture, None);
    let item = PinItem {
        uid: taken.uid,
        snapshot_id: taken.snapshot_id,
        source: source(),
        start_time: Some(taken.start_time),
        on: true,
    };
    assert_eq!(fixture.run(Operation::Pin { item }).class(), None);
    assert!(matches!(
        replicate(&fixture, Some(DeleteExtra::default())),
        Replicated::Copied { .. }
    ));
}

#[test]
#[ignore = "needs kopia"]
fn kopia_damage_in_the_source_does_not_reach_the_copy() {
    let (fixture, taken) = with_backup();
    replicate(&fixture, None);
    let pack = files(&fixture, "repository/p").remove(0);
    fs::write(&pack, "ransom").unwrap();
    replicate(&fixture, Some(DeleteExtra::default()));
    fs::remove_file(pack).unwrap();
    let result = replicate(&fixture, Some(DeleteExtra::default()));
    assert!(
        matches!(
            result,
            Replicated::Copied {
                deleted: 0,
                damaged: 1,
                ..
            }
        ),
        "{result:?}"
    );
    assert_copy_restores(&fixture, &taken);
}

#[test]
#[ignore = "needs kopia"]
fn kopia_truncated_pack_in_the_copy_fails_until_it_is_copied_again() {
    let fixture = Fixture::with(EngineKind::Kopia);
    // Only a file of several chunks is in the pack.
    let first = fixture.back_up(0..1).remove(0);
    fs::write(fixture.path("source/large"), "0123456789".repeat(1 << 20)).unwrap();
    fixture.back_up(1..2);
    replicate(&fixture, None);
    let is_pack = |path: &PathBuf| path.to_string_lossy().contains("/copy/p");
    let packs = files(&fixture, "copy").into_iter().filter(is_pack);
    let pack = packs.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    fs::write(&pack, "").unwrap();
    let failed = run(&fixture, None);
    let name = pack.file_stem().unwrap().to_str().unwrap();
    assert!(
        failed.class().is_some() && failed.message.contains(name),
        "{}",
        failed.message
    );
    assert_copy_restores(&fixture, &first);
    fs::remove_file(&pack).unwrap();
    assert!(matches!(
        replicate(&fixture, None),
        Replicated::Copied { blobs: 1, .. }
    ));
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_interrupted_copy_is_completed() {
    let (fixture, taken) = with_backup();
    replicate(&fixture, None);
    for lost in ["/copy/q", "/copy/x", "/copy/"] {
        for file in files(&fixture, "copy") {
            if file.to_string_lossy().contains(lost) && !file.ends_with("kopia.repository.f") {
                fs::remove_file(file).unwrap();
            }
        }
        assert!(matches!(
            replicate(&fixture, Some(DeleteExtra::default())),
            Replicated::Copied { blobs: 1.., .. }
        ));
    }
    assert_copy_restores(&fixture, &taken);
}

#[test]
#[ignore = "needs kopia"]
fn kopia_occupied_destination_is_rejected_unchanged() {
    let fixture = Fixture::with(EngineKind::Kopia);
    let assert_rejected = |expected: &str| {
        let before = files(&fixture, "copy");
        let run = run(&fixture, Some(DeleteExtra::default()));
        assert!(
            run.class().is_some() && run.message.contains(expected),
            "{}",
            run.message
        );
        assert_eq!(files(&fixture, "copy"), before);
    };

    write(&fixture, "copy/photo.jpg");
    assert_rejected("photo.jpg");
    fs::remove_dir_all(fixture.path("copy")).unwrap();

    replicate(&fixture, None);
    for name in ["copy/notes.f", "copy/notes/a.txt"] {
        write(&fixture, name);
        assert_rejected("`notes`, which is not part of the repository. Nothing was changed. Move");
        fs::remove_file(fixture.path(name)).unwrap();
    }

    fs::remove_dir_all(fixture.path("copy")).unwrap();
    fs::rename(
        Fixture::with(EngineKind::Kopia).path("repository"),
        fixture.path("copy"),
    )
    .unwrap();
    assert_rejected("another repository");
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_copy_of_a_lost_repository_is_said_to_hold_the_backups() {
    let (lost, taken) = with_backup();
    replicate(&lost, None);
    let new = Fixture::with(EngineKind::Kopia);

    let run = run_with(&new, |request| {
        request.mount = lost.path("copy").display().to_string();
        request.destination = lost.backend("copy");
    });

    let cause = run.cause();
    assert!(
        cause.contains("may hold the only backups") && !cause.contains("empty"),
        "{cause}"
    );
    assert_copy_restores(&lost, &taken);
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_copy_follows_maintenance() {
    let (fixture, taken) = with_backup();
    let kopia = |arguments: &str| {
        let output = std::process::Command::new(crate::kopia::binary())
            .args(arguments.split(' '))
            .env_clear()
            .env("HOME", fixture.path("home"))
            .env("KOPIA_PASSWORD", crate::support::PASSWORD)
            .env("KOPIA_CHECK_FOR_UPDATES", "false")
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    write(&fixture, "source/garbage");
    let pruned = fixture.back_up(1..2).remove(0);
    replicate(&fixture, None);
    assert_eq!(fixture.run(batch(vec![member(&pruned)])).result_codes(), "D");
    kopia(&format!(
        "repository connect filesystem --path={}",
        fixture.path("repository").display()
    ));
    kopia("maintenance run --full --force --safety=none");
    let rules = DeleteExtra {
        deleted: [snapshot_key(&source(), pruned.start_time)].into(),
        ..DeleteExtra::default()
    };
    let result = replicate(&fixture, Some(rules));
    assert!(
        matches!(result, Replicated::Copied { deleted: 1.., .. }),
        "{result:?}"
    );
    assert_eq!(files(&fixture, "copy").len(), files(&fixture, "repository").len());
    assert_copy_restores(&fixture, &taken);
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_copy_honors_must_exist_and_times() {
    let (fixture, _) = with_backup();
    let rejected = run_with(&fixture, |request| request.must_exist = true);
    assert!(rejected.message.contains("mustExist"), "{}", rejected.message);
    assert!(!fixture.path("copy").exists());
    let start = std::time::SystemTime::now();
    assert_eq!(run_with(&fixture, |request| request.times = true).class(), None);
    let is_older = |path: &PathBuf| path.metadata().unwrap().modified().unwrap() < start;
    assert!(files(&fixture, "copy").iter().any(is_older));
    assert_eq!(
        run_with(&fixture, |request| request.must_exist = true).class(),
        None
    );
}

#[test]
#[ignore = "slow, needs kopia"]
fn repository_of_the_other_engine_is_not_taken_for_unrelated_files() {
    for (existing, configured) in [
        (EngineKind::Kopia, EngineKind::Restic),
        (EngineKind::Restic, EngineKind::Kopia),
    ] {
        let mut fixture = Fixture::with(existing);
        fixture.engine = configured;
        fixture.unique_id = None;

        let run = fixture.run(Operation::Bootstrap { create: true });

        assert!(run.cause().contains("spec.engine"), "{}", run.message);
    }
}
