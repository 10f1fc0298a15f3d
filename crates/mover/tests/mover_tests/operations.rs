//! Tests the mover binary's bootstrap, backup and delete operations on real repositories.

use crate::support::{Fixture, OUTAGE_TIMEOUT, PASSWORD, batch, member};
use holdfast_engine::restic::Restic;
use holdfast_engine::{Engine as _, Password};
use holdfast_protocol::ids::RepositoryId;
use holdfast_protocol::outcome::{Expiring, FailureClass, OperationResult};
use holdfast_protocol::work::{BatchMember, Operation, short_id};
use std::fs;
use std::process::Command;

#[test]
fn accepts_only_help_and_version_arguments() {
    let run = |argument: &str| {
        Command::new(env!("CARGO_BIN_EXE_holdfast-mover"))
            .arg(argument)
            .output()
            .unwrap()
    };
    let help = run("--help");
    assert!(help.status.success());
    assert!(String::from_utf8_lossy(&help.stdout).contains("HOLDFAST_WORK_PATH"));
    assert!(String::from_utf8_lossy(&run("--version").stdout).contains(env!("CARGO_PKG_VERSION")));
    let rejected = run("--delete-everything");
    assert_eq!(rejected.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("--delete-everything"));
}

#[test]
fn bootstrap_creates_once_then_connects() {
    let fixture = Fixture::empty();
    let rejected = fixture.run(Operation::Bootstrap { create: false });
    assert_eq!(
        (rejected.code, rejected.class()),
        (Some(1), Some(FailureClass::RepositoryNotInitialized))
    );
    let first = fixture.run(Operation::Bootstrap { create: true });
    let created = OperationResult::Bootstrapped {
        maintenance_owner: None,
        created: true,
        snapshots: 0,
        expiring: Some(Expiring::default()),
        parameters_refused: None,
        protected_until: None,
        blob_retention: None,
        index_blobs: None,
        fingerprint: first.fingerprint(),
    };
    assert_eq!((first.code, &first.outcome().result), (Some(0), &created));
    fixture.back_up_all(&first.outcome().unique_id);
    let second = fixture.run(Operation::Bootstrap { create: true });
    let connected = OperationResult::Bootstrapped {
        maintenance_owner: None,
        created: false,
        snapshots: 1,
        expiring: Some(Expiring::default()),
        parameters_refused: None,
        protected_until: None,
        blob_retention: None,
        index_blobs: None,
        fingerprint: first.fingerprint(),
    };
    assert_eq!((second.code, &second.outcome().result), (Some(0), &connected));
    assert_eq!(first.outcome().unique_id, second.outcome().unique_id);
}

impl Fixture {
    fn back_up_all(&self, unique_id: &Option<RepositoryId>) {
        let mut spec = self.spec(Operation::Backup {
            items: vec![self.item("uid-0")],
        });
        spec.repository.unique_id.clone_from(unique_id);
        assert_eq!(self.run_spec(&spec).code, Some(0));
    }
}

#[test]
fn a_recorded_repository_is_never_created_again() {
    let fixture = Fixture::new();
    fs::remove_dir_all(fixture.path("repository")).unwrap();
    fs::create_dir(fixture.path("repository")).unwrap();
    let asked = fixture.run(Operation::Bootstrap { create: true });
    assert_eq!(
        (asked.code, asked.class()),
        (Some(1), Some(FailureClass::InvalidWork))
    );
    let gone = fixture.run(Operation::Bootstrap { create: false });
    assert_eq!(
        (gone.code, gone.class()),
        (Some(1), Some(FailureClass::RepositoryNotInitialized))
    );
    assert_eq!(fs::read_dir(fixture.path("repository")).unwrap().count(), 0);
}

#[test]
fn bad_password_is_reported_without_leaking() {
    let fixture = Fixture::new();
    fs::write(fixture.path("secret/KOPIA_PASSWORD"), "wrong-but-also-secret").unwrap();
    let wrong = fixture.run(Operation::Bootstrap { create: false });
    assert_eq!(
        (wrong.code, wrong.class()),
        (Some(1), Some(FailureClass::InvalidPassword))
    );
    assert!(!wrong.message.contains("wrong-but") && !wrong.stdout.contains("wrong-but"));
    assert!(wrong.message.contains("Secret"), "{}", wrong.message);
    for break_it in [
        |p: &std::path::Path| fs::write(p, "\n"),
        |p: &std::path::Path| fs::remove_file(p),
    ] {
        break_it(&fixture.path("secret/KOPIA_PASSWORD")).unwrap();
        let missing = fixture.run(Operation::Bootstrap { create: false });
        assert_eq!(
            (missing.code, missing.class()),
            (Some(1), Some(FailureClass::InvalidPassword))
        );
        assert!(missing.message.contains("KOPIA_PASSWORD"), "{}", missing.message);
    }
}

#[test]
fn replaced_repository_fails_every_operation() {
    let fixture = Fixture::new();
    let taken = fixture.back_up(0..2);
    let mut other = Fixture::new();
    other.unique_id.clone_from(&fixture.unique_id);
    fs::rename(fixture.path("repository/snapshots"), other.path("aside")).unwrap();
    fs::rename(other.path("aside"), other.path("repository/snapshots-of-bench")).unwrap();
    let members: Vec<_> = taken.iter().map(member).collect();
    for operation in [
        Operation::Bootstrap { create: false },
        Operation::Backup {
            items: vec![other.item("uid-9")],
        },
        batch(members),
        Operation::List {
            measure: None,
            size: false,
        },
    ] {
        let run = other.run(operation.clone());
        assert_eq!(
            (run.code, run.class()),
            (Some(1), Some(FailureClass::RepositoryReplaced))
        );
        if matches!(operation, Operation::DeleteBatch { .. }) {
            assert_eq!(run.result_codes(), "RR");
        }
    }
    assert!(other.ids().is_empty());
}

#[test]
fn invalid_job_spec_is_rejected_with_reason() {
    let fixture = Fixture::new();
    let run = |text: &str| {
        let spec = fixture.spec(Operation::List {
            measure: None,
            size: false,
        });
        let mut command = fixture.command(&spec);
        fs::write(fixture.path("work.json"), text).unwrap();
        assert_eq!(command.status().unwrap().code(), Some(1));
        fs::read_to_string(fixture.path("termination")).unwrap()
    };
    assert!(run("").contains("InvalidWork"));
    assert!(run("{\"version\":99}").contains("version 99"));
    let mut value = serde_json::to_value(fixture.spec(Operation::List {
        measure: None,
        size: false,
    }))
    .unwrap();
    value["surprise"] = true.into();
    assert!(run(&value.to_string()).contains("surprise"));
    let mut unidentified = fixture.spec(batch(vec![]));
    unidentified.repository.unique_id = None;
    assert!(run(&serde_json::to_string(&unidentified).unwrap()).contains("unique id"));
}

#[test]
fn backups_are_reported_one_line_each() {
    let fixture = Fixture::new();
    let items = (0..3).map(|n| fixture.item(&format!("uid-{n}"))).collect();
    let run = fixture.run(Operation::Backup { items });
    assert_eq!(run.code, Some(0), "{}", run.message);
    let taken = run.taken();
    assert_eq!(
        taken.iter().map(|t| t.uid.as_str()).collect::<Vec<_>>(),
        ["uid-0", "uid-1", "uid-2"]
    );
    let first = Some(taken[0].clone());
    assert_eq!(
        run.outcome().result,
        OperationResult::BackedUp {
            taken: 3,
            first,
            vanished: Vec::new()
        }
    );
    assert_eq!(taken[0].size_bytes, 1500);
    assert!(taken[0].first_of_source && !taken[1].first_of_source);
    assert!(taken[0].bytes_new.is_some_and(|bytes| bytes > 0) && taken[0].files_new == 2);
    assert_eq!((taken[1].bytes_new, taken[1].files_unchanged), (Some(0), 2));
    let mut ids: Vec<_> = taken.into_iter().map(|t| t.snapshot_id).collect();
    ids.sort();
    assert_eq!(fixture.ids(), ids);
}

#[test]
fn backup_applies_exclusions_and_tags() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.path("source/cache")).unwrap();
    for name in ["left.tmp", "cache/CACHEDIR.TAG", "cache/more"] {
        fs::write(fixture.path("source").join(name), "not wanted").unwrap();
    }
    let mut item = fixture.item("uid-0");
    item.options.ignore = Some(vec!["*.tmp".to_owned()]);
    item.options.ignore_cache_dirs = Some(true);
    item.tags = [("team".to_owned(), "a".to_owned())].into();
    let run = fixture.run(Operation::Backup {
        items: vec![item.clone()],
    });
    let taken = run.taken().remove(0);
    assert_eq!((taken.files_new, taken.size_bytes), (2, 1500), "{}", run.message);
    let repository = Restic.open(
        &fixture.path("repository").as_path().into(),
        &Password::new(PASSWORD),
    );
    let listing = repository.unwrap().list().unwrap();
    assert_eq!(listing.snapshots[0].tags, item.tags);
}

#[test]
fn retried_backup_creates_no_duplicates() {
    let fixture = Fixture::new();
    let mut first = fixture.back_up(0..2);
    // Only the attempt that takes a snapshot knows what it added.
    for taken in &mut first {
        (taken.bytes_new, taken.first_of_source) = (None, false);
    }
    // The Job died after two of four items and is retried.
    fs::write(fixture.path("source/new"), "written meanwhile").unwrap();
    let second = fixture.back_up(0..4);
    assert_eq!(second[..2], first[..]);
    assert_eq!(fixture.ids().len(), 4);
    // A snapshot with the same UID from another cluster is not reused.
    let mut spec = fixture.spec(Operation::Backup {
        items: vec![fixture.item("uid-0")],
    });
    spec.cluster = "another cluster".to_owned();
    let run = fixture.run_spec(&spec);
    assert_eq!(run.code, Some(0));
    assert_ne!(run.taken()[0].snapshot_id, first[0].snapshot_id);
    assert_eq!(fixture.ids().len(), 5);
}

#[test]
fn unreadable_source_fails_but_earlier_snapshots_are_reported() {
    let fixture = Fixture::new();
    let mut missing = fixture.item("uid-1");
    missing.read_from = fixture.path("absent").to_str().unwrap().to_owned();
    let run = fixture.run(Operation::Backup {
        items: vec![fixture.item("uid-0"), missing],
    });
    assert_eq!(
        (run.code, run.class()),
        (Some(1), Some(FailureClass::SourceUnreadable))
    );
    assert!(run.message.contains("absent"), "{}", run.message);
    assert_eq!(run.taken().len(), 1);
    assert_eq!(fixture.ids().len(), 1);
}

#[test]
fn batch_deletes_only_matching_snapshots() {
    let fixture = Fixture::new();
    let taken = fixture.back_up(0..4);
    let mut theirs = fixture.spec(Operation::Backup {
        items: vec![fixture.item("uid-9")],
    });
    theirs.cluster = "another cluster".to_owned();
    let theirs = fixture.run_spec(&theirs).taken();
    let mut absent = member(&taken[0]);
    absent.snapshot_id = "0".repeat(64).into();
    let mut twin = member(&taken[0]);
    twin.uid = "uid-twin".to_owned();
    let mut elsewhere = member(&taken[1]);
    elsewhere.source.path = "/pvc/other".to_owned();
    let mut earlier = member(&taken[2]);
    earlier.start_time = Some(jiff::Timestamp::UNIX_EPOCH);
    let members: Vec<BatchMember> = vec![
        member(&taken[0]),
        absent,
        twin,
        elsewhere,
        earlier,
        member(&theirs[0]),
        member(&taken[3]),
    ];
    let run = fixture.run(batch(members));
    assert_eq!((run.result_codes(), run.code), ("DADMMCD", Some(1)));
    assert_eq!(run.class(), None);
    let mut left = [&taken[1], &taken[2], &theirs[0]].map(|t| t.snapshot_id.clone());
    left.sort();
    assert_eq!(fixture.ids(), left);
    let again = fixture.run(batch(vec![member(&taken[0]), member(&taken[3])]));
    assert_eq!((again.result_codes(), again.code), ("AA", Some(0)));
    for (replaced, expected) in [("a third cluster", "C"), ("another cluster", "D")] {
        let mut spec = fixture.spec(batch(vec![member(&theirs[0])]));
        spec.replaced_clusters = vec![replaced.to_owned()];
        assert_eq!(fixture.run_spec(&spec).result_codes(), expected);
    }
}

#[test]
fn prune_is_skipped_when_kept_snapshot_is_missing() {
    let fixture = Fixture::new();
    let taken = fixture.back_up(0..4);
    let vanished = "f".repeat(16);
    let kept = vec![
        vec![short_id(&taken[3].snapshot_id).to_owned()],
        vec![short_id(&taken[3].snapshot_id).to_owned(), vanished.clone()],
    ];
    let mut members: Vec<BatchMember> = taken[..3].iter().map(member).collect();
    members[0].justified_by = Some(0);
    members[1].justified_by = Some(1);
    let run = fixture.run(Operation::DeleteBatch {
        members,
        kept,
        others: Vec::new(),
    });
    assert_eq!((run.result_codes(), run.code), ("DVD", Some(1)));
    assert_eq!(run.class(), Some(FailureClass::OperationFailed));
    assert!(run.message.contains(&vanished), "{}", run.message);
    assert!(run.stdout.contains(&vanished), "{}", run.stdout);
    let OperationResult::Batch { missing, .. } = &run.outcome().result else {
        panic!("a batch");
    };
    assert_eq!(*missing, [vanished]);
    let mut left = [&taken[1], &taken[3]].map(|t| t.snapshot_id.clone());
    left.sort();
    assert_eq!(fixture.ids(), left);
}

#[test]
fn damaged_snapshot_does_not_block_batch() {
    let fixture = Fixture::new();
    let taken = fixture.back_up(0..3);
    let damaged = fixture
        .path("repository/snapshots")
        .join(taken[1].snapshot_id.as_str());
    fs::write(&damaged, "damaged").unwrap();
    let run = fixture.run(batch(taken.iter().map(member).collect()));
    assert_eq!((run.result_codes(), run.code), ("DFD", Some(1)));
    assert!(
        run.message.contains(taken[1].snapshot_id.as_str()),
        "{}",
        run.message
    );
    assert_eq!(fixture.ids(), [taken[1].snapshot_id.clone()]);
}

#[test]
fn unlistable_repository_confirms_nothing() {
    let fixture = Fixture::new();
    let taken = fixture.back_up(0..2);
    fs::rename(fixture.path("repository/snapshots"), fixture.path("aside")).unwrap();
    let mut command = fixture.command(&fixture.spec(batch(taken.iter().map(member).collect())));
    command.env(OUTAGE_TIMEOUT, "0");
    let run = fixture.finish(command);
    assert_eq!(
        (run.code, run.class()),
        (Some(1), Some(FailureClass::BackendUnreachable))
    );
    assert_eq!(run.outcome().result, OperationResult::None);
    fs::rename(fixture.path("aside"), fixture.path("repository/snapshots")).unwrap();
    assert_eq!(fixture.ids().len(), 2);
}

#[test]
#[ignore = "needs root"]
fn a_read_only_repository_loses_nothing() {
    let fixture = Fixture::new();
    let taken = fixture.back_up(0..3);
    let members = taken.iter().map(member).collect();
    let spec = fixture.spec(batch(members));
    let command = fixture.command_read_only(&spec);
    let run = fixture.finish(command);
    assert_eq!(
        (run.code, run.class()),
        (Some(1), Some(FailureClass::BackendUnreachable))
    );
    assert_eq!(run.result_codes(), "FFF");
    let backup = fixture.spec(Operation::Backup {
        items: vec![fixture.item("uid-9")],
    });
    let run = fixture.finish(fixture.command_read_only(&backup));
    assert_eq!(
        (run.code, run.class()),
        (Some(1), Some(FailureClass::BackendUnreachable))
    );
    assert_eq!(fixture.ids().len(), 3);
}

#[test]
fn unwritable_termination_message_fails_job() {
    let fixture = Fixture::new();
    let mut command = fixture.command(&fixture.spec(Operation::Bootstrap { create: false }));
    let output = command
        .env("HOLDFAST_TERMINATION_PATH", fixture.path("absent/file"))
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(!String::from_utf8_lossy(&output.stderr).contains(PASSWORD));
}

#[test]
fn force_hash_percent_rereads_unchanged_files() {
    let fixture = Fixture::new();
    fixture.back_up(0..1);
    let mut item = fixture.item("uid-1");
    item.options.force_hash_percent = Some(100);
    let run = fixture.run(Operation::Backup { items: vec![item] });
    assert_eq!(run.taken()[0].files_unchanged, 0);
}
